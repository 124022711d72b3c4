"""Snapshots, folders and counts of a client, through a gateway."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Delete, Put
from kvtwist.client.kv import kv as client_module
from kvtwist.core.rights import Kind, Principal
from kvtwist.errors import Forbidden, MalformedRequest, TooLarge
from kvtwist.wire import commands
from tests.client.kv.test_scan import items_of
from tests.gateway.gateways import Gateways

KEYS = [b"a/%d/%04d" % (folder, at) for folder in range(2) for at in range(600)]


class GatewayTests(SynchronousTestCase):
    def setUp(self):
        self.gateways = Gateways(1)
        self.gateways.network.run(1)
        self.client = self.gateways.client(1)
        self.gateways.network.result_of(self.client.put_many(dict.fromkeys([*KEYS, b"b"], "")))

    def keys(self, **options):
        return [each.key for each in self.gateways.run(items_of(self.client, "a/", **options))]

    def test_mirror(self):
        result, states = self.gateways.network.result_of, []
        mirror = result(
            self.client.mirror(
                "m/", snapshot=True, on_change=lambda _: states.append(mirror.copy())
            )
        )
        for operations in ([Put("m/a", "1"), Put("m/b", "1")], [Delete("m/a"), Delete("m/b")]):
            result(self.client.transaction(*operations))
            self.gateways.network.run(3)
        self.assertEqual(states, [{b"m/a": b"1", b"m/b": b"1"}] * 2 + [{}] * 2)

    def test_each_call(self):
        self.assertEqual(self.keys(snapshot=True), KEYS)
        self.assertEqual(self.keys(separator="/"), [b"a/0/", b"a/1/"])
        self.assertEqual(self.gateways.network.result_of(self.client.count("a/")), len(KEYS))
        self.patch(client_module, "SNAPSHOT_BYTES_MAX", 1000)
        self.assertRaises(TooLarge, self.keys, snapshot=True)


class RequestTests(SynchronousTestCase):
    def test_refusals(self):
        gateways = Gateways(1)
        gateways.network.run(1)
        respond = gateways.nodes[1]._parts.assembly.responders[commands.ReadSnapshot]
        self.principal = Principal(Kind.CLIENT, "reader", (b"a/",), ())
        for error, starts, ends in (
            (Forbidden, [b"a/", b"b/"], [b"a0", b"b0"]),
            (MalformedRequest, [b"a/", b"a/1"], [b"a0", b"a/2"]),
            (MalformedRequest, [b"a/"], []),
        ):
            self.assertRaises(error, respond, self, {"starts": starts, "ends": ends})
