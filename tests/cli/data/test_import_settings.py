"""``kvcli import`` of ``.env`` files and flat JSON objects."""

import io
import json
import os
import sys
from itertools import product
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.data.importing.records import read_records
from kvtwist.cli.data.importing.rows import Notes
from kvtwist.cli.source import Source
from kvtwist.errors import ConfigurationError
from tests.cli.data.test_import import GOOD, ClusterCommandTestCase, read
from tests.cli.test_input import Endless, Trickle


def values(text, *arguments):
    return {key.decode(): value.decode() for key, value, _ in read(text, *arguments)[0]}


class RefusalTestCase(SynchronousTestCase):
    def assert_refused(self, text, pattern, format_=None):
        self.assertRegex(str(self.assertRaises(ConfigurationError, read, text, format_)), pattern)


class OtherFormatTests(RefusalTestCase):
    def read(self, text, name="", format_=None):
        notes = Notes()
        records = read_records(Source(io.BytesIO(text.encode()), name=name), notes, format_)
        return {each.key: each.value for each in records}, "".join(notes.lines())

    def test_toml_is_imported_with_a_warning(self):
        for value, name in (("8_000", ""), ("[1]", ""), ("80", "a.TOML")):
            found, notes = self.read(f"port = {value}", name)
            self.assertEqual(found, {b"port": value.encode()})
            self.assertIn("looks like TOML", notes)
            self.assertEqual(self.read(f"port = {value}", name, "env"), (found, ""))

    def test_properties_are_imported_with_a_warning(self):
        text, stored = "db.url=https\\://db1\n", {b"db.url": b"https\\://db1"}
        found, notes = self.read(text, "app.properties")
        self.assertEqual(found, stored)
        self.assertRegex(notes, "read as a .env file.*looks like a Java properties file")
        self.assertEqual(self.read(text, "app.properties", "env"), (stored, ""))
        self.assertEqual(self.read(text, "properties.env"), (stored, ""))

    def read_pairs(self, values, format_=None, **fields):
        """Return the warnings for a JSON array of *values*, which must be stored as written."""
        pairs = {f"k{at}": value for at, value in enumerate(values)}
        text = json.dumps([{"key": key, "value": value, **fields} for key, value in pairs.items()])
        found, notes = self.read(text, "", format_)
        self.assertEqual(found, {key.encode(): value.encode() for key, value in pairs.items()})
        return notes

    def test_a_consul_file_without_flags_is_imported_with_a_warning(self):
        for values in (["aGVsbG8="], ["MQ=="], ["S8O2bG4K"], ["", "/w==", "Zm9v", "ODA4MA=="]):
            self.assertEqual(self.read_pairs(values).count("--format=consul"), 1, values)
            self.assertEqual(self.read_pairs(values, "json"), "")

    def test_a_consul_file_with_flags_in_some_objects(self):
        text = '[{"key": "a", "flags": 1, "value": "MQ=="}, {"key": "b", "value": "Mg=="}]'
        found, notes = self.read(text)
        self.assertEqual(found, {b"a": b"1", b"b": b"Mg=="})
        self.assertIn("--format=consul decodes", notes)

    def test_ordinary_values_are_not_taken_for_base64(self):
        for value in (
            "",
            "true",
            "8080",
            "prod",
            "ZW50",
            "password",
            "deadbeef",
            "a b",
            "AAAAAA==",
        ):
            self.assertEqual(self.read_pairs([value]), "", value)
        self.assertEqual(self.read_pairs(["aGVsbG8=", "db1:5432"]), "")
        self.assertEqual(self.read_pairs(["db1:5432", "aGVsbG8="]), "")
        self.assertEqual(self.read_pairs(["aGVsbG8="], version=3), "")
        self.assertEqual(self.read("key,value\na,aGVsbG8=\n")[1], "")

    def test_refusals_name_the_format(self):
        self.assert_refused("db:\n  host: db1\n", "^(?!.*etcdctl).*looks like YAML")
        self.assert_refused("[db]\nhost = db1\n", "looks like INI")
        self.assert_refused("a = 1\n[db]\nhost = 'db1'\n", "looks like INI or TOML")
        self.assert_refused('{"error":"Sorry","message":"Try again"}', "--format=flat")
        self.assert_refused("COLUMNS=id,name,value\nA=1\n", "--format=env")

    def test_a_table_that_is_named_env_and_begins_like_one(self):
        """Only ``--format=csv`` reads it as a table."""
        for delimiter in ",;":
            text = "a=b,key,value\n1,fig,ripe\n".replace(",", delimiter)
            self.assertRaises(ConfigurationError, self.read, text, "a.env")
            self.assertEqual(self.read(text, "a.env", "csv")[0], {b"fig": b"ripe"})

    def test_the_extension_decides_only_in_doubt(self):
        for name in ("a.env", "dir/.env", ".env.local"):
            right = {b"COLUMNS": b"id,name,value", b"A": b"1"}
            self.assertEqual(self.read("COLUMNS=id,name,value\nA=1\n", name), (right, ""))
        for text, name in product(("key,value\na,b", '{"a": "b"}'), ("a.env", "a.yaml")):
            self.assertEqual(self.read(text, name), ({b"a": b"b"}, ""))

    def test_windows_paths(self):
        for value in (r'"C:\new\table"', r'".\temp"', r'"\\host\bin"'):
            self.assertIn("single quotes", self.read(f"A={value}")[1])
        for value in (r"'C:\new'", r"C:\new", r'"C:\\new"', r'"Note:\nb"'):
            self.assertEqual(self.read(f"A={value}")[1], "")


