"""``kvcli import`` writes nothing of input that is damaged or ambiguous, or loses something."""

import errno
import json
import sqlite3
from itertools import product
from pathlib import Path

from kvtwist.cli.data.importing import staging
from kvtwist.cli.show import Printer
from tests.cli.data import test_import
from tests.cli.data.test_import import ETCD, GOOD, read

HEADER, TSV = "key,value,ttl_seconds\n", "key\tvalue\n"
LEASE = ETCD.replace('"eA=="', '"eA==","lease":4509689479187715593')
KEYS_ONLY = '{"header":{},"kvs":[{"key":"Yg==","mod_revision":4}]}'
DOUBTS = (
    ("damage", f"{HEADER}a,1,9\nb,s3cret\n", "line 3: the row has fewer cells", "s3cret"),
    ("damage", "key,value\na,1\nb,s3cret\0\0", "line 3: NUL", "s3cret\0\0"),
    ("damage", "A=1\nb=s3cret\0", "line 2: NUL", "s3cret\0"),
    ("damage", "key;value\nb;2\nGrand Total:;1.234,50 €\n;\n", "line 3: the last row", "2"),
    ("damage", "key,value\nb,1\nSUM,=SUM(B2:B2)\n", "line 3: the last row", "1"),
    ("damage", "a,s3cret\nkey,value\nb,2\n", "line 1: .*above the header", "2"),
    ("damage", "key,value\nb,2\nvalue,key\ns3cret,c\n", "line 3: .*another header", "2"),
    ("damage", "a,s3cret\nc,\nkey,value\nb,2", "line 1: .*above the header", "2"),
    ("damage", "Keys\napp name,s3cret\nkey,value\nb,2", "line 2: .*above the header", "2"),
    ("damage", "a,s3cret\nc,2\n\nkey,value\nb,2", "line 1: .*above the header", "2"),
    ("damage", "a, s3cret\nkey, value\nb, 2", "line 1: .*above the header", "2"),
    ("damage", "key,value\nb,2\nKey,Value", "line 3: .*another header", "2"),
    ("damage", "key,value\n# a s3cret, with comma\nb,2", "line 2: .*comment", "2"),
    ("damage", "b=AAAA\nMIIs3crets3cret==", "line 2: .*base64", "AAAA"),
    ("damage", "b=AAAA\nMIIs3crets3cret=\nC=1", "line 2: .*base64", "AAAA"),
    ("damage", 'b="s3cret\nB=2\nC=5"', "line 1: .*quote", "s3cret\nB=2\nC=5"),
    ("escapes", r"b='\\s3cret\share'", "line 1: .*without quotes", r"\s3cret\share"),
    ("escapes", r'b="\\s3cret\share"', "line 1: .*without quotes", r"\s3cret\share"),
    ("escapes", r'b="\bs3cret\b"', "line 1: .*without quotes", "\bs3cret\b"),
    ("lost-ttls", '{"key":"b","value":"s3cret","exp":18}', "line 1: 'exp' would be", "s3cret"),
    ("lost-ttls", "key,value,valid_to\nb,s3cret,May 1", "line 2: 'valid_to'", "s3cret"),
    ("damage", KEYS_ONLY, "line 1 .*--keys-only", ""),
    ("decimals", "key;value;ttl_seconds\nb;s3cret;3.600", "line 2: .*write 3600", "s3cret"),
    ("decimals", f"{HEADER}b,s3cret,3.600", "line 2: .*ambiguous", "s3cret"),
    ("escapes", f"{TSV}b\ts3cret\\nworld\n", "line 2: .*escape", "s3cret\\nworld"),
    ("escapes", f"{TSV}b\tC:\\\\s3cret\n", "line 2: .*escape", "C:\\\\s3cret"),
    ("escapes", f"{TSV}b\t\\N\n", "line 2: .*escape", "\\N"),
    ("escapes", "key,value\nb,\\N\n", "line 2: .*escape", "\\N"),
    ("escapes", f'{TSV}b\t"s3cret"\r\n', "line 2: the quotes", "s3cret"),
    ("escapes", 'b="C:\\new\\s3cret"', "line 1: .*without quotes", "C:\new\\s3cret"),
    ("lost-flags", '{"key":"b","value":"s3cret!","flags":"7"}', "line 1: .*flags", "s3cret!"),
    ("lost-flags", '{"key":"b","value":"s3cret","consul_flags":-1}', "line 1: .*64", "s3cret"),
    ("lost-ttls", '{"key":"b","value":"s3cret","ttl":6}', "line 1: 'ttl' would be", "s3cret"),
    ("lost-ttls", "key,value,Expires at\nb,s3cret,May 1", "line 2: 'Expires at'", "s3cret"),
    ("lost-ttls", LEASE.replace("bA==", "Yg=="), r"line 1 \(item 3\): 'lease'", "x"),
    ("repeats", "b=s3cret\nA=1\nb=2", "line 3: key 'b' .* line 1 ", "2"),
    ("repeats", '{"b": "s3cret", "b": 2}', r"line 1 \(member 2\): key 'b'", "2"),
    ("repeats", f"{HEADER}b,s3cret,\nb,s3cret,9", "line 3: key 'b'", "s3cret"),
    ("spaces", "key,value\nb,1\nc ,s3cret", "line 3: .*space", "1"),
    ("spaces", "key,value\nb,1\n\xa0c,s3cret", "line 3: .*space", "1"),
)
"""The choice of ``--allow``, the input, the error, and the value of ``b`` if it is allowed."""
KINDS = {kind for kind, *_ in DOUBTS} | {"empty"}
WHOLE = (
    f"{HEADER}color,green,\n",
    f"{HEADER}a,1,3600\nb,2,36",
    "key,value,\na,1\n",
    'key,value\na,1\nb,"x\n""y"""',
    "key,value\ra,1\r",
    "key,value,note\na,1,",
    "key,value\na,1\na,1\nb,2",
    'key,value\n"#a",#fff',
    'A="MIIB\nQUJD==\nQUI=\n-----END-----"\nB="MIIB\nQUI="\nC=localhost\nbaseUrl=\nD=',
    "key,value\na,1\ntotal,5\nb,2\n",
    "key,value\na,1\ntotal:eu,5\n",
    "key,value\na,1\nsum,enabled\n",
    "key,value\ntotal,5\n",
    "key,value\na,C:\\temp\n",
    f'{TSV}a\tC:\\Users\nb\t"5"" nail"\nc\t"x, y"\nd\t{{"a":"b"}}',
    '"key"\t"value"\n"a"\t"C:\\temp"',
    "A=1\nB=2",
    "A=1\nTOTAL=2\n# end",
    '{"key":"a","value":"1","ttl":0}\n{"key":"total","value":1,"ttl":null}',
    '{\n"a": 1\n}',
)


