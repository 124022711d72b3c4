"""``kvcli status`` and ``kvcli where`` for replicated partitions."""

from __future__ import annotations

import json
from contextlib import ExitStack
from typing import Any

from twisted.python.failure import Failure

from kvtwist import __version__
from kvtwist.cli.cluster import ring as cluster_commands
from kvtwist.cli.cluster.status import status
from kvtwist.cli.show import Printer
from kvtwist.client.connections.route_tunnel import RouteTunnel
from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import META, group_of
from kvtwist.core.rights import Kind
from kvtwist.errors import DiskFull, KvtwistError, Unavailable
from kvtwist.wire import commands
from tests.cli.cluster.test_status import StatusTestCase
from tests.cli.test_commands import PEERS
from tests.cluster import PORT, MemoryCluster, ip_of
from tests.durable import DurableCluster, replicas_of

PARTITIONS = 8


class ReplicatedTestCase(StatusTestCase):
    """A cluster whose nodes have disks."""

    cluster: DurableCluster

    def setUp(self) -> None:
        super().setUp()
        self.cluster.run(8.0)  # each partition is led by its owner

    def make_cluster(self) -> MemoryCluster:
        return DurableCluster(self.size, PARTITIONS)

    def put(self, *keys: str) -> None:
        for key in keys:
            self.result_of(self.client.put(key, "v"))

    def problems(self, code: int = 0) -> list[str]:
        """Return the lines after the table of members."""
        lines = self.status(PEERS, code)[2:]
        return lines[lines.index("") + 1 :] if "" in lines else []

    def owned(self, number: int) -> list[int]:
        """Return the partitions that node-*number* owns."""
        rows = next(iter(self.cluster.nodes.values())).cluster.founded().placement.replicas
        return [at for at, row in enumerate(rows) if row[0] == f"node-{number}"]

    def where(self, key: str) -> dict[str, Any]:
        """Return the JSON object about a key."""
        return self.said(cluster_commands.where, key.encode(), PEERS)


