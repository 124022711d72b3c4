"""The messages for the page have only what has changed, and elections appear at once."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.events import Event
from kvtwist.core.status.dashboard_messages import (
    INDEX_SECONDS,
    Changes,
    ClusterView,
    NodeView,
    partition_row,
    view_of,
)
from kvtwist.core.status.health import Verdict, judge
from kvtwist.core.status.replica_status import OtherReplica
from kvtwist.core.status.status import MemberLiveness
from tests.core.status.test_health import (
    HEARD,
    REFUSED,
    THREE,
    A,
    B,
    C,
    followed,
    following,
    leading,
)


def verdict(partition: int = 0, leader: int = 0, **changes: Any) -> Verdict:
    """A healthy partition. *changes* are those of its leader's status."""
    statuses = {
        name: leading(at, HEARD, HEARD, **changes)
        if at == leader
        else following(at, leader + 1, term=changes.get("term", 1))
        for at, name in enumerate(THREE)
    }
    return judge(partition, THREE, statuses, {}, {})


def view(*verdicts: Verdict, **changes: Any) -> ClusterView:
    nodes = {name: NodeView("up", 3) for name in THREE}
    return ClusterView(THREE, 3, nodes | changes.pop("nodes", {}), verdicts, **changes)


def event(kind: str, node: str, at_seconds: float = 1.0, **fields: Any) -> Event:
    return Event(1, at_seconds, node, kind, fields)


def elected(node: str, term: int, *votes: str) -> Event:
    return event("role", node, partition=0, role="leader", term=term, cause="votes", votes=votes)


