"""What a node counts."""

from __future__ import annotations

from kvtwist.core.address import Address
from kvtwist.errors import KvtwistError, NotANumber, NotLeader, TooLarge
from kvtwist.wire.commands import Delete, Get, Increment, Put, PutMany, Scan
from tests.cluster import PORT, ip_of
from tests.durable import DurableCase
from tests.inside import router_of, tallies_of


class RequestCountTests(DurableCase):
    """The outcomes of requests to a cluster of two."""

    size = 2

    def setUp(self) -> None:
        super().setUp()
        self.cluster.run(8.0)  # each partition is led by its owner

    def tally(self, number: int, command: type) -> tuple[int, int, int, int]:
        """The requests that were done, not done, refused, and unknown."""
        tally = tallies_of(self.cluster.nodes[number]).by_command[command]
        done, not_done, refused, unknown = tally.outcomes().values()
        return done, not_done, refused, unknown

    def ask(self, number: int, command: type, **arguments: object) -> None:
        """Send a request to one node, whether it leads or not."""
        self.result(self.client.ask(Address(ip_of(number), PORT), command, arguments))

    def test_outcomes(self) -> None:
        """Each outcome has its counter."""
        key = self.cluster.key_of(1).encode()
        self.ask(1, Put, key=key, value=b"word")
        self.ask(1, Get, key=key)
        self.ask(1, Get, key=key)
        with self.assertRaises(NotANumber):
            self.ask(1, Increment, key=key, delta=1)
        with self.assertRaises(TooLarge):
            self.ask(1, Get, key=b"k" * 5000)
        self.assertEqual(self.tally(1, Put), (1, 0, 0, 0))
        self.assertEqual(self.tally(1, Get), (2, 0, 1, 0))
        self.assertEqual(self.tally(1, Increment), (0, 0, 1, 0))
        self.assertEqual(self.tally(1, Delete), (0, 0, 0, 0))

    def test_forwarded(self) -> None:
        """A request that is forwarded counts once, on the node that the client has asked."""
        self.ask(1, Put, key=self.cluster.key_of(2).encode(), value=b"v")
        self.assertEqual([self.tally(1, Put)[0], self.tally(2, Put)[0]], [1, 0])
        routers = [router_of(self.cluster.nodes[number]) for number in (1, 2)]
        self.assertEqual([router.forwarded_count for router in routers], [1, 0])

    def test_forwarded_and_refused(self) -> None:
        """That is so also if the other node refuses the request at once."""
        with self.assertRaises(TooLarge):
            self.ask(2, Get, key=b"k" * 5000, forwarded=True)
        with self.assertRaises(TooLarge):
            self.ask(2, PutMany, keys=[b"k"] * 50_000, values=[b""] * 50_000, forwarded=True)
        self.assertEqual([self.tally(2, Get), self.tally(2, PutMany)], [(0,) * 4] * 2)

    def test_a_redirect_is_no_failure(self) -> None:
        """No node forwards a scan. The client goes to the leader that the error names."""
        key = self.cluster.key_of(2).encode()
        partition = self.cluster.nodes[1].cluster.founded().partition_of(key)
        with self.assertRaises(NotLeader):
            self.ask(1, Scan, partition=partition)
        self.ask(2, Scan, partition=partition)
        self.assertEqual([self.tally(1, Scan), self.tally(2, Scan)], [(0, 0, 1, 0), (1, 0, 0, 0)])

    def test_many_keys(self) -> None:
        """A request for many keys counts once, and is done if all keys are."""
        keys = [self.cluster.key_of(number).encode() for number in (1, 2)]
        self.ask(1, PutMany, keys=keys, values=[b"v", b"v"])
        self.assertEqual(
            [self.tally(number, PutMany) for number in (1, 2)], [(1, 0, 0, 0), (0,) * 4]
        )
        self.cluster.network.host(ip_of(2)).freeze()
        self.ask(1, PutMany, keys=keys, values=[b"v", b"v"], timeout_ms=300)
        self.assertEqual(self.tally(1, PutMany), (1, 0, 0, 1))

    def test_without_a_majority(self) -> None:
        """A write without a majority has an unknown outcome, and a read is not done. Their
        durations are known."""
        key = self.cluster.key_of(1).encode()
        self.cluster.network.host(ip_of(2)).freeze()
        for command, more in ((Put, {"value": b"v"}), (Get, {})):
            with self.assertRaises(KvtwistError):
                self.ask(1, command, key=key, timeout_ms=300, **more)
        self.assertEqual(self.tally(1, Put), (0, 0, 0, 1))
        self.assertEqual(self.tally(1, Get), (0, 1, 0, 0))
        late = tallies_of(self.cluster.nodes[1]).by_command[Put].durations()
        self.assertLess(abs(late.sum_seconds - 0.3), 0.1)
        self.assertEqual(sum(late.counts), 1)
