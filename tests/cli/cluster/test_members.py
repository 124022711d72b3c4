"""``kvcli member``, ``rebalance``, ``cluster`` and ``ring --with``, and what the status says."""

from __future__ import annotations

import json
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock, LoopingCall

from kvtwist.cli.cluster import members, rebalance
from kvtwist.cli.cluster.status import status
from kvtwist.cli.cluster.waiting import Wait
from kvtwist.core.address import Address
from kvtwist.core.ring import partition_of
from kvtwist.errors import DiskFull, HasLeft, Refused, Unavailable
from kvtwist.node.replication.log import compaction
from kvtwist.node.snapshots import sender
from tests.cli.cluster.test_replicated_status import ReplicatedTestCase
from tests.cli.test_commands import PEERS, CommandTestCase
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.durable import SteadyDisk, shorten_logs
from tests.inside import partitions_of
from tests.node.controller.test_cluster_version import RISE_SECONDS

SETTLING_SECONDS = 60.0


class MembersTestCase(ReplicatedTestCase):
    """A cluster whose members change."""

    def join(self, number: int, **changes: Any) -> None:
        self.cluster.disks[number] = SteadyDisk()
        known = (Address(ip_of(1), PORT),)
        self.cluster.start_node(number, founders=(), join=known, **changes)
        self.cluster.run(1.0)

    def wait(self, timeout_seconds: float | None = None) -> Wait:
        return Wait(self.cluster.network.host(CLIENT_IP), timeout_seconds)

    def lines_of(self, *command: Any, code: int = 0) -> list[str]:
        seen, console = self.run_command(*command)
        errors = [each for each in console.err.splitlines() if "kvcli: not yet: " not in each]
        self.assertEqual((seen, errors), (code, []), console.out)
        return console.out.splitlines()

    def rows(self) -> dict[str, dict[str, Any]]:
        """The objects that ``kvcli member list --json`` prints, by name."""
        _, console = self.run_command(members.member_list, PEERS, as_json=True)
        return {row["name"]: row for row in map(json.loads, console.out.splitlines())}


class ListTests(MembersTestCase):
    def test_all_well(self) -> None:
        self.assertEqual(
            self.lines_of(members.member_list, PEERS),
            [
                "MEMBER  ADDRESS            ZONE  STATE   LIVENESS        NOT HEARD BY  REPLICAS"
                "  TO COME  TO GO",
                *(f"node-{at}  10.0.0.{at}:8001  10.0.0.{at}  active  alive for 10 s             -"
                  "         8        -      -" for at in (1, 2, 3)),
            ],
        )  # fmt: skip

    def test_a_new_member(self) -> None:
        """The list shows what it still gets. In the end it has that."""
        self.cluster.run(RISE_SECONDS)  # the join would wait for that change of the map
        self.join(4)
        row = self.rows()["node-4"]
        self.assertEqual((row["state"], row["replicas"]), ("joining", 0))
        self.assertGreater(row["to_come"], 0)
        self.assertIn("node-4 is joining: it gets", "\n".join(self.status(PEERS)))
        self.cluster.run(SETTLING_SECONDS)
        after = self.rows()["node-4"]
        self.assertEqual((after["state"], after["replicas"]), ("active", row["to_come"]))
        self.assertEqual([each["to_come"] for each in self.rows().values()], [0] * 4)

    def test_a_member_with_an_old_map(self) -> None:
        """A member with a full disk does not learn of a new node-3. Its word that node-3 is dead
        does not count."""
        self.join(4)
        self.cluster.disks[4].problem = DiskFull("the disk is full")
        self.cluster.crash(3)
        self.cluster.run(10.0)
        self.join(3, replace=True)
        self.cluster.run(5.0)
        self.assertEqual(self.rows()["node-3"]["liveness"], "alive")

    def test_silent(self) -> None:
        """The list says who hears nothing from a member."""
        with self.cluster.network.cut(ip_of(3), ip_of(1)):
            self.cluster.run(2.0)
            self.assertEqual(self.rows()["node-3"]["silent_for"], ["node-1"])
        self.cluster.crash(3)
        self.cluster.run(2.0)
        row = self.rows()["node-3"]
        self.assertEqual(row["silent_for"], ["kvcli", "node-1", "node-2"])
        self.assertEqual(row["liveness"], "suspect")
        self.cluster.run(10.0)
        row = self.rows()["node-3"]
        self.assertEqual((row["liveness"], {*row["according_to"]}), ("dead", {"node-1", "node-2"}))
        self.assertIn("dead for 7 s (node-", "\n".join(self.lines_of(members.member_list, PEERS)))