class EnvTests(RefusalTestCase):
    def test_every_form(self):
        text = "\n# a\nexport A=x,y # b\nB = 'Zoë #'\n\nC=\"1\n2\\n\"\nD= # none\nE='\\\\'\nF=a=#b"
        right = {"A": "x,y", "B": "Zoë #", "C": "1\n2\n", "D": "", "E": "\\", "F": "a=#b"}
        for end, format_, encoding, stream in product(
            ("\n", "\r\n", "\r"), (None, "env"), ("utf-8-sig", "utf-16"), (io.BytesIO, Trickle)
        ):
            self.assertEqual(values(text.replace("\n", end), format_, encoding, stream), right)

    def test_forms_on_which_versions_of_the_parser_differ(self):
        """`tests.packaging.test_lowest` runs this with the oldest one."""
        for written, right in (
            (" # none", ""),
            ("#fff", "#fff"),
            ("a  ", "a"),
            ("'a ' ", "a "),
            (" '# a'", "# a"),
            (r'"C:\\"', "C:\\"),
            (r"'C:\\'", "C:\\"),
            (r"\\host\"", r"\\host\""),
            (r"'\'\"'", "'\\\""),
            (r'"\'\"\\n"', "'\"\\n"),
        ):
            text = f"A={written}\nB='b'\nC=\"c\""
            self.assertEqual(values(text), {"A": right, "B": "b", "C": "c"})
        self.assertEqual(values("A=a\t# b\nB=b\t", "env"), {"A": "a", "B": "b"})
        self.assert_refused(r"A='C:\'", "quote is not closed")

    def test_another_package_has_the_name_dotenv(self):
        with mock.patch.dict(sys.modules, {"dotenv.parser": None}):
            self.assert_refused("A=1", "django-dotenv")

    def test_a_parser_that_is_too_old(self):
        with mock.patch("importlib.metadata.version", return_value="0.11.0"):
            self.assert_refused("A=1", "0.12 or later, not 0.11.0")
        with mock.patch("importlib.metadata.version", return_value="0.12.0"):
            self.assertEqual(values("A=1"), {"A": "1"})

    def test_the_environment_is_not_used(self):
        with mock.patch.dict(os.environ, {"A": "secret"}, clear=True):
            records, warnings = read("B=${A}\nC=$A")
            self.assertEqual(os.environ, {"A": "secret"})
        self.assertEqual(records, [(b"B", b"${A}", None), (b"C", b"$A", None)])
        self.assertRegex(warnings, r"line 1: .*not expanded")

    def test_detection(self):
        for text, right in (
            ("A=1,2\nB=3,4", {"A": "1,2", "B": "3,4"}),
            ("SEP=;\nA=1", {"SEP": ";", "A": "1"}),
            ("# why\n" * 50 + "A=1\nB=2", {"A": "1", "B": "2"}),
            ("A=1\n\ufeffB=2", {"A": "1", "B": "2"}),
            ("title=mine\nkey,value\na,b", {"a": "b"}),
        ):
            self.assertEqual(values(text), right)
        self.assertEqual(len(values("".join(f"K{n}=1\n" for n in range(50)))), 50)

    def test_tables_without_a_header(self):
        for text in ("user:id=5\tAnn\nuser:id=6\tBob", "id=5\tAnn", "YQ==,x", "YWI=,x"):
            self.assert_refused(text, "header")

    def test_warnings(self):
        self.assertRegex(read("A=1\nA=2")[1], "line 2: .*come before")
        self.assertIn("--format=env", read("A=1\nCOLS=id,key,value")[1])

    def test_named_as_csv(self):
        records, warnings = read("A=1,2", "csv")
        self.assertEqual(records, [(b"A=1", b"2", None)])
        self.assertIn("--format=env", warnings)

    def test_bad_lines(self):
        for (line, cause), format_ in product(
            (
                ("B", "NAME=VALUE: 'B'"),
                ("two words=1", "NAME=VALUE"),
                ("=1", "NAME=VALUE"),
                ("B='1", r"quote.*'B=\.\.\.'\Z"),
                ("B=\udcff", "not UTF-8"),
            ),
            (None, "env"),
        ):
            self.assert_refused(f'\n# c\nA="1\n2"\n\n{line}\nC=1', rf"\Aline 6: .*{cause}", format_)

    def test_endless_file(self):
        records = read_records(Source(Endless(b"", b"A=1\n"), 1000), Notes())
        self.assertIn("--line-bytes-max", str(self.assertRaises(ConfigurationError, list, records)))


