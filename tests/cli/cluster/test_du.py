"""``kvcli du``."""

import tracemalloc

from kvtwist.cli.cluster.du import Levels, du
from kvtwist.client.fanout import scan_pages
from tests.cli.test_commands import CommandTestCase
from tests.gateway.gateways import Gateways

KEYS = {
    "app": "",
    "app/db/host": "x" * 100,
    "app/db:port": "5432",
    "app/name": "shop",
    "app:": "1",
    "apple": "x" * 900,
    b"\x1b[2J\xff:1": "",
}


class DuTests(CommandTestCase):
    def setUp(self):
        super().setUp()
        self.result_of(self.client.put_many(KEYS))

    def levels(self, prefix):
        return [(*each.values(),) for each in self.said(du, prefix, 20)["largest"]]

    def test_levels(self):
        expected = [("apple", 1, 905), ("app/", 3, 138), ("app:", 1, 5), ("app", 1, 3)]
        self.assertEqual(self.levels(b"app"), expected)
        expected = [("app/db/", 1, 111), ("app/db:", 1, 15), ("app/name", 1, 12)]
        self.assertEqual(self.levels(b"app/"), expected)

    def test_text(self):
        out = "BYTES  KEYS  NAME\n  905     1  apple\n  138     3  app/\n"
        out += "    7     1  \\x1b[2J\\xff:\n1,058 bytes in 7 keys, with 2 smaller names\n"
        self.assert_printed(self.run_command(du, b"", 3)[1], out)
        self.assert_printed(self.run_command(du, b"none", 3)[1], "0 bytes in 0 keys\n")

    def test_no_value_is_sent(self):
        answers, pages_of = [], scan_pages.pages_of
        self.patch(scan_pages, "pages_of", lambda a, n: answers.append(a) or pages_of(a, n))
        self.assertEqual(self.said(du, b"", 1)["bytes"], 1058)
        self.assertEqual(max(len(value) for a in answers for value in a["values"] or ()), 3)

    def test_gateway(self):
        expected = self.said(du, b"", 20)
        self.cluster = Gateways(1)
        self.client = self.cluster.client(1)
        self.result_of(self.client.put_many(KEYS))
        self.assertEqual(self.said(du, b"", 20), expected)

    def test_many_names_take_no_memory(self):
        levels = Levels(b"", 2)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for number in range(5000):
            levels.add(b"%04d" % number, 9 * (number == 1234))
        self.assertLess(tracemalloc.get_traced_memory()[1], 50_000)
        self.assertEqual([each.name for each in levels.largest()], [b"1234", b"0000"])