class ViewTests(SynchronousTestCase):
    """The messages that follow from views."""

    def setUp(self) -> None:
        self.changes = Changes()

    def message(self, at_seconds: float, seen: ClusterView) -> dict[str, Any]:
        message = self.changes.message(at_seconds, seen)
        assert message is not None
        return message

    def test_a_shared_log(self) -> None:
        self.assertIs(self.message(0.0, view(verdict()))["shared"], False)
        self.assertIs(self.message(1.0, view(verdict(), is_shared=True))["shared"], True)
        self.assertIs(self.message(2.0, view(verdict()))["shared"], False)

    def test_a_cache_that_no_node_reports(self) -> None:
        """After a failover, it stays on the page with an unknown size."""
        self.message(0.0, view(verdict(), eviction={"bytes": 5, "bytes_max": 9}))
        message = self.message(1.0, view(verdict()))
        self.assertEqual(message["eviction"], {"bytes": None, "bytes_max": 9})

    def test_first_view(self) -> None:
        """The first message has everything."""
        message = self.message(0.0, view(verdict(), summary=("good", "Everything works.", "")))
        self.assertEqual(
            (message["members"], message["copies"], message["count"]), ([*THREE], 3, 1)
        )
        self.assertEqual(message["nodes"][A], ["up", 1, 3])
        self.assertEqual(message["summary"], ["good", "Everything works.", ""])
        leader, _, _, problem, copies = message["partitions"]["0"]
        self.assertEqual((leader, problem), (A, ""))
        self.assertEqual([[who, how] for who, _, how in copies], [[A, ""], [B, ""], [C, ""]])

    def test_nothing_new(self) -> None:
        """The same view again is no message."""
        self.message(0.0, view(verdict()))
        self.assertIsNone(self.changes.message(1.0, view(verdict())))

    def test_one_change(self) -> None:
        """A message has only the changed node. If its disk is full, it still has copies."""
        self.message(0.0, view(verdict()))
        message = self.message(1.0, view(verdict(), nodes={B: NodeView("full", 3)}))
        self.assertEqual(message, {"t": 1.0, "nodes": {B: ["full", 0, 3]}})

    def test_members_that_come_or_go(self) -> None:
        """A member has a fourth item while it is not active."""
        self.message(0.0, view(verdict(), nodes={B: NodeView("up", 3, "leaving")}))
        self.assertEqual(self.changes.everything(0.5)["nodes"][B], ["up", 0, 3, "leaving"])
        message = self.message(1.0, view(verdict()))
        self.assertEqual(message, {"t": 1.0, "nodes": {B: ["up", 0, 3]}})

    def test_accused(self) -> None:
        """A member that is suspect or dead has a fifth item."""
        self.message(0.0, view(verdict()))
        message = self.message(1.0, view(verdict(), nodes={B: NodeView("down", 3, "", "dead")}))
        self.assertEqual(message, {"t": 1.0, "nodes": {B: ["down", 0, 3, "", "dead"]}})

    def test_indexes(self) -> None:
        """A partition in which only the indexes change is sent once a second."""
        self.message(0.0, view(verdict(commit=1)))
        self.assertIsNone(self.changes.message(INDEX_SECONDS / 2, view(verdict(commit=2))))
        message = self.message(INDEX_SECONDS, view(verdict(commit=3)))
        self.assertEqual(message["partitions"]["0"][2], 3)

    def test_copies(self) -> None:
        """A copy that does not answer is away. A partition without a majority has no leader."""
        one = judge(0, THREE, {A: leading(0, HEARD, HEARD)}, {B: REFUSED, C: REFUSED}, {})
        none = judge(1, THREE, {A: following(0, 0)}, {B: REFUSED, C: REFUSED}, {})
        message = self.message(0.0, view(one, none))
        self.assertEqual(message["partitions"]["1"][0], "")
        self.assertIn("majority", message["partitions"]["1"][3])
        self.assertEqual([how for _, _, how in message["partitions"]["1"][4]], ["", "away", "away"])

    def test_slow_copy(self) -> None:
        """A copy whose leader finds it slow is behind."""
        slow = followed(match=9, has_caught_up=False)
        statuses = {A: leading(0, HEARD, slow), B: following(1, 1), C: following(2, 1)}
        message = self.message(0.0, view(judge(0, THREE, statuses, {}, {})))
        self.assertEqual([how for _, _, how in message["partitions"]["0"][4]], ["", "", "behind"])

    def test_new_copy(self) -> None:
        """A copy that does not vote yet is new, also if its node is away."""
        for is_alive in (True, False):
            learner = OtherReplica(4, "node-4", False, followed(match=0, is_alive=is_alive))
            leader = leading(0, HEARD, HEARD)
            statuses = {A: replace(leader, others=(*leader.others, learner))}
            row = partition_row(judge(0, THREE, statuses, {"node-4": REFUSED}, {}))
            self.assertEqual(row[4][3], ["node-4", 0, "new"])

    def test_everything(self) -> None:
        """Somebody who looks later gets all facts in one message."""
        self.message(0.0, view(verdict(), rates={"writes": 1.0}))
        self.message(1.0, view(verdict(), nodes={B: NodeView("down", 3)}, rates={"writes": 2.0}))
        everything = self.changes.everything(2.0)
        self.assertEqual(everything["nodes"], {A: ["up", 1, 3], B: ["down", 0, 3], C: ["up", 0, 3]})
        self.assertEqual((everything["rates"], everything["count"]), ({"writes": 2.0}, 1))

    def test_new_leader(self) -> None:
        """An election is a message of its own, with the votes. A view from before does not undo
        it."""
        self.message(0.0, view(verdict(term=1)))
        message = self.changes.message_of(elected(B, 2, B, C))
        assert message is not None
        self.assertEqual(message["partitions"]["0"][:2], [B, 2])
        self.assertEqual(message["votes"], [[0, 2, B, [B, C]]])
        self.assertEqual(message["nodes"][A], ["up", 0, 3])
        self.assertIsNone(self.changes.message(1.5, view(verdict(term=1))))
        self.assertIsNone(self.changes.message_of(elected(A, 1, A, C)))

    def test_a_shared_log_gets_its_leader_at_once(self) -> None:
        """No message has only some of its partitions led. The switch is news before its view."""
        self.message(0.0, view(verdict(0, term=1), verdict(1, term=1)))
        self.changes.message_of(event("layout", B, groups="one", has_switched=True))
        first = elected(B, 2, B, C)
        message = self.changes.message_of(first)
        self.assertEqual([row[:2] for row in message["partitions"].values()], [[B, 2], [B, 2]])
        self.assertEqual(message["votes"], [[0, 2, B, [B, C]]])
        second = first._replace(fields={**first.fields, "partition": 1})
        self.assertIsNone(self.changes.message_of(second))

    def test_a_look_that_fails_keeps_the_layout(self) -> None:
        self.message(0.0, view(verdict(0, term=1), verdict(1, term=1), is_shared=True))
        self.changes.message(0.5, ClusterView())
        message = self.changes.message_of(elected(B, 2, B, C))
        self.assertEqual([row[:2] for row in message["partitions"].values()], [[B, 2], [B, 2]])

    def test_silent_leader(self) -> None:
        """A partition has no leader from the moment in which most members miss its leader."""
        self.message(0.0, view(verdict()))
        self.assertIsNone(self.changes.message_of(event("silent", B, member=A)))
        self.assertIsNone(self.changes.message_of(event("alive", B, member=A)))
        self.assertIsNone(self.changes.message_of(event("silent", C, member=A)))
        message = self.changes.message_of(event("silent", B, 1.2, member=A))
        assert message is not None
        leader, _, _, problem, copies = message["partitions"]["0"]
        self.assertEqual((leader, problem), ("", f"its leader {A} is silent"))
        self.assertEqual(copies[0][2], "away")

    def test_sentence_during_an_election(self) -> None:
        """The summary counts the partitions that wait for a leader at this moment."""
        summary = ("good", "Everything works.", "")
        self.message(
            0.0, view(verdict(0, term=1), verdict(1), verdict(2, leader=1), summary=summary)
        )
        self.changes.message_of(event("silent", B, member=A))
        found = [
            (self.changes.message_of(each) or {}).get("summary", ["", ""])[1]
            for each in (event("silent", C, member=A), elected(B, 2, B, C))
        ]
        waiting = [
            "2 of 3 partitions cannot be read or written now: they have no leader.",
            "1 of 3 partitions cannot be read or written now: it has no leader.",
        ]
        self.assertEqual(found, waiting)


class RestartTests(SynchronousTestCase):
    def test_a_verdict_on_its_last_life(self) -> None:
        """A node that has just started again is starting, and not both working and dead."""
        status = mock.MagicMock()
        status.partition_map.settings.partitions = 0
        status.states.return_value = {A: "up"}
        for uptime_ms, dead_seconds, expected in (
            (500, 30, NodeView("starting", 0)),
            (5000, 2, NodeView("up", 0, "", "dead")),
            (20_000, 30, NodeView("up", 0, "", "dead")),
        ):
            status.by_name.return_value = {A: {"uptime_ms": uptime_ms}}
            status.liveness.return_value = {A: MemberLiveness("dead", dead_seconds)}
            self.assertEqual(view_of(status, {}, ()).nodes[A], expected)
