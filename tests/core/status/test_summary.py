"""The sentence about the whole cluster, for all states of it."""

from __future__ import annotations

import random
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from itertools import combinations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import Role
from kvtwist.core.raft_terms import SendMode
from kvtwist.core.status.health import Verdict, judge, judge_in_memory
from kvtwist.core.status.replica_status import FollowerProgress, OtherReplica, ReplicaStatus
from kvtwist.core.status.summary import UP, Summary, not_founded, summarize
from tests.core.status.test_health import followed, following, leading

A, B, C, D, E = (f"node-{number}" for number in range(1, 6))
THREE = ((A, B, C), (B, C, A), (C, A, B), (A, C, B))
UNHEARD = followed(is_alive=False)
LOST = "some keys cannot be read or written"
BY_THEMSELVES = "The nodes elect a new leader by themselves, usually within a second."
FIVE = ((A, B, C), (B, C, D), (C, D, E), (D, E, A))


def verdict(
    partition: int,
    row: tuple[str, ...],
    away: Collection[str],
    full: Collection[str] = (),
    has_leader: bool = True,
    lag_entries: Mapping[str, int] | None = None,
) -> Verdict:
    """The first member that is not away leads the partition."""
    lags = lag_entries or {}
    here = [name for name in row if name not in away]
    statuses = {}
    for name in here:
        leads = has_leader and name == here[0]
        others = tuple(
            OtherReplica(
                row.index(other) + 1,
                other,
                progress=FollowerProgress(
                    1000 - lags.get(other, 0), other in here, SendMode.REPLICATE, other not in lags
                )
                if leads
                else None,
            )
            for other in row
            if other != name
        )
        statuses[name] = ReplicaStatus(
            group=partition + 1,
            partition=partition,
            replica=row.index(name) + 1,
            role=Role.LEADER if leads else Role.FOLLOWER,
            leader=row.index(here[0]) + 1 if has_leader else 0,
            term=1,
            commit=1000,
            last=1000,
            has_confirmed=leads,
            others=others,
        )
    silent = {name: "connection refused" for name in row if name in away}
    return judge(partition, row, statuses, silent, dict.fromkeys(full, "the disk is full"))


def summary(
    rows: Sequence[tuple[str, ...]] = THREE,
    down: Collection[str] = (),
    full: Collection[str] = (),
    leaderless: Collection[int] = (),
    lag_entries: Mapping[str, int] | None = None,
    slowest_seconds: float = 0.0,
) -> Summary:
    members = dict.fromkeys(sorted({name for row in rows for name in row}), UP)
    members |= dict.fromkeys(down, "down") | dict.fromkeys(full, "full")
    verdicts = [
        verdict(number, row, down, full, number not in leaderless, lag_entries)
        for number, row in enumerate(rows)
    ]
    return summarize(verdicts, members, 3, slowest_seconds=slowest_seconds)


