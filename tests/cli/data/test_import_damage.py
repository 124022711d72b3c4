"""``kvcli import`` of input that is cut off or damaged."""

import errno
import json
from itertools import product
from pathlib import Path

from kvtwist.cli.data.importing import rereading, transfer
from kvtwist.cli.show import Printer
from kvtwist.client import Client
from tests.cli.data import test_import

HEADER = "key,value,ttl_seconds\n"
DAMAGED = (
    (f"{HEADER}a,1,9\nb,2\nc,3\n", "line 3 and 1 more: the row has fewer cells"),
    (f"{HEADER}a,1,9\nb,bo", "line 3: the row has fewer cells"),
    (f"{HEADER}a,1,3600\nb,2,36", "line 3: the last line has no line break"),
    (f"{HEADER}a,1,3600\nb,2,", "line 3: the last line has no line break"),
    ('key\tvalue\r\na\t1\r\nb\t5"', "line 3: the last line has no line break"),
    ("key,value\na,1\nb,2" + "\0" * 8, "line 3: it has NUL bytes"),
    ("key,value\na,1" + "\0" * 512 + "2\nb,2\n", "line 2: it has NUL bytes"),
    ("key;value\na;1\nb;2\nGrand Total:;1.234,50 €\n;\n", "line 4: the last row looks like a"),
    ("key,value\na,1\nSUM,=SUM(B2:B2)\n", "line 3: the last row looks like a total"),
    ("A=1\nB=sec", "line 2: the last line has no line break"),
    ("A=1\nB=", "line 2: the last line has no line break"),
    ("A=1\nB=2\0", "line 2: it has NUL bytes"),
)
WHOLE = (
    f"{HEADER}color,green,\n",
    "key,value,\na,1\n",
    'key,value\na,1\nb,"2"',
    'key,value\na,1\nb,""',
    'key,value\na,1\nb,"x\n""y"""',
    "key,value\ra,1\r",
    "key,value,note\na,1,",
    "key,value\na,1\ntotal,5\nb,2\n",
    "key,value\na,1\ntotal:eu,5\n",
    "key,value\na,1\nsum,enabled\n",
    "key,value\ntotal,5\n",
    "key,value\na,x\0y\n",
    "A=1",
    "A=1\nB='2'",
    "A=1\nB=2 # why",
    "A=1\nTOTAL=2\n# end",
    '{"key":"a","value":"1"}\n{"key":"total","value":1}',
    '{\n"a": 1\n}',
)


class DamageTests(test_import.ClusterCommandTestCase):
    def imports(self, text, *options):
        """The results from a pipe, and from a file."""
        path = Path(self.mktemp())
        path.write_bytes(text.encode())
        yield self.command("import", *options, text=text)
        yield self.command("import", *options, str(path))

    def test_one_warning(self):
        for (text, says), options in product(DAMAGED, ([], ["--dry-run"])):
            for code, _, err in self.imports(text, *options):
                self.assertEqual((code, err.count(f"warning: {says}")), (0, 1), (text, err))

    def test_strict(self):
        for (text, says), options in product((*DAMAGED, (HEADER, "no keys")), ([], ["--dry-run"])):
            for code, _, err in self.imports(text, "--strict", *options):
                self.assertEqual((code, err.count(says)), (2, 1), (text, err))
        self.assertEqual(self.command("scan")[1], "")

    def test_whole_files(self):
        for text, options in product(WHOLE, ([], ["--strict"])):
            for code, _, err in self.imports(text, *options):
                self.assertEqual((code, err), (0, ""), text)

    def test_a_total_that_is_not_last_keeps_its_place(self):
        self.command("import", "--strict", text="key,value\na,1\ntotal,5\ntotal,6\nb,2\n")
        self.assertEqual(self.command("scan")[1], "a\t1\nb\t2\ntotal\t6\n")

    def test_strict_writes_no_earlier_chunk(self):
        """No cut inside the last record gets through, in any format."""
        self.patch(transfer, "AT_ONCE", 1)
        self.patch(rereading, "MEMORY_BYTES_MAX", 10)
        for start, last in (
            (f"{HEADER}a,1,\n", 'b,"2",36'),
            ("A=1\n", "B=22"),
            ("A=1\n", 'B="2'),
            (test_import.GOOD, '{"key":"b","value":2'),
            (test_import.ETCD[:-5], '":3'),
            ('[{"key":"a","flags":0,"value":""}', ",{"),
            ('{"a":1', ',"b":2'),
        ):
            for end, padding in product(range(1, len(last) + 1), ("", "\0\0")):
                for code, _, err in self.imports(start + last[:end] + padding, "--strict"):
                    self.assertEqual(code, 2, (last[:end], err))
                    self.assertIn("nothing was written", err)
        self.assertEqual(self.command("scan")[1], "")
        out = self.command("import", "--strict", "--json", text="A=1\nB")[1]
        self.assertEqual(json.loads(out)["written"], 0)
        self.assertEqual(self.command("import", "--strict", text="A=1\nB=2\nC=3\n")[0], 0)
        self.assertEqual(self.command("scan")[1], "A\t1\nB\t2\nC\t3\n")

    def test_strict_with_a_full_standard_output(self):
        def fail(*_):
            raise OSError(errno.ENOSPC, "full")

        self.patch(Printer, "object", fail)
        code, _, err = self.command("import", "--strict", "--json", text="A=1\nB=2")
        self.assertEqual((code, err), (74, "kvcli: cannot write the output: full\n"))

    def test_warning_comes_before_the_write(self):
        """For a file that is the first write, and for a pipe the write of that line."""
        events, put_many = [], Client.put_many
        self.patch(transfer, "AT_ONCE", 1)
        self.patch(Printer, "error", lambda _, text: events.append(text.split(":")[0]))
        self.patch(Client, "put_many", lambda *given: events.append("put") or put_many(*given))
        for last, code, of_pipe, of_file in (
            ("b,2", 0, ["put", "warning", "put"], ["warning", "put", "put"]),
            ("Total,1\n", 0, ["put", "warning", "put"], ["warning", "put", "put"]),
            ('b,"2', 2, ["put", "line 3"], ["warning", "put", "line 3"]),
        ):
            results = self.imports(f"key,value\na,1\n{last}")
            for expected in (of_pipe, of_file):
                events.clear()
                self.assertEqual((next(results)[0], events), (code, expected))
