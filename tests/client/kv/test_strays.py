"""Mirrors and registrations follow a restored cluster, but no stray one, and return to their own.

A stray is a cluster of its own on some of the hosts. These are restored, as in a rehearsal,
because an empty one is never followed.
"""

import asyncio
from contextlib import ExitStack
from itertools import product
from random import Random
from unittest.mock import patch

from twisted.internet.defer import ensureDeferred

from kvtwist import aio
from kvtwist.client import Client, loop_client
from kvtwist.client.kv.successor import CLIENTS_MAX
from kvtwist.core.address import Address
from kvtwist.errors import Unavailable
from kvtwist.testing.network import Host
from tests.client.test_mirror import Listener
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.durable import DurableCluster
from tests.node.test_restore import RestoreCase
from tests.seeds import seeds
from tests.wire.link.test_link import Names

ALL = (1, 2, 3)
TTL_SECONDS = 60


class Followers:
    """A client with mirrors of each kind, and a registration."""

    def __init__(self, case, client, name):
        self.client, self.key, self.listener = client, f"web/{name}", Listener()
        self.mirrors = [
            case.result(client.mirror("at/", on_change=self.listener)),
            case.result(client.mirror("at/", snapshot=True)),
        ]
        self.typed = case.result(client.typed("at/", str).mirror())
        self.registering = client.register(self.key, "", ttl_seconds=case.ttl_seconds)
        self.registration = case.result(self.registering.take())

    def places(self):
        """The clusters whose contents the mirrors have. Each has its name in one key."""
        found = [
            each.get(b"at/name", b"").decode() for each in (*self.mirrors, self.listener.known)
        ]
        return {each.strip('"') for each in (*found, self.typed.get("name", ""))}

    def are_in_sync(self):
        mirrors = (*self.mirrors, self.typed)
        return {self.registration.is_registered, *(each.is_in_sync for each in mirrors)}


class StrayCase(RestoreCase):
    """:ivar running: for each host, the cluster whose node runs there."""

    partitions = 2
    ttl_seconds = 6

    def setUp(self):
        super().setUp()
        self.network, self.own = self.cluster.network, self.cluster
        self.running = dict.fromkeys(ALL, self.own)
        self.cluster_count = self.follower_count = 0
        self.result(self.begin_backup())
        self.result(self.client.close())
        self.name(self.own, "own")

    def ask(self, cluster, call):
        topology = next(iter(cluster.nodes.values())).cluster.founded()
        client = cluster.client(*ALL, cluster_id=topology.cluster_id)
        result = self.result(call(client))
        client.close()
        return result

    def name(self, cluster, name):
        cluster.name = name
        self.ask(cluster, lambda client: client.put("at/name", f'"{name}"'))

    def followers(self, *numbers, **options):
        self.follower_count += 1
        options["random"] = Random(self.follower_count).random
        return Followers(self, self.own.client(*numbers, **options), self.follower_count)

    def stop(self, *numbers):
        for number in numbers:
            if cluster := self.running.pop(number, None):
                cluster.crash(number)

    def start(self, cluster, *numbers, **changes):
        for number in numbers:
            if self.running.get(number) is not cluster:
                self.stop(number)
                cluster.start_node(number, **changes)
                self.running[number] = cluster

    def bootstrap(self, cluster, name, numbers, founders):
        self.cluster_count += 1
        cluster.node_count = len(numbers)
        cluster.network, cluster._start_count = self.network, 1000 * self.cluster_count
        self.stop(*numbers)
        with ExitStack() as cuts:  # a founder that hears of a running cluster refuses to bootstrap
            for one, other in product(numbers if founders else (), self.running):
                cuts.enter_context(self.network.cut(ip_of(one), ip_of(other)))
            self.start(cluster, *numbers, founders=founders)
            self.network.run(2)
        self.name(cluster, f"{name}-{self.cluster_count}")
        return cluster

    def stray(self, *numbers):
        founders = tuple(Address(ip_of(each), PORT) for each in numbers) if numbers[1:] else ()
        cluster = DurableCluster(3, self.partitions)
        cluster.disks |= {each: self.restored_disk(each, self.file) for each in numbers}
        return self.bootstrap(cluster, "stray", numbers, founders)

    def restore(self):
        cluster = self.new_cluster([self.file] * 3, self.partitions)
        return self.bootstrap(cluster, "restored", ALL, cluster.addresses)

    def assert_follow(self, followers, cluster, seconds=20):
        self.network.run(seconds)
        for each in followers:
            self.assertEqual((each.places(), each.are_in_sync()), ({cluster.name}, {True}))
            self.assertTrue(self.ask(cluster, lambda client, key=each.key: client.get(key)))

    def assert_wait(self, followers, cluster, seconds=25):
        """They keep the contents of *cluster*, and say that they are out of sync."""
        self.network.run(seconds)
        self.assertEqual((followers.places(), followers.are_in_sync()), ({cluster.name}, {False}))