class SummaryTests(SynchronousTestCase):
    def check(self, found: Summary, level: str, text: str, more: str) -> None:
        self.assertEqual(found, (level, text, more))

    def test_all_is_well(self) -> None:
        usable = "All partitions can be read and written."
        self.check(summary(), "good", "Everything works.", f"{usable} Each has 3 replicas.")
        self.check(
            summary([(A,)]),
            "good",
            "Everything works.",
            f"{usable} There is one replica of the data, because the cluster has one node.",
        )
        self.check(
            summary([(A, B), (B, A)]),
            "good",
            "Everything works.",
            f"{usable} Each has 2 replicas, because 3 replicas need 3 nodes. If a node "
            "fails, some keys cannot be read or written.",
        )

    def test_a_cluster_in_memory(self) -> None:
        """Each key has one copy. When its node is away, nobody has it."""
        members = {A: UP, B: UP}
        rows = [(A, B), (B, A)]
        verdicts = [judge_in_memory(number, row, {}) for number, row in enumerate(rows)]
        self.check(
            summarize(verdicts, members, 3, is_durable=False),
            "good",
            "Everything works.",
            "All partitions can be read and written. The data is in memory only, in one replica.",
        )
        verdicts = [judge_in_memory(number, row, {B: "?"}) for number, row in enumerate(rows)]
        self.check(
            summarize(verdicts, {A: UP, B: "down"}, 3, is_durable=False),
            "bad",
            "1 of 2 partitions cannot be read or written: node-2 is down.",
            "The others can be read and written. The only replica of this data was in the memory "
            "of node-2.",
        )

    def test_a_lost_node(self) -> None:
        self.check(
            summary(down=[B]),
            "warn",
            "Everything can be read and written, but node-2 is down.",
            f"Each write still has 2 replicas. If one more node fails, {LOST}.",
        )
        self.check(
            summary(FIVE, down=[E]),
            "warn",
            "Everything can be read and written, but node-5 is down.",
            "Some partitions have only 2 replicas left. If a node other than node-2 fails now, "
            f"{LOST}.",
        )

    def test_lag_does_not_lower_the_replicas_of_a_write(self) -> None:
        """Both nodes that are left are needed, although only one of them is complete."""
        self.assertEqual(
            summary([(A, B, C)], down=[C], lag_entries={B: 5}).more,
            f"Each write still has 2 replicas. If one more node fails, {LOST}.",
        )

    def test_a_congested_leader_has_each_write_on_a_majority(self) -> None:
        late = followed(match=8, has_caught_up=False, ping_ms=900)
        statuses = {
            A: leading(0, late, replace(late, match=6), commit=8, stalled_ms=0),
            B: following(1, 1),
            C: following(2, 1),
        }
        seen = judge(5, (A, B, C), statuses, {}, {})
        more = summarize([seen], dict.fromkeys((A, B, C), UP), 3).more
        self.assertIn("Each write still has 2 replicas.", more)

    def test_a_lost_disk_can_leave_one_replica(self) -> None:
        """node-3 has acknowledged the last writes, and its disk is gone. node-2 may lack them."""
        for match, copies in ((8, "1 replica."), (10, "2 replicas.")):
            leader = leading(0, followed(match=match, has_caught_up=False), UNHEARD)
            second, third = leader.others
            for others in ((second, replace(third, member="")), (second,)):
                statuses = {A: replace(leader, others=others), B: following(1, 1)}
                seen = judge(5, (A, B), statuses, {}, {}, voters_wanted=3)
                more = summarize([seen], {A: UP, B: UP, C: "down"}, 3).more
                self.assertIn(f"Each write still has {copies}", more)

    def test_which_nodes_may_still_fail(self) -> None:
        """For each placement and each loss, exactly the named nodes may fail: without any other
        one, a partition has no majority."""
        draw = random.Random(1)
        names = (A, B, C, D, E, "node-6")
        said = set()
        for _ in range(300):
            copies = draw.choice((3, 5))
            rows = [tuple(draw.sample(names, copies)) for _ in range(draw.randint(2, 8))]
            members = {name for row in rows for name in row}
            down = set(draw.sample(sorted(members), draw.randint(1, 2)))
            if any(2 * len({*row} - down) <= copies for row in rows):
                continue
            may_fail = {
                name
                for name in members - down
                if all(2 * len({*row} - down - {name}) > copies for row in rows)
            }
            sentence = summary(rows, down=down).more.partition(". ")[2]
            named = set(re.findall(r"node-\d", sentence))
            if sentence.startswith("If one more node "):
                expected = may_fail == set()
            elif sentence.startswith("Everything still works if one more"):
                expected = may_fail == members - down
            elif sentence.startswith("If a node other than "):
                expected = may_fail == named
            else:
                expected = members - down - may_fail == named
            self.assertTrue(expected, (rows, down, sentence))
            said.add(re.sub(r"node-.*\d", "X", sentence))
        self.assertEqual(len(said), 4, said)

    def test_elections(self) -> None:
        self.check(
            summary(down=[B], leaderless=[1]),
            "bad",
            "1 of 4 partitions cannot be read or written now: it has no leader.",
            f"The others can be read and written. {BY_THEMSELVES}",
        )
        self.check(
            summary(leaderless=range(4)),
            "bad",
            "4 of 4 partitions cannot be read or written now: they have no leader.",
            BY_THEMSELVES,
        )

    def test_an_election_beside_a_node_that_is_cut_off(self) -> None:
        """The old leader hears no other node, and they have not elected another one yet. The others
        work: nobody is asked to start them."""
        for term in (4, 5):  # they are candidates, and before that they only miss the leader
            statuses = {
                A: leading(0, UNHEARD, UNHEARD),
                B: following(1, 0, term=term),
                C: following(2, 0, term=term),
            }
            seen = [verdict(0, (B, C, A), ()), judge(1, (A, B, C), statuses, {}, {})]
            self.check(
                summarize(seen, {A: "cut off", B: UP, C: UP}, 3),
                "bad",
                "1 of 2 partitions cannot be read or written now: it has no leader.",
                f"The others can be read and written. {BY_THEMSELVES}",
            )

    def test_nothing_is_available(self) -> None:
        need = (
            "A majority of the replicas is needed: start these nodes again, or repair the network."
        )
        self.check(
            summary(down=[B, C]),
            "bad",
            "Nothing can be read or written: node-2 and node-3 are down.",
            need,
        )
        self.check(
            summary(FIVE, down=[A, B]),
            "bad",
            "1 of 4 partitions cannot be read or written: node-1 and node-2 are down.",
            f"The others can be read and written. {need}",
        )

    def test_nodes_that_answer_without_their_replicas(self) -> None:
        """As when one node has switched the layout, and the others have not yet."""
        successor = verdict(0, (A, B, C), (), has_leader=False).replicas[0].status
        seen = judge(0, (A, B, C), {A: successor}, {}, {})
        members = dict.fromkeys((A, B, C), UP)
        self.check(
            summarize([seen], members, 3),
            "bad",
            "Nothing can be read or written: node-2 and node-3 lack their replicas.",
            "These nodes answer. If the layout is switching, that ends within moments.",
        )
        mixed = summarize([seen], members | {C: "silent"}, 3)
        self.assertIn("node-2 lacks its replica and node-3 does not answer", mixed.text)
        self.assertIn("start these nodes again", mixed.more)

    def test_a_full_disk(self) -> None:
        self.check(
            summary([(A, B, C), (C, A, B)], full=[B]),
            "warn",
            "Everything can be read and written, but node-2 cannot write: its disk is full.",
            f"Each write still has 2 replicas. If one more node fails, {LOST}.",
        )
        self.check(
            summary([(A, B, C), (C, A, B)], full=[A]),
            "bad",
            "1 of 2 partitions cannot be written: node-1 cannot write: its disk is full.",
            "The others can be read and written. Make room there.",
        )

    def test_copies_that_catch_up(self) -> None:
        self.check(
            summary(lag_entries={B: 900}),
            "warn",
            "Everything can be read and written. Replicas are catching up.",
            "3 of 4 partitions do not have 3 replicas yet.",
        )

    def test_slow_requests(self) -> None:
        """They are problems, also beside other problems."""
        self.check(
            summary(slowest_seconds=0.7),
            "warn",
            "Everything can be read and written, but requests are slow.",
            "p99 latency is 0.7 s or more.",
        )
        self.check(
            summary(down=[A], slowest_seconds=3.2),
            "warn",
            "Everything can be read and written, but node-1 is down.",
            f"Each write still has 2 replicas. If one more node fails, {LOST}. Requests are slow: "
            "p99 latency is 3 s or more.",
        )

    def test_there_is_no_cluster_yet(self) -> None:
        self.check(
            not_founded({A: [":8003"], B: [":8003"]}),
            "info",
            "There is no cluster yet.",
            "node-1 and node-2 wait for :8003.",
        )
        self.assertEqual(not_founded({}).text, "No node answers.")

    def test_each_state_is_a_sentence(self) -> None:
        """All pairs of problems can be said."""
        states = ("starting", "down", "frozen", "cut off", "silent", "full", "failed")
        verdicts = [verdict(0, (A, B, C), ())]
        for one, other in combinations(states, 2):
            text = summarize(verdicts, {A: UP, B: one, C: other}, 3).text
            self.assertRegex(text, r"^Everything .*, but node-2 .* and node-3 .*\.$")