class StatusTests(ReplicatedTestCase):
    """``kvcli status``."""

    def test_a_narrow_terminal(self) -> None:
        """Each member has one row, and its problems follow the table."""
        self.cluster.crash(3)
        self.cluster.run(30.0)
        for columns, last in ((80, "UP"), (60, "DISK")):
            self.patch(Printer, "columns_max", columns)
            lines = self.status(PEERS)[2:7]
            firsts = [line.split()[0] for line in lines]
            self.assertEqual(firsts, ["MEMBER", "node-1", "node-2", "node-3", "node-1:"])
            self.assertEqual(lines[0].split()[-1], last)
            self.assertLessEqual(max(map(len, lines)), columns)

    def test_all_well(self) -> None:
        """The whole output for a healthy cluster."""
        self.put("a", "b", "c")
        self.cluster.run(1.0)
        identity = self.cluster.nodes[1].cluster.founded().cluster_id[:8]
        seconds = int(self.cluster.network.clock.now)
        owns = [len(self.owned(number)) for number in (1, 2, 3)]
        self.assertEqual(
            self.status(PEERS),
            [
                f"cluster {identity}, epoch 2: 3 members, 8 partitions, 3 keys",
                "",
                "MEMBER  ADDRESS        LIVENESS        OWNS  LEADS  REPLICAS  LAG  KEYS  DISK"
                "    UP  ANSWERS",
                *(
                    f"node-{at}  10.0.0.{at}:8001  alive for {seconds} s     {many}      {many}"
                    f"         8    0     3  ok    {seconds} s  yes"
                    for at, many in enumerate(owns, start=1)
                ),
                f"cluster version 6, kvtwist {__version__} on node-1, node-2 and node-3",
            ],
        )
        usable = "All partitions can be read and written."
        self.assertEqual(self.headline, ["Everything works.", f"{usable} Each has 3 replicas."])

    def test_a_partition_each(self) -> None:
        """``--partitions`` lists every partition with its state."""
        self.put("a")
        *_, head, meta = self.status(PEERS, with_partitions=True)[:-PARTITIONS]
        self.assertEqual(
            head.split(),
            ["PARTITION", "OWNER", "LEADER", "TERM", "COMMIT", "LAG", "REPLICAS", "KEYS", "STATE"],
        )
        self.assertEqual(meta.split()[0], "meta")
        rows = [line.split() for line in self.status(PEERS, with_partitions=True)[-PARTITIONS:]]
        placement = self.cluster.nodes[1].cluster.founded().placement
        for at, (number, owner, leader, *row) in enumerate(rows):
            self.assertEqual((int(number), owner, leader), (at, *2 * (placement.owner(at),)))
            self.assertEqual(row[2:6] + row[7:], ["0", "3", "of", "3", "ok"])

    def test_pages(self) -> None:
        """The status is complete, even if the nodes describe their replicas in several answers."""
        whole = self.said(status, PEERS, True)
        for page in (1, 2, 3, 9):
            self.patch(commands, "DESCRIPTIONS_MAX", page)
            said = self.said(status, PEERS, True)
            self.assertEqual(said["partition_list"], whole["partition_list"])
            self.assertEqual(said["meta"], whole["meta"])
        self.assertEqual((whole["complete"], whole["meta"]["available"]), (8, True))

    def test_one_down(self) -> None:
        """With one node down, all partitions are available, but short of a replica."""
        self.put("a")
        mine = self.owned(3)
        self.cluster.crash(3)
        self.cluster.run(5.0)
        short, *elsewhere = self.problems()
        (row,) = (line for line in self.status(PEERS) if line.startswith("node-3 "))
        self.assertRegex(row, r" suspect for \d s \(node-1, node-2\) ")
        self.assertEqual(
            self.headline,
            [
                "Everything can be read and written, but node-3 does not answer.",
                "Each write still has 2 replicas. If one more node fails, some keys cannot be read "
                "or written.",
            ],
        )
        away = "partitions 0 to 7: node-3 cannot be reached (connection refused)"
        self.assertEqual(short, f"short of a replica: {away}")
        for line in elsewhere:
            self.assertRegex(line, "^not led by its owner: .*: node-[12] instead of node-3$")
        said = self.said(status, PEERS, False)
        self.assertEqual((said["available"], said["complete"]), (8, 0))
        self.assertEqual(said["led_by_owner"], 8 - len(mine))
        self.assertEqual([each["partitions"] for each in said["short"]], [[*range(8)]])
        away = said["nodes"][2]
        self.assertEqual((away["error"], away["liveness"]), ("connection refused", "suspect"))

    def test_other_peers_than_those_of_the_cluster(self) -> None:
        """The status names addresses in ``--peers`` where no member is."""
        self.cluster.crash(1)
        listed = (*self.cluster.addresses, Address(ip_of(9), PORT))
        self.cluster.start_node(1, founders=listed)
        self.cluster.run(8.0)
        lines = self.status(PEERS)
        self.assertIn(
            "no member is at 10.0.0.9:8001: correct --peers at the next start of node-1",
            lines,
        )
        self.assertEqual(len([line for line in lines if "--peers" in line]), 1)
        nodes = self.said(status, PEERS, False)["nodes"]
        self.assertEqual([len(node["unknown_peers"]) for node in nodes], [1, 0, 0])

    def test_two_down(self) -> None:
        """With two nodes down, partitions are unavailable, and the status names these nodes."""
        self.put("a")
        self.cluster.crash(2)
        self.cluster.crash(3)
        for _ in range(20):  # the command works at any time, also before the nodes notice
            self.cluster.run(0.05)
            self.run_command(status, PEERS, False)
        self.cluster.run(3.0)
        problems = self.problems(3)
        why = "(node-2: connection refused, node-3: connection refused); a majority of 2 is needed"
        nothing = "Nothing can be read or written: node-2 and node-3 do not answer."
        self.assertEqual(self.headline[0], nothing)
        for line in problems:
            self.assertTrue(line.startswith("UNAVAILABLE: "), line)
            self.assertTrue(line.endswith(why), line)
        said = self.said(status, PEERS, False, code=3)
        self.assertEqual(
            sorted(at for each in said["unavailable"] for at in each["partitions"]), [*range(8)]
        )

    def test_cut_in_two(self) -> None:
        """A node that answers here, but that no other node reaches, does not count for a
        majority."""
        self.put("a")
        with ExitStack() as cuts:
            for other in (1, 2):
                cuts.enter_context(self.cluster.network.cut(ip_of(3), ip_of(other)))
            self.cluster.run(6.0)
            short = [line for line in self.problems() if line.startswith("short")]
            self.assertEqual(
                self.headline[0],
                "Everything can be read and written, but node-3 has no contact with node-1 and "
                "node-2.",
            )
            self.assertEqual(
                short, ["short of a replica: partitions 0 to 7: node-3 does not answer its leader"]
            )

    def test_a_node_that_does_not_tell(self) -> None:
        """A node that cannot describe its replicas does not break the command."""
        known: Any = self.cluster.nodes[3].server._responders[Kind.NODE]
        known.pop(b"DescribeReplicas")
        lines = self.status(PEERS, self.run_command(status, PEERS, False)[0])
        said = " ".join(self.row(lines, "node-3"))
        self.assertIn("yes; no answer about its replicas: ", said)
        owned = len(self.owned(3))
        self.assertIn(f"{owned} of 8 partitions cannot be read or written now", self.headline[0])
        self.assertIn("its leader node-3 cannot be reached (", "\n".join(lines))

    def test_a_node_that_only_the_others_reach(self) -> None:
        """If a node has no connection for kvcli, but the other nodes reach it, the partitions that
        it leads are available. If it is killed, they are not, until another node leads them."""
        self.put("a")
        self.patch(RouteTunnel, "need", lambda *_: None)  # as if the nodes did not relay
        with self.cluster.network.cut("10.0.1.2", ip_of(3)):
            self.cluster.run(2.0)
            (short,) = self.problems()
            self.assertEqual(
                self.headline[0],
                "Everything can be read and written, but node-3 cannot be reached from here.",
            )
            self.assertIn("short of a replica: partitions 0 to 7: node-3 cannot be reach", short)
        self.cluster.crash(3)
        self.cluster.run(0.1)
        self.assertIn("its leader node-3 cannot be reached", "\n".join(self.problems(3)))

    def test_full_disk(self) -> None:
        """S2: a full disk is shown as the reason."""
        self.put("a")
        self.cluster.disks[3].problem = DiskFull("the disk is full: 0 bytes are left")
        for at in range(20):  # writes on the full disk are unknown; then other nodes lead
            self.client.put(f"{at}", "v").addErrback(lambda failure: failure.trap(KvtwistError))
        self.cluster.run(5.0)
        lines = self.status(PEERS)
        self.assertIn("the disk is full", " ".join(self.row(lines, "node-3")))
        self.assertEqual(
            self.headline[0],
            "Everything can be read and written, but node-3 cannot write: its disk is full.",
        )
        short = "node-3 cannot write: the disk is full: 0 bytes are left"
        self.assertIn(short, "\n".join(lines))
        self.cluster.disks[3].problem = None
        self.cluster.run(15.0)
        self.assertEqual(self.problems(), [])
        self.assertEqual(self.headline[0], "Everything works.")

    def stop_replicas(self, group: int, *numbers: int) -> None:
        """Stop the replicas of these nodes by a bug."""
        for number in numbers:
            replicas = replicas_of(self.cluster.nodes[number])
            replicas._stop_replica(replicas.replica(group), Failure(ValueError("a count below 0")))
        self.flushLoggedErrors(ValueError)

    def test_a_replica_has_stopped(self) -> None:
        """The status names a stopped replica and the reason, for a partition and for the meta
        group. The node gets new replicas by itself, and each state until then has its sentence."""
        self.put("a")
        at = self.owned(1)[0]
        key = next(key for key in map(str, range(99)) if self.where(key)["partition"] == at)
        self.stop_replicas(group_of(at), 3)
        stopped = "the replica has stopped: ValueError('a count below 0')"
        waits = "node-3 waits for a new replica"
        before = f"short of a replica: partition {at}: "
        self.assertEqual(self.problems(), [f"{before}{waits}, because {stopped}"])
        self.assertEqual(
            self.headline,
            [
                "Everything can be read and written. Replicas are catching up.",
                "1 of 8 partitions does not have 3 replicas yet.",
            ],
        )
        _, console = self.run_command(cluster_commands.where, key.encode(), PEERS)
        self.assertIn("quorum           2 of 3 replicas; 2 take part\n", console.out)
        self.assertIn(stopped, console.out)
        told = []
        for _ in range(30):
            self.cluster.run(0.25)
            told += [line for line in self.problems() if line not in told]
        self.assertEqual(
            told,
            [
                f"{before}{waits}, because {stopped}",
                f"{before}a new replica will follow",
                f"{before}{waits}",
            ],
        )
        self.assertEqual(self.headline[0], "Everything works.")
        self.stop_replicas(META, 3)
        name = "the meta group, which no read or write needs"
        self.assertEqual(
            self.problems(), [f"short of a replica: {name}: {waits}, because {stopped}"]
        )

    def test_a_majority_has_stopped(self) -> None:
        """If a majority of its replicas has stopped, a partition is unavailable. The status names
        the nodes to restart."""
        self.put("a")
        at = self.owned(1)[0]
        self.stop_replicas(group_of(at), 2, 3)
        self.cluster.run(5.0)
        unavailable, *_ = self.problems(3)
        self.assertEqual(
            self.headline[0],
            "1 of 8 partitions cannot be read or written: node-2 and node-3 have stopped their "
            "replicas after errors.",
        )
        self.assertTrue(unavailable.startswith(f"UNAVAILABLE: partition {at}: "), unavailable)
        for name in ("node-2", "node-3"):
            self.assertIn(f"{name}: needs a restart, because the replica has stopped", unavailable)

    def test_after_everything(self) -> None:
        """After the repair, the status is clean again."""
        self.put("a")
        for number in (2, 3):
            self.cluster.crash(number)
        self.cluster.run(3.0)
        for number in (2, 3):
            self.cluster.start_node(number)
        self.cluster.run(15.0)
        self.assertEqual(self.problems(), [])
        self.assertEqual(self.headline[0], "Everything works.")