class StrayTests(StrayCase):
    def test_one_of_three_addresses(self):
        followers, stray = self.followers(), self.stray(3)
        self.stop(1, 2)
        self.assert_wait(followers, self.own)
        self.assertIsNone(self.ask(stray, lambda client: client.get(followers.key)))
        self.start(self.own, 1, 2)
        self.assert_follow([followers], self.own)

    def test_the_members_cannot_be_reached(self):
        followers = self.followers()
        self.stray(3)
        with self.network.cut(CLIENT_IP, ip_of(1)), self.network.cut(CLIENT_IP, ip_of(2)):
            self.assert_wait(followers, self.own)
        self.assert_follow([followers], self.own)

    def test_half_of_the_addresses(self):
        followers = self.followers(2, 3)
        self.stray(3)
        self.stop(1, 2)
        self.assert_wait(followers, self.own)

    def test_an_empty_stray_at_the_only_address(self):
        followers = self.followers(3)
        self.bootstrap(DurableCluster(3, self.partitions), "empty", (3,), ())
        self.stop(1, 2)
        self.assert_wait(followers, self.own)
        self.start(self.own, 1, 2)
        self.assert_follow([followers], self.own)

    def test_the_only_address(self):
        """Nothing tells this stray from a restored cluster, until the other members are back."""
        followers, stray = self.followers(3), self.stray(3)
        self.assert_follow([followers], self.own)
        self.stop(1, 2)
        self.assert_follow([followers], stray)
        self.start(self.own, 1, 2)
        self.assert_follow([followers], self.own)
        self.assertEqual(followers.client._kv.successor._clients, [])

    def test_a_worker_and_a_schedule_say_why_they_stop_waiting(self):
        client, lines = self.own.client(*ALL), []
        self.patch(client._kv.links.log, "report", lambda *words: lines.append(" ".join(words)))
        runs = client.queue("a").work(print), client.queue("b").repeat("tick", 1, "")
        self.network.run(1)
        self.stop(*ALL)
        self.network.run(10)
        self.assertNotIn("restore", str(lines))
        self.restore()
        self.network.run(20)
        for each in runs:
            self.failureResultOf(each, Unavailable)
        self.assertEqual(str(lines).count("as after a restore"), 2)

    def test_a_stray_after_a_restore(self):
        one, three, restored = self.followers(3), self.followers(), self.restore()
        self.assert_follow([one, three], restored)
        self.stop(1, 2)
        self.assert_follow([one], self.stray(3), 30)
        self.assert_wait(three, restored, 0)
        self.start(restored, 1, 2)
        self.assert_follow([one, three], restored)

    def test_many_clusters_leave_few_clients(self):
        followers = self.followers(3)
        self.stop(1, 2)
        for _ in range(CLIENTS_MAX + 1):
            self.assert_follow([followers], self.stray(3), 25)
        self.assertEqual(len(followers.client._kv.successor._clients), CLIENTS_MAX)
        self.result(followers.registering.give_back())
        self.result(followers.client.close())
        self.network.run(3)
        host = self.network.host(CLIENT_IP)
        self.assertEqual(([*host.transports], host.getDelayedCalls()), ([], []))


class LongLeaseTests(StrayCase):
    ttl_seconds = TTL_SECONDS

    def test_a_registration_returns_before_its_lease_ends(self):
        """It also finds its own key again, which no other process could take meanwhile."""
        followers = self.followers(3)
        before = self.ask(self.own, lambda client: client.get(followers.key))
        self.stop(1, 2)
        self.assert_follow([followers], self.stray(3), TTL_SECONDS + 10)
        self.start(self.own, 1, 2)
        self.assert_follow([followers], self.own, 10)
        after = self.ask(self.own, lambda client: client.get(followers.key))
        self.assertEqual(after.version, before.version)
        self.result(followers.registering.give_back())
        self.assertIsNone(self.ask(self.own, lambda client: client.get(followers.key)))