class FlatTests(RefusalTestCase):
    def test_detected(self):
        text = '{\n"count": 1.10, "ttl": true, "name": "Zoë", "list": [1, "a"]}\n'
        self.assertEqual(
            values(text), {"count": "1.10", "ttl": "true", "name": "Zoë", "list": '[1,"a"]'}
        )

    def test_a_record_stays_one(self):
        self.assertEqual(values(GOOD), {"c": "1"})
        self.assertEqual(values(GOOD, "flat"), {"key": "c", "value": "1"})

    def test_doubtful_objects_need_the_format(self):
        for text in (
            '{"kye": "a", "value": "b"}',
            '{"items": [{"key": "a", "value": "b"}]}',
            '{"db": {"host": "a"}}',
            '{"k": "a"}\n{"k": "b"}',
            '[{"k": "a"}]',
        ):
            self.assert_refused(text, "no key.*--format=flat")
            self.assertTrue(values(text, "flat"))
        self.assertIn("--format=flat", read('{"header": "Hello"}')[1])

    def test_null(self):
        self.assert_refused('{"a": 1, "b": null}', r"member 2\): key 'b': its value is null\Z")

    def test_comments(self):
        for text, line in (
            (f"// why\n[{GOOD}]", 1),
            ('{\n  /* why */\n"a": 1}', 2),
            ('{"a": 1, // why\n"b": 2}', 1),
            (f"[{GOOD}# why\n]", 2),
        ):
            self.assert_refused(text, rf"\Aline {line}: not JSON .*comments")


class KeyTests(ClusterCommandTestCase):
    def test_prefix_for_every_format(self):
        consul = '[{"key":"d","flags":0,"value":"MQ=="}]'
        for text in ("a=1", '{"b":1}', GOOD, consul, "key,value\ne,1"):
            self.assertEqual(self.command("import", "--prefix=p:", text=text)[0], 0)
        self.assertEqual(self.command("scan")[1], "".join(f"p:{key}\t1\n" for key in "abcde"))

    def test_spaces_around_keys(self):
        records, warnings = read("key,value\na b,1\nc ,2\n\xa0d,3")
        self.assertEqual(records[1][0], b"c ")
        self.assertRegex(warnings, r"\Awarning: line 3 and 1 more: .*space")
