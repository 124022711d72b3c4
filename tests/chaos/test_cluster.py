"""Which nodes may end by themselves."""

from __future__ import annotations

from dataclasses import dataclass

from twisted.trial.unittest import SynchronousTestCase

from tests.chaos.cluster import Cluster

HAS_LEFT = "kvnode: node-2 has left the cluster, and other members have its data: to add it again, "
WAS_REMOVED = (
    "[critical] node-2 was removed from the cluster while it was away, and other members have its "
    "data: to add it again, start it with --join and an empty --data-dir"
)
MUST_WAIT = "#critical] partition 3 has no majority without node-2: start node-1, which has it too"


@dataclass
class Ended:
    """A process that has ended."""

    status: int
    output: str

    def kill(self) -> None:
        """It has ended."""


class ClusterTests(SynchronousTestCase):
    """The second of two nodes ends."""

    def setUp(self) -> None:
        self.cluster = Cluster(2, None, ())
        self.addCleanup(self.cluster.close)
        self.started: list[int] = []
        self.patch(self.cluster, "start", self.started.append)

    def end(self, status: int, output: str) -> tuple[set[int], list[int], int, int]:
        """Return which nodes are away and which were started again, and the numbers of nodes that
        ended unasked and of those with errors."""
        cluster = self.cluster
        cluster._lives[2].append(Ended(status, output))  # type: ignore[arg-type]
        cluster._running.add(2)
        cluster.look()
        return cluster.away, self.started, len(cluster.ended_unasked), len(cluster.problems())

    def test_left(self) -> None:
        """A node that was told to leave may end. It is away then."""
        for status, output in ((0, HAS_LEFT), (1, WAS_REMOVED)):
            self.cluster.leaving, self.cluster.away = {2}, set()
            self.assertEqual(self.end(status, output), ({2}, [], 0, 0))

    def test_left_with_an_error(self) -> None:
        """A node that leaves must have the right exit code, and no other error."""
        self.cluster.leaving = {2}
        self.assertEqual(self.end(1, HAS_LEFT), (set(), [], 1, 0))
        self.assertEqual(self.end(0, HAS_LEFT + "\nTraceback"), ({2}, [], 1, 1))

    def test_left_unasked(self) -> None:
        """A node that was not told to leave must not end."""
        self.assertEqual(self.end(0, HAS_LEFT), (set(), [], 1, 0))

    def test_must_wait(self) -> None:
        """A node that cannot join yet is started again. A member that says so must not end."""
        self.cluster.joining = {2}
        self.assertEqual(self.end(1, MUST_WAIT), (set(), [2], 0, 0))
        self.cluster.joining = set()
        self.assertEqual(self.end(1, MUST_WAIT), (set(), [2], 1, 0))

    def test_a_spare_node(self) -> None:
        """A spare node is no founder."""
        cluster = Cluster(3, None, (), has_spare=True)
        self.addCleanup(cluster.close)
        self.assertEqual(cluster.away, {3})
        self.assertEqual(cluster._origins[1], (f"--peers={','.join(cluster.peers[:2])}",))