class RestoredTests(StrayCase):
    def restore_unseen(self):
        """Returns a restored cluster that no client has reached yet."""
        self.stop(*ALL)
        host = self.network.host(CLIENT_IP)
        host.freeze()
        cluster = self.new_cluster([self.file] * 3, self.partitions)
        with patch.object(self, "name"):
            self.bootstrap(cluster, "", ALL, cluster.addresses)
        self.stop(3)
        host.thaw()
        self.network.run(2)
        self.name(cluster, "restored")
        return cluster

    def test_one_node_is_down(self):
        followers = [self.followers(), self.followers(1)]
        self.assert_follow(followers, self.restore_unseen())

    def test_a_forgotten_node_of_the_old_cluster(self):
        followers, restored = self.followers(), self.restore_unseen()
        self.start(self.own, 3)
        self.assert_follow([followers], restored, 30)
        for _ in range(20):
            self.assert_follow([followers], restored, 0.5)

    def test_a_name_with_several_hosts(self):
        names = Names()
        names.known["kv"] = " ".join(map(ip_of, (3, 2, 1)))
        Host.nameResolver = names
        self.addCleanup(delattr, Host, "nameResolver")
        client = Client(self.network.host(CLIENT_IP), f"kv:{PORT}", insecure=True)
        self.assert_follow([Followers(self, client, "named")], self.restore_unseen())

    def test_a_pinned_id(self):
        followers = self.followers(cluster_id=self.own.nodes[1].cluster.founded().cluster_id)
        self.restore()
        self.assert_wait(followers, self.own)


class ReplacedClientTests(StrayCase):
    """An asyncio or blocking client connects anew in another event loop, and after a fork."""

    def setUp(self):
        super().setUp()
        self.patch(loop_client, "LoopReactor", lambda _: self.network.host(CLIENT_IP))
        self.outer = aio.Client(map(str, self.own.addresses), insecure=True, timeout_seconds=2)

    def place(self):
        async def connect():
            return self.outer._twisted()

        core = asyncio.run(connect())
        try:
            return self.result(core.get("at/name")).value.decode().strip('"')
        finally:
            core.close()

    def test_it_takes_no_stray(self):
        self.assertEqual(self.place(), "own")
        self.stray(3)
        self.stop(1, 2)
        for _ in range(2):
            error = self.assertRaises(Unavailable, self.place)
            self.assertIn("no other cluster answers at most of the addresses", str(error))
        self.start(self.own, 1, 2)
        self.network.run(3)
        self.assertEqual(self.place(), "own")

    def test_it_takes_a_restored_cluster(self):
        self.assertEqual(self.place(), "own")
        restored = self.restore()
        self.assertEqual(self.place(), restored.name)


class RandomTests(StrayCase):
    def test_outages_strays_and_restores(self):
        for seed in seeds(2):
            self.setUp()
            try:
                self.run_seed(Random(seed))
            except Exception as error:
                error.add_note(f"TEST_SEED={seed}")
                raise

    def run_seed(self, random):
        """A client sees only clusters that have had most of its addresses. After each round of
        faults, it is back at the true cluster."""
        lists = [ALL, tuple(random.sample(ALL, 2)), (random.choice(ALL),)]
        followers = {numbers: self.followers(*numbers) for numbers in lists}
        allowed, true = {numbers: {"own"} for numbers in lists}, self.own
        for _ in range(3):
            for _ in range(random.randint(1, 3)):
                some = random.sample(ALL, random.choice((1, 1, 2)))
                fault = random.choice(("stray", "stray", "stop", "cut", "restore"))
                if fault == "stray":
                    self.stray(*some)
                elif fault == "restore":
                    true = self.restore()
                if fault == "stop" or (fault == "stray" and random.random() < 0.7):
                    self.stop(*(some if fault == "stop" else {*ALL} - {*some}))
                cut = {(CLIENT_IP, ip_of(each)) for each in some if fault == "cut"}
                self.network.cuts |= cut
                for numbers in lists:
                    there = [self.running[each].name for each in numbers if each in self.running]
                    allowed[numbers] |= {at for at in there if 2 * there.count(at) > len(numbers)}
                for _ in range(random.choice((1, 8, 20))):
                    self.network.run(1)
                    self.check(followers, allowed)
                self.network.cuts -= cut
            self.start(true, *random.sample(ALL, 2))
            self.network.run(random.choice((0, 3, 10)))
            self.start(true, *ALL)
            self.assert_follow(followers.values(), true, 30)

    def check(self, followers, allowed):
        for numbers, each in followers.items():
            # A mirror may see a new cluster before that has its name.
            unnamed = {""} if len(allowed[numbers]) > 1 else set()
            self.assertLessEqual(each.places(), allowed[numbers] | unnamed, numbers)
            for cluster in self.running.values():
                if cluster.name not in allowed[numbers] and not self.network.cuts:
                    self.assertNotIn(each.key.encode(), self.keys_of(cluster))

    def keys_of(self, cluster):
        async def scan(client):
            return [item.key async for item in client.scan("web/")]

        is_whole = cluster.name.startswith("stray") and len(cluster.nodes) == cluster.node_count
        return self.ask(cluster, lambda client: ensureDeferred(scan(client))) if is_whole else []
