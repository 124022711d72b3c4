"""Queue commands and the dashboard while some partitions are down."""

from kvtwist.cli.queues.dashboard.server import QueueDashboard
from kvtwist.core.ring import partition_of
from kvtwist.core.words import partitions
from kvtwist.errors import Unavailable
from tests.cli.queues.case import QueueCommandCase


class PartialOutageTests(QueueCommandCase):
    size, partitions, copies = 3, 8, 1

    def setUp(self):
        super().setUp()
        rows = self.result(self.client.topology()).replicas
        self.down = [number for number, (only,) in enumerate(rows) if only.name == "node-3"]
        self.missing = f"the queues in {partitions(self.down)} are missing"

    def name(self, pattern, up=(), down=()):
        """Return a name whose queues with prefixes of these lengths will be up, or down."""
        for name in map(pattern.format, range(9999)):
            tails = {at: name[at:].encode() for at in (*up, *down)}
            if {at for at in tails if partition_of(tails[at], 8) in self.down} == {*down}:
                return name
        raise AssertionError(f"no name fits {pattern}")

    def add(self, name, prefix=""):
        queue = self.client.with_prefix(prefix).queue(name.removeprefix(prefix))
        self.result(queue.put("v", id="a", delay_seconds=999))
        self.cluster.run(0.1)
        return queue

    def test_commands_for_one_queue(self):
        name = self.name("a:{}", up=range(4))
        self.add(name, "a:")
        self.cluster.crash(3)
        began = self.cluster.network.clock.now
        for command, *more in (
            ["put", "v"],
            ["show"],
            ["retry", "a"],
            ["cancel", "--all", "--yes"],
        ):
            self.assertEqual(self.kvcli(command, name, *more)[::2], (0, ""))
        self.assertLess(self.cluster.network.clock.now - began, 3)

    def test_a_prefix_within_a_word_stops_only_cancel_all(self):
        queue = self.add(name := self.name("mail{}", up=[0], down=[2]))
        self.cluster.crash(3)
        code, _, err = self.kvcli("put", name, "v")
        self.assertEqual((code, "--prefix=''" in err), (0, True))
        code, _, err = self.kvcli("cancel", name, "--all", "--yes")
        self.assertEqual((code, "--prefix" in err), (3, True))
        self.assertEqual(len(self.result(queue.list())), 2)

    def test_no_guesses(self):
        plain, prefixed = self.name("a:{}", [0], [2]), self.name("b:{}", [2], [0])
        for name in (plain, prefixed):
            self.add(name)
            self.add(name, name[:2])
        self.cluster.crash(3)
        for name, prefix in ((plain, ""), (prefixed, "b:"), (self.name("new{}", [0], [1]), "")):
            code, out, err = self.kvcli("put", name, "v")
            self.assertEqual((code, out, "--prefix" in err), (3, "", True))
            self.assertEqual(self.kvcli("put", name, "v", f"--prefix={prefix}")[0], 0)
        self.assertEqual(self.kvcli("show", plain, "--prefix=a:")[0], 3)

    def test_listings(self):
        self.add(name := self.name("up{}", up=[0]))
        self.add(self.name("down{}", down=[0]))
        self.cluster.crash(3)
        for more in ([], ["--scan-all"]):
            began = self.cluster.network.clock.now
            row, error = self.objects("list", *more, code=3)
            self.assertEqual((row["queue"], row["delayed"]), (name, 1))
            self.assertEqual((error["error"], error["waiting_for"]), ("Unavailable", ["node-3"]))
            self.assertLess(self.cluster.network.clock.now - began, 6)
        for command in ("list", "workers", "schedules"):
            code, _, err = self.kvcli(command, "down")
            self.assertEqual((code, len(err.splitlines())), (3, 1))
            self.assertIn(self.missing, err)
        self.assertRaises(Unavailable, self.result, self.client.queues())

    def test_dashboard(self):
        def overview():
            self.cluster.run(3)
            answer = self.wait(server.overview(""))
            return len(answer["queues"]), answer.get("missing", "").partition(":")[0]

        self.add(self.name("up{}", up=[0]))
        self.add(self.name("down{}", down=[0]))
        server = QueueDashboard(self.client, b"", 100)
        self.assertEqual(overview(), (2, ""))
        self.cluster.crash(3)
        self.assertEqual(overview(), (1, self.missing))
        self.restart(3)
        self.assertEqual(overview(), (2, ""))
