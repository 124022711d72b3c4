"""What the timeline says about events. These events are written by hand."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.events import Event
from kvtwist.core.timeline import EventTimeline, TimelineItem, TimelineLines


class Events:
    """Adds events to a timeline, and keeps its items."""

    def __init__(self, timeline: EventTimeline | TimelineLines | None = None) -> None:
        self.timeline = EventTimeline() if timeline is None else timeline
        self.items: dict[int, TimelineItem] = {}
        self._number = 0

    def add(self, at_seconds: float, node: str, kind: str, **fields: Any) -> None:
        self._number += 1
        self.timeline.add(Event(self._number, at_seconds, f"node-{node}", kind, fields))

    def silent(self, at_seconds: float, *pairs: str) -> None:
        """For example ``12``: node-1 does not hear node-2 any more."""
        for pair in pairs:
            self.add(at_seconds, pair[0], "silent", member=f"node-{pair[1]}")

    def alive(self, at_seconds: float, *pairs: str) -> None:
        for pair in pairs:
            self.add(at_seconds, pair[0], "alive", member=f"node-{pair[1]}", seconds=4.0)

    def accused(self, at_seconds: float, node: str, kind: str, member: str, by: str) -> None:
        """*node* says that a member is suspect or dead, according to others: ``13``."""
        accusers = [f"node-{each}" for each in by]
        self.add(at_seconds, node, kind, member=f"node-{member}", accusers=accusers)

    def refuted(self, at_seconds: float, node: str, member: str) -> None:
        self.add(at_seconds, node, "contradicted", member=f"node-{member}")

    def leads(self, at_seconds: float, node: str, term: int, *partitions: int) -> None:
        """With the vote of the next node."""
        votes = [f"node-{node}", f"node-{int(node) % 3 + 1}"]
        for partition in partitions:
            self.add(
                at_seconds,
                node,
                "role",
                partition=partition,
                role="leader",
                term=term,
                cause="election",
                votes=votes,
            )

    def role(self, at_seconds: float, node: str, role: str, term: int, *partitions: int) -> None:
        for partition in partitions:
            self.add(
                at_seconds, node, "role", partition=partition, role=role, term=term, cause="timeout"
            )

    def moves(
        self, at_seconds: float, node: str, to: str, term: int, cause: str, *partitions: int
    ) -> None:
        """A leader hands over, and the other member leads in *term*."""
        for partition in partitions:
            self.add(
                at_seconds, node, "hand_over", partition=partition, to=f"node-{to}", cause=cause
            )
            self.add(
                at_seconds + 0.01,
                to,
                "role",
                partition=partition,
                role="leader",
                term=term,
                cause="hand-over",
                votes=[f"node-{node}", f"node-{to}"],
            )

    def change(
        self, at_seconds: float, node: str, change: str, member: str, *partitions: int
    ) -> None:
        """The leader *node* changes the copies of its partitions."""
        for partition in partitions:
            fields = {"partition": partition, "change": change, "member": f"node-{member}"}
            self.add(at_seconds, node, "membership", **fields)

    def take(self, now_seconds: float) -> list[TimelineItem]:
        taken = self.timeline.take(now_seconds)
        for item in taken:
            self.items[item.id] = item
        return taken

    def texts(self, now_seconds: float) -> list[str]:
        """All sentences of the timeline until now, by their times."""
        self.take(now_seconds)
        items = sorted(self.items.values(), key=lambda item: (item.at_seconds, item.id))
        return [item.text for item in items if item.text]


def founded() -> Events:
    """A cluster of three nodes with 16 partitions, which runs since 10 s."""
    events = Events()
    for node in "123":
        events.add(0.0, node, "started", how="founded", version="0.1.0")
    events.leads(1.0, "1", 1, 3, 4, 12, 15)
    events.leads(1.1, "2", 1, 6, 9, 10, 11, 13, 14)
    events.leads(1.2, "3", 1, 0, 1, 2, 5, 7, 8)
    events.take(10.0)
    events.items.clear()
    return events


class TimelineTests(SynchronousTestCase):
    def test_a_bootstrap(self) -> None:
        """The first leaders of all partitions are one sentence."""
        events = Events()
        events.add(0.0, "1", "started", how="founded", version="0.1.0")
        events.add(0.1, "2", "started", how="founded", version="0.1.0")
        self.assertEqual(events.texts(0.1), ["The cluster was bootstrapped."])
        events.leads(1.0, "1", 1, 0, 1, 2)
        events.leads(1.2, "2", 1, 3)
        self.assertEqual(
            events.texts(2.0)[1:],
            ["The partitions have their first leaders: node-1 leads 3 and node-2 leads 1."],
        )

    def test_a_bootstrap_with_a_shared_log(self) -> None:
        """Its election comes before or after the news of the switch, and is the only one."""
        for elected_seconds in 1.49, 1.6:
            events = Events()
            events.role(0.9, "3", "candidate", 1, 0)
            events.leads(1.0, "1", 2, 0)
            events.leads(1.0, "2", 1, 1, 2, 3)
            if elected_seconds < 1.5:
                events.leads(elected_seconds, "3", 4, 0, 1, 2, 3)
            events.add(1.5, "1", "layout", groups="one", has_switched=True, seconds=0.2)
            if elected_seconds > 1.5:
                events.leads(elected_seconds, "3", 4, 0, 1, 2, 3)
            (election,) = [each for each in events.take(3.0) if each.kind == "election"]
            self.assertEqual(election.text, "node-3 now leads partitions 0 to 3.")
            self.assertEqual([each[:22] for each in election.details], ["The shared log, term 4"])

    def test_a_new_member(self) -> None:
        """It has joined. Only a node that was there before was started again."""
        events = founded()
        events.add(6.0, "4", "started", how="joined", version="0.1.0")
        self.assertEqual(events.texts(7.0), ["node-4 has joined the cluster."])
        events.add(20.0, "4", "started", how="back", version="0.1.0")
        self.assertEqual(events.texts(21.0)[1:], ["node-4 was started again."])

    def test_a_slow_node(self) -> None:
        """It is silent, suspect and dead, and then it contradicts. What some nodes learn late is no
        news."""
        events = founded()
        events.silent(20.0, "12", "32")
        events.accused(21.0, "1", "suspect", "2", by="1")
        events.accused(21.2, "3", "suspect", "2", by="13")
        events.accused(25.0, "3", "dead", "2", by="13")
        events.accused(25.1, "1", "dead", "2", by="13")
        events.accused(28.0, "4", "suspect", "2", by="3")
        events.alive(30.0, "12", "32")
        events.refuted(30.2, "1", "2")
        events.accused(30.3, "4", "suspect", "2", by="3")
        events.refuted(30.4, "3", "2")
        self.assertEqual(
            events.texts(32.0),
            [
                "node-2 is silent. It led partitions 6, 9 to 11, 13 and 14.",
                "node-2 is suspect, according to node-1 and node-3.",
                "node-2 is dead, according to node-1 and node-3.",
                "node-2 is back after 10 s.",
                "node-2 refuted the suspicion: it is alive.",
            ],
        )

    def test_suspicions_on_both_sides(self) -> None:
        """Two halves of a network suspect each other."""
        events = founded()
        events.accused(21.0, "1", "suspect", "2", by="1")
        events.accused(21.0, "1", "suspect", "3", by="1")
        events.accused(21.1, "2", "suspect", "1", by="23")
        suspects = (
            "node-2 and node-3 are suspect, according to node-1. "
            "node-1 is suspect, according to node-2 and node-3."
        )
        self.assertEqual(events.texts(22.0), [suspects])

    def test_a_restart_refutes_nothing(self) -> None:
        """Not if its event comes late (node-2), and not if gossip does (node-3)."""
        events = founded()
        for member in "23":
            events.accused(21.0, "1", "suspect", member, by="1")
        events.refuted(23.1, "1", "2")
        for member in "23":
            events.add(23.0, member, "started", how="back")
        events.accused(24.5, "1", "dead", "3", by="1")
        events.refuted(24.6, "1", "3")
        self.assertNotRegex(" ".join(events.texts(26.0)), "refuted|dead")

    def test_known_reasons(self) -> None:
        """A node that was asked to stop, or was started again, needs no suspicion."""
        events = founded()
        events.add(20.0, "2", "stopping")
        events.accused(21.0, "1", "suspect", "2", by="1")
        events.accused(21.0, "1", "suspect", "3", by="1")
        events.add(23.0, "3", "started", how="back")
        events.refuted(23.1, "1", "3")
        self.assertEqual(
            events.texts(25.0),
            [
                "node-2 was asked to stop.",
                "node-3 is suspect, according to node-1.",
                "node-3 was started again.",
            ],
        )

    def test_a_killed_node(self) -> None:
        """Its loss, the elections and its return are one item each, with details for each vote."""
        events = founded()
        events.silent(6.07, "12", "32")
        events.role(6.15, "1", "candidate", 2, 6, 11, 14)
        events.role(6.16, "3", "candidate", 2, 9, 10, 13, 14)
        events.leads(6.2, "1", 2, 6, 11)
        events.leads(6.25, "3", 2, 9, 10, 13)
        events.role(6.4, "1", "candidate", 3, 14)
        events.leads(6.5, "1", 3, 14)
        self.assertEqual(
            events.texts(7.0),
            [
                "node-2 is silent. It led partitions 6, 9 to 11, 13 and 14.",
                "node-1 now leads partitions 6, 11 and 14, and node-3 leads 9, 10 and 13. "
                "Partition 14 needed a second vote.",
            ],
        )
        _, election = events.items.values()
        took = election.took_seconds, election.at_seconds
        self.assertEqual(took, (0.43, 6.07))  # since node-2 is missed
        self.assertEqual(
            election.details[-2:],
            (
                "Partition 14, term 2: node-1 and node-3 were candidates at the same time. Each "
                "voted for itself, so none got a majority.",
                "Partition 14, term 3: node-1 was a candidate and voted for itself, and node-2 "
                "voted for it, too. With 2 votes it leads.",
            ),
        )
        events.add(11.0, "2", "started", how="back", version="0.1.0")
        self.assertEqual(events.texts(11.05)[2:], ["node-2 was started again."])
        events.alive(11.1, "12", "32")
        events.silent(11.3, "21")
        events.alive(11.4, "21")
        back = "node-2 is back after 5 s: it was started again."
        self.assertEqual(events.texts(12.0)[2:], [back])
        events.moves(12.65, "1", "2", 4, "owner", 6, 11, 14)
        events.moves(12.7, "3", "2", 4, "owner", 9, 10, 13)
        owns = "node-2 now leads partitions 6, 9 to 11, 13 and 14, as it normally does."
        self.assertEqual(events.texts(30.0)[2:], [back, owns])

    def test_a_node_that_is_cut_off(self) -> None:
        """It calls all others silent, and they call it silent."""
        events = founded()
        events.silent(28.35, "12", "21")
        self.assertEqual(events.texts(28.4), [])  # too early to know
        events.silent(28.4, "31", "13")
        cut = (
            "node-1 is cut off: it hears no other node, and no other node hears it. "
            "It led partitions 3, 4, 12 and 15."
        )
        self.assertEqual(events.texts(28.6), [cut])
        events.alive(32.0, "12", "21", "31", "13")
        self.assertEqual(events.texts(60.0), [cut, "node-1 is back after 4 s."])

    def test_events_of_a_node_that_was_cut_off_come_late(self) -> None:
        """They change the earlier item."""
        events = founded()
        events.silent(28.35, "21", "31")
        (silent,) = events.take(28.6)
        self.assertEqual(silent.text, "node-1 is silent. It led partitions 3, 4, 12 and 15.")
        events.alive(32.0, "21", "31")
        events.take(32.1)
        events.silent(28.4, "12", "13")
        events.alive(32.0, "12", "13")
        (cut,) = events.take(33.0)
        self.assertEqual((cut.id, cut.text[:18]), (silent.id, "node-1 is cut off:"))
        self.assertEqual(len(events.texts(60.0)), 2)

    def test_two_nodes_that_do_not_hear_each_other(self) -> None:
        """If others hear both, neither is cut off."""
        events = founded()
        events.silent(20.0, "12", "21")
        gap = "node-1 and node-2 do not hear each other, but other nodes hear both."
        self.assertEqual(events.texts(21.0), [gap])
        events.alive(25.0, "12", "21")
        self.assertEqual(
            events.texts(60.0), [gap, "node-1 and node-2 hear each other again after 5 s."]
        )

    def test_connections_break_once_more_after_a_cut(self) -> None:
        """That is no news, if it is soon over."""
        events = founded()
        events.silent(20.0, "12", "13", "21", "31")
        events.alive(25.0, "12", "13", "21", "31")
        before = events.texts(25.0)
        events.silent(25.1, "21", "13")
        events.alive(25.3, "21", "13")
        self.assertEqual(events.texts(60.0), before)

    def test_a_very_short_silence(self) -> None:
        """A connection was replaced. That is no news, also beside a node that is away longer."""
        events = founded()
        events.silent(20.0, "12", "13")
        events.alive(20.3, "13")
        events.alive(24.0, "12")
        silent = "node-2 is silent. It led partitions 6, 9 to 11, 13 and 14."
        self.assertEqual(events.texts(60.0), [silent, "node-2 is back after 4 s."])

    def test_a_circle(self) -> None:
        """Each node does not hear the next one. So nobody is silent, because all have spoken."""
        events = founded()
        events.silent(20.0, "12", "23", "31")
        self.assertIn("do not hear each other", events.texts(30.0)[0])

    def test_a_node_that_crashes_again_and_again(self) -> None:
        """That makes an item every ten seconds, not one that grows for hours."""
        events = founded()
        for second in range(20, 80):
            events.add(second, "2", "started", how="back", version="0.1.0")
        self.assertEqual(events.texts(100.0), ["node-2 was started again."] * 6)

    def test_two_nodes_are_killed_and_started(self) -> None:
        """A node that does not hear a second one can still fail itself."""
        events = founded()
        events.silent(20.0, "13", "23")
        events.silent(21.0, "21")
        silent = "node-2 hears no other node: node-1 and node-3 are silent."
        self.assertIn(silent, events.texts(22.0)[0])
        events.add(26.0, "3", "started", how="back", version="0.1.0")
        events.alive(26.1, "23")
        events.silent(26.5, "31")
        events.take(29.0)
        events.add(30.0, "1", "started", how="back", version="0.1.0")
        events.alive(30.1, "21", "31")
        texts = events.texts(60.0)
        self.assertIn(silent, texts[0])
        self.assertEqual(
            texts[1:],
            [
                "node-3 is back after 6 s: it was started again.",
                "node-1 is back after 10 s: it was started again.",
            ],
        )

    def test_a_network_that_falls_in_two(self) -> None:
        events = founded()
        for node in "45":
            events.add(0.5, node, "started", how="founded", version="0.1.0")
        events.take(11.0)
        events.items.clear()
        across = [f"{one}{other}" for one in "12" for other in "345"]
        events.silent(20.0, *across, *(pair[::-1] for pair in across))
        events.alive(25.0, *across, *(pair[::-1] for pair in across))
        self.assertEqual(
            events.texts(60.0),
            [
                "node-1 and node-2 are cut off from node-3, node-4 and node-5. They led partitions "
                "3, 4, 6 and 9 to 15.",
                "node-1 and node-2 are back after 5 s.",
            ],
        )

    def test_a_node_that_was_asked_to_stop(self) -> None:
        """That is no warning."""
        events = founded()
        events.add(20.0, "2", "stopping")
        events.moves(20.1, "2", "1", 2, "stopping", 6, 9, 10)
        events.moves(20.1, "2", "3", 2, "stopping", 11, 13, 14)
        events.silent(20.5, "12", "32")
        self.assertEqual(
            events.texts(22.0),
            [
                "node-2 was asked to stop.",
                "node-2 hands over, before it stops: node-1 leads partitions 6, 9 and 10, and "
                "node-3 leads 11, 13 and 14.",
                "node-2 has stopped, because it was asked to.",
            ],
        )
        self.assertEqual({item.level for item in events.items.values()}, {"info"})

    def test_a_fresh_node_is_no_news(self) -> None:
        """In its first two seconds it hears no leader, and wants to be elected."""
        events = founded()
        events.add(20.0, "2", "started", how="back", version="0.1.0")
        events.silent(20.6, "21", "23")
        events.role(20.7, "2", "candidate", 2, 3, 4)
        events.alive(21.5, "21", "23")
        self.assertEqual(events.texts(60.0), ["node-2 was started again."])

    def test_a_fresh_node_that_stays_alone(self) -> None:
        """After two seconds, what it says counts."""
        events = founded()
        events.add(20.0, "2", "started", how="back", version="0.1.0")
        events.silent(20.6, "21", "23")
        events.silent(20.7, "12", "32")
        self.assertIn("node-2 is silent.", events.texts(21.9)[1])
        self.assertIn("node-2 is cut off:", events.texts(60.0)[1])

    def test_one_node_alone(self) -> None:
        """The timeline of one node says what that node knows."""
        events = Events()
        events.add(0.0, "1", "started", how="founded", version="0.1.0")
        events.leads(1.0, "1", 1, 3, 4)
        events.silent(20.0, "12")
        events.silent(20.1, "13")
        events.alive(25.0, "12")
        events.alive(28.0, "13")
        self.assertEqual(
            events.texts(60.0),
            [
                "The cluster was bootstrapped.",
                "node-1 now leads partitions 3 and 4.",
                "node-1 hears no other node: node-2 and node-3 are silent.",
                "node-2 is back after 5 s.",
                "node-3 is back after 8 s.",
            ],
        )

    def test_one_node_hands_over(self) -> None:
        """It has no event of the new leader."""
        events = Events()
        events.leads(1.0, "1", 1, 3, 4)
        events.add(20.0, "1", "hand_over", partition=3, to="node-2", cause="owner")
        events.add(20.0, "1", "hand_over", partition=4, to="node-2", cause="owner")
        self.assertEqual(len(events.texts(21.0)), 1)
        events.add(
            20.1, "1", "role", partition=3, role="follower", term=2, cause="hand-over"
        )  # the other one has failed
        self.assertEqual(
            events.texts(60.0)[1:], ["node-2 now leads partition 3, as it normally does."]
        )

    def test_a_full_disk(self) -> None:
        events = founded()
        events.add(39.0, "2", "disk", condition="full", reason="no space left")
        events.moves(39.05, "2", "1", 2, "disk", 9, 10, 11, 14)
        events.moves(39.05, "2", "3", 2, "disk", 6, 13)
        events.add(42.0, "2", "disk", condition="open")
        self.assertEqual(
            events.texts(60.0),
            [
                "node-2 cannot write: no space left. Make room, and it continues by itself.",
                "node-2 hands over, because it cannot write: node-1 leads partitions 9 to 11 and "
                "14, and node-3 leads 6 and 13.",
                "node-2 can write again after 3 s.",
            ],
        )

    def test_a_disk_that_works_is_no_news(self) -> None:
        events = founded()
        events.add(39.0, "2", "disk", condition="open")
        self.assertEqual(events.texts(60.0), [])

    def test_an_unknown_event(self) -> None:
        """A later release may have more kinds."""
        events = founded()
        events.add(39.0, "2", "eclipse", moon="new")
        self.assertEqual(events.texts(60.0), [])

    def test_a_flood_is_one_item(self) -> None:
        """An event each second becomes one growing item, and then is forgotten."""
        events = founded()
        for second in range(20, 320):
            events.add(second, "2", "refused", limit="requests_in_flight_max", count=7)
        (text,) = events.texts(400.0)
        self.assertIn("node-2 has refused 2,100 requests", text)

    def test_invented_names(self) -> None:
        """A node that calls thousands of others silent does not fill the memory."""
        events = founded()
        for at in range(5000):
            events.add(20 + at / 10, "1", "silent", member=f"x-{at}")
        self.assertLess(len(events.texts(1000.0)), 256)


class MoveTests(SynchronousTestCase):
    """Partitions that get other copies."""

    def test_a_move(self) -> None:
        """It is one item, which grows: the copy, the vote, and the end of the old copy."""
        events = founded()
        events.change(20.0, "1", "add", "4", 3)
        self.assertEqual(events.texts(20.0), ["node-4 gets a replica of partition 3."])
        sent = {"partition": 3, "to": "node-4", "bytes": 3_000_000, "seconds": 1.0}
        events.add(21.0, "1", "snapshot", result="done", **sent)
        events.change(22.0, "1", "promote", "4", 3)
        votes = "node-4 has an up-to-date replica of partition 3 now, and votes in elections."
        self.assertEqual(events.texts(22.0), [votes])
        events.change(23.0, "2", "remove", "1", 3)  # node-2 leads now
        self.assertEqual(events.texts(24.0), ["Partition 3 has moved from node-1 to node-4."])
        (item,) = events.items.values()
        self.assertEqual((item.at_seconds, item.took_seconds), (20.0, 3.0))
        steps = "node-4 had all data (3 MB) after 2 s. node-1 gave up its replica after 3 s."
        self.assertEqual(item.details, (f"Partition 3: {steps}",))

    def test_many_moves(self) -> None:
        """Moves to one node are one item, also if some are still under way."""
        events = founded()
        for partition in range(3):
            at_seconds = 20.0 + 4 * partition
            events.change(at_seconds, "3", "add", "4", partition)
            if partition < 2:
                events.change(at_seconds + 1, "3", "promote", "4", partition)
                events.change(at_seconds + 2, "3", "remove", "1", partition)
        moved = "Partitions 0 and 1 have moved from node-1 to node-4."
        self.assertEqual(events.texts(50.0), [f"{moved} node-4 gets a replica of partition 2."])
        (item,) = events.items.values()
        self.assertEqual(item.took_seconds, 0.0)

    def test_an_absent_node_leaves_first(self) -> None:
        """A silent node is removed before the new copy votes."""
        events = founded()
        events.change(20.0, "1", "add", "4", 3)
        events.change(21.0, "1", "remove", "2", 3)
        self.assertEqual(events.texts(21.0), ["node-4 gets a replica of partition 3."])
        events.change(21.1, "1", "promote", "4", 3)
        self.assertEqual(events.texts(30.0), ["Partition 3 has moved from node-2 to node-4."])

    def test_a_cancelled_move(self) -> None:
        events = founded()
        events.change(20.0, "1", "add", "4", 3)
        events.change(21.0, "1", "remove", "4", 3)
        text = "node-4 does not get a replica of partition 3 after all."
        self.assertEqual(events.texts(30.0), [text])

    def test_a_replaced_copy(self) -> None:
        """A stopped copy and the new one are two items. The removal of the old one is no news."""
        events = founded()
        for partition in (1, 2):
            events.add(20.0, "3", "replica_stopped", partition=partition, reason="a bug")
        events.change(22.0, "1", "remove", "3", 1, 2)
        stopped = "node-3 has stopped its replicas of partitions 1 and 2: a bug."
        self.assertEqual(events.texts(22.0), [stopped])
        events.change(23.0, "1", "add", "3", 1)
        events.change(23.0, "1", "add", "4", 2)
        events.change(24.0, "1", "promote", "3", 1)
        old = "in place of the one"
        new = [
            f"node-3 has a new replica of partition 1, {old} that has stopped.",
            f"node-4 gets a new replica of partition 2, {old} on node-3 that has stopped.",
        ]
        self.assertEqual(events.texts(30.0), [stopped, *new])

    def test_a_stopped_copy_that_works_again(self) -> None:
        """After a restart of its node, the copy works. If it moves later, that is a usual move."""
        events = founded()
        events.add(20.0, "3", "replica_stopped", partition=1, reason="a bug")
        events.add(22.0, "3", "started", how="back", version="0.1.0")
        events.change(40.0, "1", "add", "4", 1)
        self.assertEqual(events.texts(50.0)[-1], "node-4 gets a replica of partition 1.")

    def test_one_node_alone(self) -> None:
        """A node that has just become the leader knows only the last step."""
        events = founded()
        events.change(20.0, "4", "remove", "1", 3, 12)
        text = "node-1 has no replica of partitions 3 and 12 any more."
        self.assertEqual(events.texts(30.0), [text])

    def test_a_leader_that_must_go(self) -> None:
        events = founded()
        events.moves(20.0, "1", "2", 2, "move", 3)
        text = "node-1 hands over, because it gives up its replica: node-2 leads partition 3."
        self.assertEqual(events.texts(30.0), [text])


class TimelineLinesTests(SynchronousTestCase):
    def test_a_line_is_written_when_it_is_complete(self) -> None:
        """A warning is written after a moment, and elections when they are over."""
        events = Events(TimelineLines())
        events.silent(20.0, "12")
        events.leads(20.4, "1", 2, 1)
        said = []
        for tenth in range(201, 300):
            if tenth == 210:
                events.leads(21.0, "1", 2, 2)
            said += [(tenth / 10, item.text) for item in events.take(tenth / 10)]
        self.assertEqual(
            said,
            [(20.7, "node-2 is silent."), (22.5, "node-1 now leads partitions 1 and 2.")],
        )


class ReplacedTests(SynchronousTestCase):
    def test_the_next_silence_is_a_new_one(self) -> None:
        """No node says that the old member is alive, because the new one has another identity."""
        events = Events()
        events.silent(10.0, "12", "32")
        events.add(20.0, "2", "started", how="joined")
        events.take(30.0)
        events.silent(100.0, "12", "32")
        self.assertEqual([each.text for each in events.take(105.0)], ["node-2 is silent."])
        events.alive(109.0, "12", "32")
        self.assertEqual([each.text for each in events.take(115.0)], ["node-2 is back after 9 s."])
