"""Salvage, status and metrics of a cluster whose transactions have not ended."""

from __future__ import annotations

import json
from pathlib import Path

from twisted.internet.defer import Deferred

from kvtwist.cli.cluster.status import status
from kvtwist.cli.files.salvage import _as_object, _lines
from kvtwist.cli.show import Printer
from kvtwist.client import Increment
from kvtwist.core.address import Address
from kvtwist.core.ring import partition_of
from kvtwist.core.status.in_doubt import Doubt, doubts
from kvtwist.node.transactions.attempt import Attempt
from kvtwist.node.transactions.recovery import Recovery
from kvtwist.storage.offline.check import check_view
from tests.cli.files.test_backup_cut import ACCOUNTS, TransferCase
from tests.cli.test_show import Console
from tests.cluster import PORT, ip_of
from tests.durable import DurableCluster
from tests.node.test_salvage import SalvageCase
from tests.web.test_node import HTTP_PORT, get


async def forever(*_):
    await Deferred()


class SalvageTests(SalvageCase):
    KEYS = "key-a", "key-b", "key-c"

    def stop_during(self, owner, step):
        self.assertGreater(len({partition_of(key.encode(), 4) for key in self.KEYS}), 1)
        self.result(self.client.transaction(*map(Increment, self.KEYS)))
        self.cluster.run(0.5)
        self.patch(owner, step, forever)
        self.client.transaction(*map(Increment, self.KEYS)).addErrback(lambda _: None)
        self.cluster.run(0.3)
        self.stop()

    def test_a_commit_is_finished(self):
        self.stop_during(Recovery, "_resolve")
        found = self.salvage(self.disk(1), self.disk(2))
        self.assertEqual((found.in_doubt, found.may_be_torn, self.warnings), ([], False, []))
        self.assertEqual(self.restored(self.KEYS), dict.fromkeys(self.KEYS, b"2"))

    def test_an_undecided_one_is_dropped(self):
        self.stop_during(Attempt, "_decide")
        found = self.salvage(self.disk(1), self.disk(2))
        self.assertEqual((found.in_doubt, self.warnings), ([], []))
        self.assertEqual(self.restored(self.KEYS), dict.fromkeys(self.KEYS, b"1"))

    def test_a_minority_cannot_know(self):
        self.stop_during(Attempt, "_decide")
        found = self.salvage(self.disk(1))
        self.assertIn("transactions may be torn", self.warnings[0])
        self.assertEqual(self.restored(self.KEYS), dict.fromkeys(self.KEYS, b"1"))
        said = _as_object(Path("f"), 0, found)
        self.assertEqual(said["in_doubt"], [{"key": "key-c"}])  # the home has the other two
        self.assertTrue(said["may_be_torn"])
        self.assertIn("committed.\n  key-c", "\n".join(_lines(Path("f"), 0, found, None)))


class BusySalvageTests(TransferCase):
    def test_at_any_moment(self):
        """The disks are sound, and a salvage of all of them has no half of a transfer."""
        self.start_transfers(4)
        self.warnings, with_intents = [], 0
        for _ in range(25):
            self.cluster.run(0.0137)
            with_intents += any(
                each.transactions.intents for each in self.replicas().partitions.values()
            )
            found = SalvageCase.salvage(self, *[SalvageCase.disk(self, at) for at in (1, 2, 3)])
            self.assertEqual((self.total(), found.in_doubt), (100 * len(ACCOUNTS), []))
            self.assertEqual(check_view(self.cluster.disks[1].synced).problems, [])
        self.assertGreater(with_intents, 5)


class StatusTests(TransferCase):
    """Each partition has one replica, so the loss of a node takes only its own."""

    def setUp(self):
        self.cluster = DurableCluster(3, 8, 1)
        for number in (1, 2, 3):
            self.cluster.start_node(number, http=Address(ip_of(number), HTTP_PORT))
        self.cluster.run(4.0)
        self.client = self.cluster.client()
        self.keys = sorted(self.cluster.key_of(number) for number in (1, 2))
        self.result(self.client.transaction(*map(Increment, self.keys)))
        self.cluster.run(0.5)

    def status(self, as_json):
        console = Console(self)
        work = status(self.client, Printer(as_json), f"{ip_of(3)}:{PORT}", False)
        self.result(Deferred.fromCoroutine(work))
        return json.loads(console.out) if as_json else console.out

    def test_the_home_is_down(self):
        stuck = []
        decide = self.patch(Attempt, "_decide", lambda each: forever(stuck.append(each._home)))
        self.client.transaction(*map(Increment, self.keys)).addErrback(lambda _: None)
        self.cluster.run(0.2)
        decide.restore()
        home = stuck[0]
        (other,) = {partition_of(key.encode(), 8) for key in self.keys} - {home}
        down = int(self.cluster.nodes[3].cluster.founded().owner(home).name[-1])
        self.cluster.crash(down)
        self.cluster.run(3.0)

        (said,) = self.status(True)["in_doubt"]
        self.assertGreater(said.pop("seconds"), 2.5)
        wanted = {"waits_for": home, "transactions": 1, "key_count": 1, "partitions": [other]}
        self.assertEqual(said, wanted)
        text = self.status(False)
        self.assertIn(f"locked by transactions that wait for partition {home}.", text)
        line = f"1 transaction waits for partition {home}, for 3 s: 1 key is locked in partition "
        self.assertIn(f"\nin doubt: {line}{other}\n", text)
        metrics = get(self.cluster, 3 - down, "/metrics")[1]
        self.assertIn(f'\nkvtwist_transactions_in_doubt{{waits_for="{home}"}} 1\n', metrics)
        self.assertIn("\nkvtwist_keys_in_doubt 1\n", metrics)

        self.cluster.start_node(down, http=Address(ip_of(down), HTTP_PORT))
        self.cluster.run(8.0)
        said = self.status(True)
        self.assertEqual((said["in_doubt"], said["summary"]["level"]), ([], "good"))
        self.assertIn("\nkvtwist_keys_in_doubt 0\n", get(self.cluster, 3 - down, "/metrics")[1])

    def test_the_home_knows_better(self):
        """Partition 2 waits for its home, which waits for 5. Old nodes report nothing."""
        row = {"home": 1, "index": 9, "key_count": 2, "for_ms": 1500}
        rows = [
            {**row, "partition": 2, "waits_for": [1]},
            {**row, "partition": 1, "waits_for": [5]},
        ]
        answers = [{"in_doubt": rows[:1]}, {"in_doubt": rows}, {"in_doubt": None}, {}]
        self.assertEqual(doubts(answers), [Doubt(5, 1, 4, [1, 2], 1.5)])