class TruthTests(ReplicatedTestCase):
    """The status is true: available partitions accept writes, and unavailable ones do not."""

    def assert_true(self, code: int) -> list[bool]:
        """Wait until all nodes have noticed the faults. Check that each available partition has a
        working leader, and each unavailable one has none. Return the available partitions."""
        self.cluster.run(6.0)
        said = self.said(status, PEERS, True, code=code)["partition_list"]
        topology = next(iter(self.cluster.nodes.values())).cluster.founded()
        keys = {topology.partition_of(b"%d" % at): b"%d" % at for at in range(200)}
        done: dict[int, set[str]] = {at: set() for at in range(PARTITIONS)}
        client = self.cluster.client(*self.cluster.nodes, timeout_seconds=3.0)
        for member in topology.members:
            for at, key in keys.items():
                put = {"key": key, "value": b"v", "forwarded": True, "timeout_ms": 2000}
                asked = client.ask(member.address, commands.Put, put)
                asked.addCallback(_note, done[at], member.name)
                asked.addErrback(lambda failure: failure.trap(KvtwistError))
        self.cluster.run(6.0)
        for at, each in enumerate(said):
            self.assertEqual(done[at], {each["leader"]} if each["available"] else set(), each)
        return [each["available"] for each in said]

    def test_crashes(self) -> None:
        """Nodes crash one after the other, and come back."""
        self.assertTrue(all(self.assert_true(0)))
        self.cluster.crash(1)
        self.assertTrue(all(self.assert_true(0)))
        self.cluster.crash(2)
        self.assertFalse(any(self.assert_true(3)))
        self.cluster.start_node(1)
        self.assertTrue(all(self.assert_true(0)))

    def test_cuts(self) -> None:
        """The network is cut into a chain of three, then into single nodes. The client reaches all
        of them."""
        network = self.cluster.network
        with network.cut(ip_of(1), ip_of(3)):
            self.assertTrue(all(self.assert_true(0)))
            with network.cut(ip_of(1), ip_of(2)), network.cut(ip_of(2), ip_of(3)):
                self.assertFalse(any(self.assert_true(3)))
        self.assertTrue(all(self.assert_true(0)))

    def test_frozen(self) -> None:
        """One node is frozen, then two."""
        self.cluster.network.host(ip_of(3)).freeze()
        self.assertTrue(all(self.assert_true(0)))
        self.cluster.network.host(ip_of(1)).freeze()
        self.assertFalse(any(self.assert_true(3)))