class DamageTests(test_import.ClusterCommandTestCase):
    def imports(self, text, *options):
        """The results from a pipe, and from a file."""
        path = Path(self.mktemp())
        path.write_bytes(text.encode())
        yield self.command("import", *options, text=text)
        yield self.command("import", *options, str(path))

    def test_a_doubt_writes_nothing(self):
        """The error has the place, the cause and the one option that settles it, but no value."""
        self.patch(staging, "CHUNK_KEYS", 1)
        for kind, text, says, _ in DOUBTS:
            others = [f"--allow={each}" for each in KINDS - {kind}]
            for code, out, err in self.imports(text, *others):
                self.assertEqual((code, out), (2, ""), text)
                self.assertRegex(err, rf"\Akvcli: {says}.*--allow={kind} .*nothing was written\n\Z")
                self.assertNotIn("s3cret", err)
        self.assertEqual(self.command("scan")[1], "")

    def test_the_option_settles_it(self):
        for kind, text, _, value in DOUBTS:
            self.assertEqual(self.command("import", f"--allow={kind}", text=text)[0], 0, text)
            self.assertEqual(json.loads(self.command("get", "b", "--json")[1])["value"], value)
            self.command("delete", "b")

    def test_the_later_of_two_wins_also_with_missing(self):
        self.patch(staging, "CHUNK_KEYS", 1)
        said = self.command("import", "--missing", "--allow=repeats", text="A=1\nB=1\nA=2")
        self.assertEqual(said[1], "2 keys written, 0 skipped as existing\n")
        self.assertEqual(self.command("get", "A")[1], "2\n")

    def test_whole_files(self):
        for text in WHOLE:
            for code, _, err in self.imports(text):
                self.assertEqual((code, err), (0, ""), text)

    def test_titles(self):
        preamble = "Our keys,\nExported:,2026-01-02\n# by a,b\n,\n"
        for title in ("Keys\n", preamble, "Keys, May\n", "[x]\n", "[2026] report\n"):
            self.assertEqual(read(f"{title}key,value\na,1")[0], [(b"a", b"1", None)])

    def test_a_repeated_header_is_skipped_with_a_note(self):
        records, notes = read('"key",value\na,1\n\ufeff"key",value\nb,2')
        self.assertEqual((len(records), notes), (2, "line 3: skipped the repeated header"))

    def test_no_keys(self):
        for text, options in product(("", "\n", HEADER, "[]", "# A=1"), ([], ["--dry-run"])):
            code, _, err = self.command("import", *options, text=text)
            self.assertEqual((code, err.count("has no keys")), (2, 1), (text, err))
            self.assertEqual(self.command("import", "--allow=empty", *options, text=text)[0], 0)

    def test_no_earlier_chunk_is_written(self):
        """No cut inside the last record gets through, if it leaves a sign."""
        self.patch(staging, "CHUNK_KEYS", 1)
        for start, last in (
            (f"{HEADER}a,1,\n", 'b,"2"'),
            ("A=1\nB=", '"2'),
            (GOOD, '{"key":"b","value":2'),
            (ETCD[:-5], '":3'),
            ('[{"key":"a","flags":0,"value":""}', ",{"),
            ('{"a":1', ',"b":2'),
        ):
            for end, padding in product(range(1, len(last) + 1), ("", "\0\0")):
                code, _, err = self.command("import", text=start + last[:end] + padding)
                self.assertEqual(code, 2, (last[:end], err))
                self.assertIn("nothing was written", err)
        self.assertEqual(self.command("scan")[1], "")
        out = self.command("import", "--json", text="A=1\nB")[1]
        self.assertEqual(json.loads(out)["written"], 0)

    def test_a_full_temporary_directory(self):
        connect = sqlite3.connect

        def small(*arguments, **options):
            database = connect(*arguments, **options)
            database.execute("PRAGMA max_page_count = 8")
            return database

        self.patch(sqlite3, "connect", small)
        code, _, err = self.command("import", text=f"A=1\nB={'x' * 100_000}")
        self.assertEqual(code, 2)
        self.assertRegex(err, r"\Akvcli: .*is full: set TMPDIR.*nothing was written\n\Z")

    def test_a_full_standard_output(self):
        def fail(*_):
            raise OSError(errno.ENOSPC, "full")

        self.patch(Printer, "object", fail)
        code, _, err = self.command("import", "--json", text="A=1\nB")
        self.assertEqual((code, err), (74, "kvcli: cannot write the output: full\n"))