class ChangeTests(MembersTestCase):
    size = 4

    def test_a_paused_decommission(self) -> None:
        """The wait names the pause. ``remove`` does not claim that it has changed anything."""
        self.cluster.network.result_of(self.cluster.client().change_map("pause"))
        with self.assertRaisesRegex(Unavailable, "use kvcli rebalance resume"):
            self.run_command(members.decommission, PEERS, ["node-4"], self.wait(2.0))
        (line,) = self.lines_of(members.remove, PEERS, "node-4")
        self.assertIn("node-4 is leaving already", line)

    def test_decommission(self) -> None:
        """With ``--wait``, the command returns when the member has left."""
        asked = (members.decommission, PEERS, ["node-4"])
        self.assertEqual(
            self.lines_of(*asked, self.wait()),
            [
                "node-4 is leaving: kvcli member list shows what is left to do",
                "node-4 has left",
            ],
        )
        self.assertEqual([*self.rows()], ["node-1", "node-2", "node-3"])
        self.cluster.run(2.0)
        self.assertIsInstance(self.cluster.fatal_errors["node-4"], HasLeft)
        code, console = self.run_command(*asked, None)
        self.assertEqual((code, console.out), (1, ""))
        said = "kvcli: node-4 is not a member: the cluster has node-1, node-2 and node-3\n"
        self.assertEqual(console.err, said)

    def test_recommission(self) -> None:
        """A member that was leaving stays."""
        names = ["node-4"]
        (said,) = self.lines_of(members.decommission, PEERS, names, None)
        self.assertIn("node-4 is leaving", said)
        self.cluster.run(1.0)
        self.assertEqual(self.rows()["node-4"]["state"], "leaving")
        self.assertIn("kvcli member recommission node-4", "\n".join(self.status(PEERS)))
        (said,) = self.lines_of(members.recommission, PEERS, names)
        self.assertEqual(said, "node-4 stays in the cluster")
        self.cluster.run(SETTLING_SECONDS)
        self.assertEqual(self.rows()["node-4"]["state"], "active")

    def test_time_is_up(self) -> None:
        """``--timeout`` ends the wait. The error says what is missing."""
        with self.assertRaises(Unavailable) as caught:
            self.lines_of(members.decommission, PEERS, ["node-4"], self.wait(2.0))
        self.assertRegex(str(caught.exception), r"within 2 s: node-4 has \d replicas")

    def test_too_few_remain(self) -> None:
        """A refusal names the command that helps."""
        with self.assertRaises(Refused) as caught:
            self.lines_of(members.decommission, PEERS, ["node-3", "node-4"], None)
        self.assertIn("kvcli cluster set replicas", str(caught.exception))

    def test_remove(self) -> None:
        """A member that is gone is removed at once. One that is alive is not."""
        with self.assertRaises(Refused) as caught:
            self.lines_of(members.remove, PEERS, "node-4")
        self.assertIn("kvcli member decommission node-4", str(caught.exception))
        self.cluster.crash(4)
        self.cluster.run(2.0)
        self.lines_of(members.remove, PEERS, "node-4")
        self.cluster.run(SETTLING_SECONDS)
        self.assertEqual([*self.rows()], ["node-1", "node-2", "node-3"])
        self.status(PEERS)
        self.assertEqual(self.headline[0], "Everything works.")

    def test_settings(self) -> None:
        """Settings change at once, and the status counts with the new number of replicas."""
        self.assertEqual(
            self.lines_of(members.change_setting, PEERS, "replicas", 1),
            ["replicas is 1 now"],
        )
        self.cluster.run(SETTLING_SECONDS)
        self.status(PEERS)
        self.assertIn("Each has 1 replica. If a node fails", self.headline[1])
        self.assertEqual(self.said(members.show_settings, PEERS)["replicas"], 1)

    def test_the_first_node_is_down(self) -> None:
        """Any node takes a request."""
        self.cluster.crash(1)
        self.cluster.run(3.0)
        self.lines_of(members.change_setting, PEERS, "rate", 2_000_000)