class WhereTests(ReplicatedTestCase):
    """``kvcli where``."""

    def test_all_well(self) -> None:
        """The whole output for a healthy partition."""
        key = self.cluster.key_of(2)
        self.put(key, key)
        self.cluster.run(1.0)
        _, console = self.run_command(cluster_commands.where, key.encode(), PEERS)
        said = self.where(key)
        _, second, third = said["replicas"]
        commit, term = said["commit"], said["term"]
        self.assertEqual(
            console.out.splitlines()[3:],
            [
                "owner            node-2 at 10.0.0.2:8001",
                f"replicas         node-2, {second}, {third}",
                f"preference list  {', '.join(said['preference_list'])}",
                f"leader           node-2, in term {term}",
                f"commit index     {commit}",
                "quorum           2 of 3 replicas; 3 take part",
                "available        yes",
                "",
                "MEMBER  REPLICA  ROLE      TERM  MATCH  LAG  APPLIED  STATE",
                f"node-2        1  leader       {term}      -    0        {commit}  ok",
                f"{second}        2  follower     {term}      {commit}    0        {commit}  ok",
                f"{third}        3  follower     {term}      {commit}    0        {commit}  ok",
            ],
        )  # fmt: skip
        self.assertEqual((said["key_count"], said["present"], said["needed"]), (1, 3, 2))

    def test_lag(self) -> None:
        """LAG shows how many entries a replica lacks."""
        key = self.cluster.key_of(2)
        self.put(key)
        before = self.where(key)["commit"]
        self.cluster.crash(1)
        self.cluster.run(2.0)
        self.put(*[key] * 12)
        said = self.where(key)
        (lost,) = [each for each in said["replica_states"] if each["member"] == "node-1"]
        self.assertEqual((lost["lag"], lost["match"], lost["applied"]), (12, before, None))
        self.assertEqual(lost["absent"], "connection refused")
        self.assertEqual((said["available"], said["present"]), (True, 2))

    def test_lag_that_nobody_knows(self) -> None:
        """After an election, the old leader's LAG is unknown, and not the whole log."""
        key = self.cluster.key_of(2)
        self.put(key)
        self.cluster.crash(2)
        self.cluster.run(3.0)
        self.put(key)
        said = self.where(key)
        (lost,) = [each for each in said["replica_states"] if each["member"] == "node-2"]
        self.assertEqual((lost["lag"], lost["match"]), (None, None))
        _, console = self.run_command(cluster_commands.where, key.encode(), PEERS)
        self.assertRegex(console.out, r"\nnode-2 +1  - +-  +-  +-  +-  connection refused\n")

    def test_no_majority(self) -> None:
        """Without a majority, the output has the reason."""
        key = self.cluster.key_of(2)
        self.put(key)
        self.cluster.crash(1)
        self.cluster.crash(3)
        self.cluster.run(5.0)
        said = self.where(key)
        self.assertFalse(said["available"])
        self.assertIn("2 of 3 replicas", said["why"])
        self.assertIn("a majority of 2 is needed", said["why"])
        with self.assertRaises(KvtwistError):
            self.result_of(self.client.get(key))

    def test_leader_frozen(self) -> None:
        """A frozen leader is not shown as the leader, and delays the command only once."""
        key = self.cluster.key_of(2)
        self.put(key)
        self.cluster.network.host(ip_of(2)).freeze()
        self.cluster.run(5.0)
        before = self.cluster.network.clock.now
        said = self.where(key)
        self.assertLess(self.cluster.network.clock.now - before, 1.5)
        self.assertTrue(said["available"])
        self.assertIn(said["leader"], ("node-1", "node-3"))
        self.assertGreater(said["term"], 1)

    def test_all_down(self) -> None:
        """If all nodes are down, there is one line of error."""
        for number in (1, 2, 3):
            self.cluster.crash(number)
        with self.assertRaises(Unavailable):
            self.where("k")


