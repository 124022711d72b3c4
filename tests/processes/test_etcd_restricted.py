"""A current etcd and a user that is not root: each put costs as much as its lease has keys."""

import json
from collections import Counter

from kvtwist.gateway import leases
from kvtwist.gateway.engines import DATA
from kvtwist.gateway.sessions import RESTRICTED_FORGET_EVERY
from tests.processes.databases import EtcdMembers, Gateways, current_etcd
from tests.processes.test_etcd import QUICK, SECRET, EtcdCase, put, with_reactor


class RestrictedUserTests(EtcdCase):
    def setUp(self):
        super().setUp()
        self.etcd = EtcdMembers(self.processes, 1, (*QUICK, "--bcrypt-cost=4"), current_etcd())
        self.enable_auth()
        self.url = self.etcd.url_of("kv", SECRET)

    def keys_by_lease(self, prefix):
        found = self.etcd.etcdctl("--user=root:root", "get", "--prefix", prefix, "-wjson")
        return Counter(each["lease"] for each in json.loads(found)["kvs"])

    @with_reactor
    async def test_leases_stay_small(self):
        one = self.client(Gateways(self.processes, self.url, 1))
        for _ in range(4 * RESTRICTED_FORGET_EVERY - 10):
            await one.put("plain", "")
        answers = self.keys_by_lease("kvtwist/sessions/")
        self.assertLess(max(answers.values()), 3 * RESTRICTED_FORGET_EVERY)

        other = self.client(Gateways(self.processes, self.url, 1))
        keys = [f"ttl/{number}" for number in range(900)]
        for writer, reader, value in ((other, one, b"first"), (one, other, b"second")):
            # In one burst, puts wait for etcd until they are sent again, and take a second place.
            for at in range(0, len(keys), 30):
                await writer.put_many(dict.fromkeys(keys[at : at + 30], value), ttl_seconds=86_400)
            found = (await reader.get_many(keys)).values()
            self.assertEqual({(x.value, x.ttl_seconds > 80_000) for x in found}, {(value, True)})
        records = self.keys_by_lease("kvtwist/data/ttl/")
        self.assertEqual(max(records.values()), leases.RESTRICTED_KEYS_PER_LEASE)

    @with_reactor
    async def test_counts_the_keys_of_a_lease(self):
        engine = self.engine(self.url)
        lease = await engine.lease(600, True)
        for key, its_lease in ((b"a", lease), (b"a", lease), (b"b", lease), (b"b", 0)):
            await put(engine, DATA + key, lease=its_lease)
        self.assertEqual([await engine.count_leased(each) for each in (lease, 12345)], [1, 0])
        self.assertIsNone(self.engine(self.etcd.url_of("root", "root")).count_leased)