class ReplaceTests(MembersTestCase):
    def test_a_lost_disk(self) -> None:
        """While a node gets the data of a lost disk, the status says so. ``--wait`` ends then."""
        self.cluster.crash(2)
        self.cluster.run(2.0)
        self.join(2, replace=True)
        lost = "partitions 0 to 7: the disk of a replica is lost, and a new one will follow"
        self.assertIn(f"short of a replica: {lost}", self.status(PEERS))
        catching_up = "Everything can be read and written. Replicas are catching up."
        self.assertEqual(self.headline[0], catching_up)
        self.assertIn("Each has 3 replicas.", self.lines_of(status, PEERS, False, self.wait())[1])
        self.cluster.run(3.0)
        self.assertEqual(self.rows()["node-2"]["replicas"], 8)


class RebalanceTests(MembersTestCase):
    size = 4

    def test_status(self) -> None:
        """It shows what moves and what is left."""
        nothing = ["Every replica is where it should be."]
        self.assertEqual(self.lines_of(rebalance.rebalance_status, PEERS), nothing)
        self.run_command(members.decommission, PEERS, ["node-4"], None)
        self.cluster.run(2.0)
        said = self.said(rebalance.rebalance_status, PEERS)
        self.assertEqual({name for each in said["moving"] for name in each["from"]}, {"node-4"})
        self.assertGreaterEqual(said["copies_left"], len(said["moving"]))
        self.assertGreater(said["seconds_left"], 0)
        first, blank, head, *rows = self.lines_of(rebalance.rebalance_status, PEERS)
        self.assertRegex(first, r"^\d replicas are left to make, with 1 KB: some \d+ s\.$")
        self.assertEqual((blank, head.split()), ("", ["PARTITION", "FROM", "TO", "SIZE"]))
        self.assertEqual(len(rows), len(said["moving"]))
        self.cluster.run(SETTLING_SECONDS)
        self.assertEqual(self.lines_of(rebalance.rebalance_status, PEERS), nothing)

    def test_pause(self) -> None:
        """Nothing moves until ``resume``, and the status says so."""
        self.run_command(rebalance.pause, PEERS)
        self.run_command(members.decommission, PEERS, ["node-4"], None)
        self.cluster.run(SETTLING_SECONDS)
        said = self.said(rebalance.rebalance_status, PEERS)
        self.assertEqual((said["paused"], said["moving"]), (True, []))
        for lines in (self.status(PEERS), self.lines_of(rebalance.rebalance_status, PEERS)):
            self.assertIn("kvcli rebalance resume", "\n".join(lines))
        self.run_command(rebalance.resume, PEERS)
        self.cluster.run(SETTLING_SECONDS)
        self.assertNotIn("node-4", self.rows())

    def test_what_would_move(self) -> None:
        """``kvcli ring --without`` tells what then happens, and changes nothing."""
        told = self.said(rebalance.ring_after, PEERS, [], ["node-4"])
        epoch = self.said(status, PEERS, False)["epoch"]
        held = {each["name"]: each["will_hold"] for each in told["members"]}
        self.assertEqual(held, {"node-1": 8, "node-2": 8, "node-3": 8, "node-4": 0})
        self.assertEqual(told["copies"], self.rows()["node-4"]["replicas"])
        self.run_command(members.decommission, PEERS, ["node-4"], None)
        self.cluster.run(1.0)
        self.assertEqual(self.said(status, PEERS, False)["epoch"] > epoch, True)
        self.assertEqual(sum(each["to_come"] for each in self.rows().values()), told["copies"])

    def test_a_name_that_no_member_has(self) -> None:
        """`ring --without` does not answer that nothing would move."""
        with self.assertRaises(Refused) as caught:
            self.lines_of(rebalance.ring_after, PEERS, [], ["node-9"])
        self.assertIn("node-9 is not a member", str(caught.exception))

    def test_what_would_move_to_new_members(self) -> None:
        """``kvcli ring --with`` prints a sentence and a table."""
        first, _, head, *rows = self.lines_of(rebalance.ring_after, PEERS, ["node-5"], [])
        self.assertRegex(first, r"^\d of 24 replicas would be copied, with \d KB: some \d+ s\.$")
        self.assertEqual(head, "MEMBER  OWNS  WILL OWN  HOLDS  WILL HOLD  GETS")
        self.assertEqual(rows[4].split()[:2], ["node-5", "0"])
        with self.assertRaises(Refused):
            self.lines_of(rebalance.ring_after, PEERS, [], ["node-1", "node-2"])