class MoveTests(ReplicatedTestCase):
    """A replica moves to a fourth node."""

    size = 4

    def test_the_leader_moves(self) -> None:
        """The partition works all the time, also while a node leads it that must give it up."""
        at = self.owned(1)[0]
        rows = self.cluster.nodes[1].cluster.founded().placement.replicas
        (to,) = {f"node-{number}" for number in range(1, 5)} - {*rows[at]}
        key = next(key for key in map(str, range(99)) if self.where(key)["partition"] == at)
        # Otherwise the planner moves the replica back.
        self.result_of(self.client.change_map("pause"))
        self.result_of(self.client.change_map("move", str(at), "node-1", to))
        self.cluster.run(1.0)
        self.assertEqual(
            self.problems(),
            [
                f"moving: partition {at}: from node-1 to {to}",
                f"not led by its owner: partition {at}: node-1 instead of {to}",
            ],
        )
        self.assertEqual(self.headline[0], "Everything works.")
        said = self.where(key)
        self.assertEqual((said["available"], said["leader"]), (True, "node-1"))
        _, console = self.run_command(cluster_commands.where, key.encode(), PEERS)
        self.assertRegex(console.out, r"\nnode-1 +1  leader .* will be removed\n")
        self.cluster.run(8.0)
        self.assertEqual(self.problems(), [])
        self.assertEqual(self.where(key)["replica_states"][0]["member"], to)


