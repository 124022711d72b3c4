"""Clients reach a node that the other nodes cannot reach. Such an owner may know no leader."""

from __future__ import annotations

import contextlib
from typing import Any

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.client import Client
from kvtwist.errors import ManyFailed, OutcomeUnknown, Unavailable
from kvtwist.wire.commands import Get, GetMany, Put
from tests.cluster import ip_of
from tests.durable import DurableCase


class CutOffTests(DurableCase):
    """The other nodes do not reach the owner of a partition, and elect another leader."""

    size = 3
    partitions = 16

    def setUp(self) -> None:
        super().setUp()
        self.key = self.cluster.key_of(1)
        self.client = self.cluster.client(1, 2, 3)
        self.put(self.key, "before")

    def test_others_are_asked(self) -> None:
        """R9: when there is another leader, reads and writes succeed in time, although the first
        node never learns who it is."""
        self.assert_served(self.client)

    def test_by_a_client_without_a_session(self) -> None:
        """A new client can also open a session."""
        self.assert_served(self.cluster.client(1, 2, 3))

    def test_ask_calls_no_unconfirmed_write_not_done(self) -> None:
        network, address = self.cluster.network, self.cluster.addresses[0]
        network.run(3.0)
        with network.cut(ip_of(1), ip_of(2)), network.cut(ip_of(1), ip_of(3)):
            asking = self.client.ask(address, Put, {"key": self.key.encode(), "value": b"x"}, 0.1)
            self.assertRaises(OutcomeUnknown, self.result, asking)

    def assert_served(self, client: Client) -> None:
        """Requests succeed some time after the owner was cut off."""
        network = self.cluster.network
        with network.cut(ip_of(1), ip_of(2)), network.cut(ip_of(1), ip_of(3)):
            network.run(3.0)
            network.result_of(client.put(self.key, "during"))
            record = network.result_of(client.get(self.key))
            self.assertEqual(record.value, b"during")
            network.result_of(client.put_many({self.key: "many"}))
            records = network.result_of(client.get_many([self.key]))
            self.assertEqual(records[self.key].value, b"many")


class TwoCutOffTests(DurableCase):
    """The owner of a partition and one more of five nodes reach no other node. The client reaches
    all five."""

    size = 5
    copies = 5

    def setUp(self) -> None:
        super().setUp()
        self.key = self.cluster.key_of(1)
        self.put(self.key, "before")
        cuts = self.enterContext(contextlib.ExitStack())
        for here in (1, 3):
            for there in {1, 2, 3, 4, 5} - {here}:
                cuts.enter_context(self.cluster.network.cut(ip_of(here), ip_of(there)))
        self.cluster.run(3.0)
        # A client with this chance asks node-3 first, and node-3 names the owner as the leader.
        self.client = self.cluster.client(timeout_seconds=3.0, random=lambda: 0.4)

    def elapsed_seconds(self, request: Deferred[Any]) -> float:
        """How long a request takes. It may find no leader."""
        clock = self.cluster.network.clock
        began = clock.now
        with contextlib.suppress(Unavailable):
            self.result(request)
        return clock.now - began

    def test_second_request(self) -> None:
        """A new client may lose one request to the two nodes. The second is served at once."""
        self.elapsed_seconds(self.client.get(self.key))
        self.assertLess(self.elapsed_seconds(self.client.get(self.key)), 0.1)
        self.assertEqual(self.get(self.key), b"before")

    def test_second_write(self) -> None:
        """The same holds for a write, which needs a session first."""
        self.elapsed_seconds(self.client.put(self.key, "first"))
        self.assertLess(self.elapsed_seconds(self.client.put(self.key, "second")), 0.1)
        self.assertEqual(self.get(self.key), b"second")

    def test_second_call_on_many_keys(self) -> None:
        """The same holds for a call on many keys."""
        with contextlib.suppress(ManyFailed):
            self.result(self.client.get_many([self.key]))
        self.assertLess(self.elapsed_seconds(self.client.get_many([self.key])), 0.1)


class DeafLeaderCase(DurableCase):
    """The leader hears no other node, but the others hear it. They forward to it until they know
    another leader."""

    size = 3
    idle_seconds = 0.0

    def setUp(self) -> None:
        super().setUp()
        self.key = self.cluster.key_of(1)
        self.client = self.cluster.client(2, timeout_seconds=3.0)
        self.put(self.key, "before")
        self.cluster.run(self.idle_seconds)
        cuts = self.enterContext(contextlib.ExitStack())
        for number in (2, 3):
            cuts.enter_context(self.cluster.network.cut(ip_of(number), ip_of(1), one_way=True))
        self.clock = self.cluster.network.clock
        self.began = self.clock.now

    def forwarded(self, command: type[amp.Command], **arguments: Any) -> Any:
        """The answer of node-2, which has to forward the request."""
        link = self.client._kv.links.to(self.cluster.addresses[1])
        return self.result(link.call(command, {"timeout_ms": 9000, **arguments}, 9.0))


class DeafLeaderTests(DeafLeaderCase):
    """The group is busy."""

    def test_forwarded_read(self) -> None:
        """Node-2 reads at the new leader as soon as it knows one."""
        answer = self.forwarded(Get, key=self.key.encode())
        self.assertEqual(answer["value"], b"before")
        self.assertLess(self.clock.now - self.began, 2.5)

    def test_forwarded_read_of_many_keys(self) -> None:
        """Node-2 does the same with a request for many keys."""
        answer = self.forwarded(GetMany, keys=[self.key.encode()])
        self.assertEqual(answer["values"], [b"before"])
        self.assertLess(self.clock.now - self.began, 2.5)

    def test_forwarded_write(self) -> None:
        """The client sends the write again as soon as node-2 knows a new leader."""
        self.put(self.key, "after")
        self.assertLess(self.clock.now - self.began, 2.5)
        self.assertEqual(self.get(self.key), b"after")


class QuiescentDeafLeaderTests(DeafLeaderCase):
    """The group is quiescent, and the others hear that the leader's node lives."""

    idle_seconds = 5.0

    def test_forwarded_read(self) -> None:
        """The leader notices the silence, wakes its group and steps down."""
        answer = self.forwarded(Get, key=self.key.encode())
        self.assertEqual(answer["value"], b"before")
        self.assertLess(self.clock.now - self.began, 3.0)