class WaitTests(MembersTestCase):
    def test_the_clock_changes_before_it_begins(self) -> None:
        """T1: ``kvcli`` makes the reactor's clock monotonic when it runs. So the time counts from
        the first pause."""
        clock = Clock()
        clock.advance(1e9)
        wait = Wait(clock, 3.0)
        clock.rightNow = 5.0
        for _ in range(6):
            pausing = Deferred.fromCoroutine(wait.pause("a replica"))
            clock.advance(0.5)
            self.successResultOf(pausing)
        self.failureResultOf(Deferred.fromCoroutine(wait.pause("a replica")), Unavailable)

    def test_rolling_restart(self) -> None:
        """``kvcli status --wait`` returns when a node that was away has all data again."""
        self.cluster.crash(3)
        self.put(*map(str, range(50)))
        with self.assertRaises(Unavailable) as caught:
            self.lines_of(status, PEERS, False, self.wait(5.0))
        self.assertIn("short of a replica: partitions 0 to 7: node-3", str(caught.exception))
        started_at = self.cluster.network.clock.now
        self.cluster.network.host(CLIENT_IP).callLater(10.0, self.cluster.start_node, 3)
        self.assertEqual(self.lines_of(status, PEERS, False, self.wait())[0], "Everything works.")
        self.assertGreater(self.cluster.network.clock.now, started_at + 10.0)


class NotesTests(MembersTestCase):
    """What ``kvcli status`` says about members."""

    def test_a_lost_member_without_a_substitute(self) -> None:
        """Three members with three replicas cannot repair a lost one."""
        self.cluster.crash(3)
        self.cluster.run(2.0)
        note = "no other member can take the replicas of node-3, because all members have replicas"
        self.assertIn(note, "\n".join(self.status(PEERS)))

    def test_lost(self) -> None:
        """If there is a fourth member, others get the replicas."""
        self.join(4)
        self.run_command(members.change_setting, PEERS, "replace-after", 20)
        self.cluster.run(SETTLING_SECONDS)
        self.cluster.crash(3)
        self.cluster.run(20 + SETTLING_SECONDS)
        notes = self.said(status, PEERS, False)["notes"]
        self.assertEqual(len(notes), 1)
        self.assertIn("kvcli member remove node-3", notes[0])
        self.status(PEERS)
        self.assertIn("Each write still has 3 replicas.", self.headline[1])


class JoinerTests(MembersTestCase):
    def test_status_waits_until_it_is_ready(self) -> None:
        """It has no replica yet, so none is missing."""
        network = self.cluster.network
        self.cluster.run(RISE_SECONDS)
        self.join(4)
        with network.cut(ip_of(4), ip_of(2)), network.cut(ip_of(4), ip_of(3)):
            network.run(2.0)
            with self.assertRaisesRegex(Unavailable, "node-4 hears 1 of the 3"):
                self.run_command(status, PEERS, False, self.wait(1.0))
        self.lines_of(status, PEERS, False, self.wait(5.0))
        self.assertEqual(self.cluster.nodes[4].trouble(), "")


class FiveMembersTests(MembersTestCase):
    size = 5

    def test_lost(self) -> None:
        """Four active members have three replicas of the meta group, and ``--wait`` asks for no
        more."""
        self.run_command(members.change_setting, PEERS, "replace-after", 20)
        self.cluster.run(SETTLING_SECONDS)
        self.cluster.crash(5)
        self.cluster.run(20 + SETTLING_SECONDS)
        self.assertEqual(self.rows()["node-5"]["state"], "lost")
        said = self.lines_of(status, PEERS, False, self.wait(5.0))
        self.assertNotIn("meta group", "\n".join(said))


class SecondMemberTests(MembersTestCase):
    size = 1

    def test_no_data(self) -> None:
        """A second member gets no data until there is a third, and the status says so."""
        self.join(2)
        self.cluster.run(SETTLING_SECONDS)
        note = "node-2 has no data until there are 3 members: 2 replicas would survive no more"
        self.assertIn(note, "\n".join(self.status(PEERS)))
        self.assertIn("Each has 1 replica, because 3 replicas need 3 nodes.", self.headline[1])