class LoneTests(ReplicatedTestCase):
    """A cluster of one node with a disk."""

    size = 1

    def test_one_replica_is_not_complete(self) -> None:
        """The partitions of a single node are not called complete, because a lost disk would lose
        them."""
        self.assertEqual(self.problems(), [])
        self.assertIn("There is one replica of the data", self.headline[1])
        said = self.said(status, PEERS, False)
        self.assertEqual((said["available"], said["complete"]), (8, 0))

    def test_status(self) -> None:
        """The status of a single node is in correct English."""
        self.put("a")
        code, console = self.run_command(status, "10.0.0.1:8001", False)
        self.assertEqual(code, 0)
        self.assertIn(": 1 member, 8 partitions, 1 key\n", console.out)
        _, console = self.run_command(cluster_commands.where, b"a", "10.0.0.1:8001")
        self.assertIn("quorum           1 of 1 replica; 1 takes part\n", console.out)

    def test_json(self) -> None:
        """The JSON object has every detail of each partition."""
        _, console = self.run_command(status, "10.0.0.1:8001", True, as_json=True)
        said = json.loads(console.out)
        self.assertEqual([each["partition"] for each in said["partition_list"]], [*range(8)])
        self.assertEqual(said["nodes"][0]["condition"], "open")
        self.assertEqual((said["nodes"][0]["leads"], said["nodes"][0]["held"]), (8, 8))


def _note(_: object, done: set[str], name: str) -> None:
    done.add(name)