class MemoryTests(CommandTestCase):
    def test_refused(self) -> None:
        """The members of a cluster in memory are fixed. Each command says so."""
        for command in (
            (members.member_list, PEERS),
            (members.decommission, PEERS, ["node-1"], None),
            (rebalance.rebalance_status, PEERS),
            (rebalance.pause, PEERS),
        ):
            with self.assertRaises(Refused) as caught:
                self.run_command(*command)
            self.assertIn("in memory", str(caught.exception))


class GrowthTests(MembersTestCase):
    size = 1

    def test_wait_for_three_copies(self) -> None:
        """After two joins, ``status --wait`` returns only when each partition has three copies."""
        self.join(2)
        self.join(3)
        self.lines_of(status, PEERS, False, self.wait())
        self.assertEqual(self.cluster.nodes[1].cluster.founded().replicas_in_force, 3)


class EndlessCopyTests(MembersTestCase):
    def set_rate(self, bytes_per_second: int) -> None:
        for node in self.cluster.nodes.values():
            partitions: Any = partitions_of(node)
            partitions._host._snapshot_sender.bytes_per_second = bytes_per_second

    def complaints(self) -> list[str]:
        return [line for line in self.status(PEERS) if line.startswith("cannot catch up")]

    def test_named_until_the_rate_is_raised(self) -> None:
        """The status names a partition that changes faster than it is copied. With a higher rate
        the copy ends, and the line is gone."""
        self.cluster.run(RISE_SECONDS)  # a new map would undo `set_rate`
        shorten_logs(self, 4)
        self.patch(compaction, "HELD_LOG_FACTOR", 2)
        self.patch(compaction, "CATCH_UP_LOGS_BYTES_MAX", 100_000)
        client = self.cluster.client()
        key = self.cluster.key_of(1)  # its leader stays the same
        writing = LoopingCall(client.put, key, bytes(10_000))
        writing.clock = self.cluster.network.host(CLIENT_IP)
        self.cluster.crash(3)
        writing.start(0.05)
        self.cluster.run(5.0)
        self.set_rate(5000)
        self.patch(sender, "PIECE_BYTES", 1000)
        self.cluster.start_node(3)
        self.cluster.run(4.0)
        self.assertEqual(self.complaints(), [])
        self.cluster.run(10.0)
        (line,) = self.complaints()
        self.assertIn(f"partition {partition_of(key.encode(), 8)}: ", line)
        self.assertIn("node-3. Raise the rate with kvcli cluster set rate", line)
        self.assertIn("node-3 cannot catch up: raise", " ".join(self.status(PEERS)))
        self.set_rate(1 << 20)
        self.cluster.run(5.0)
        self.assertEqual(self.complaints(), [])


class JustJoinedTests(MembersTestCase):
    """A fourth member has joined, and is not active yet."""

    def setUp(self) -> None:
        super().setUp()
        self.join(4)

    def test_decommission(self) -> None:
        """The command waits for it, also without --wait."""
        (line,) = self.lines_of(members.decommission, PEERS, ["node-3"], None, self.wait())
        self.assertIn("node-3 is leaving", line)
        self.assertEqual(self.rows()["node-4"]["state"], "active")

    def test_remove(self) -> None:
        self.cluster.crash(3)
        (line,) = self.lines_of(members.remove, PEERS, "node-3", self.wait())
        self.assertIn("node-3 is removed", line)

    def test_never_active(self) -> None:
        """The wait ends, and the refusal names the member."""
        self.patch(members, "JOIN_SECONDS_MAX", 3)
        self.cluster.crash(4)
        with self.assertRaises(Refused) as caught:
            self.lines_of(members.decommission, PEERS, ["node-3"], None, self.wait())
        self.assertIn("until node-4 can take replicas", str(caught.exception))

    def test_too_few_even_then(self) -> None:
        began = self.cluster.network.clock.now
        with self.assertRaises(Refused) as caught:
            self.lines_of(members.decommission, PEERS, ["node-2", "node-3"], None, self.wait())
        self.assertIn("add one first", str(caught.exception))
        self.assertLess(self.cluster.network.clock.now - began, 1.0)
