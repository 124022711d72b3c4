"""``kvcli import`` of ``.env`` files and flat JSON objects."""

import io
import json
import os
import sys
from itertools import product
from unittest import mock

from tests.cli.data.test_import import GOOD, ClusterCommandTestCase, RefusalTestCase, read
from tests.cli.test_input import Trickle


def values(text, *arguments, **options):
    return {key.decode(): value.decode() for key, value, _ in read(text, *arguments, **options)[0]}


def pairs(texts, **fields):
    return json.dumps([{"key": f"k{at}", "value": x, **fields} for at, x in enumerate(texts)])


class OtherFormatTests(RefusalTestCase):
    def test_what_may_be_toml_or_properties(self):
        for key, value, name in (
            ("port ", " 8_000", ""),
            ("port ", " [1]", ""),
            ("port", "80", "a.TOML"),
            ("url", "s3cret", "app.properties"),
            ("url", "https\\://s3cret", ""),
            ("db.password", "s3cret #1", ""),
            ("db.password", '"s3cret"', ""),
        ):
            text = f"{key}={value}\n"
            self.assert_refused(text, r"\Aline 1: .*properties.*--format=env", name=name)
            stored = {key.strip(): value.removesuffix(" #1").strip(' "')}
            self.assertEqual(values(text, "env", name=name), stored)
            self.assertEqual(values(text, name="properties.env"), stored)

    def test_a_consul_file_without_flags(self):
        for texts in (["aGVsbG8="], ["MQ=="], ["S8O2bG4K"], ["", "/w==", "Zm9v", "ODA4MA=="]):
            self.assert_refused(pairs(texts), "--format=consul")
            self.assertEqual([*values(pairs(texts), "json").values()], texts)

    def test_ordinary_values_are_not_taken_for_base64(self):
        words = "", "true", "8080", "prod", "ZW50", "password", "deadbeef", "a b", "AAAAAA=="
        for texts in (*([each] for each in words), ["aGVsbG8=", "db:1"], ["db:1", "aGVsbG8="]):
            self.assertEqual([*values(pairs(texts)).values()], texts)
        self.assertEqual(values(pairs(["aGVsbG8="], version=3)), {"k0": "aGVsbG8="})
        self.assertEqual(values("key,value\na,aGVsbG8=\n"), {"a": "aGVsbG8="})

    def test_refusals_name_the_formats(self):
        for text in ("db:\n  host: s3cret\n", "[db]\nhost = s3cret\n", "a = 1\n[db]\nhost = 1\n"):
            self.assert_refused(text, "convert TOML, YAML, INI")
        self.assert_refused('{"error":"Sorry","message":"s3cret"}', "--format=flat")

    def test_an_assignment_is_no_header(self):
        text = "A=1\nCOLUMNS=id,key,value\nB=1,2,3\n"
        self.assertEqual(values(text), {"A": "1", "COLUMNS": "id,key,value", "B": "1,2,3"})
        self.assertEqual(values("a=b,key,value\n1,fig,ripe\n", "csv"), {"fig": "ripe"})

    def test_a_comment_that_may_be_a_header(self):
        text = "# key,value\nA=1,2\n"
        self.assert_refused(text, r"\Aline 1: .*--format=env or csv")
        self.assertEqual((values(text, "env"), values(text, "csv")), ({"A": "1,2"}, {"A=1": "2"}))

    def test_the_extension_decides_only_in_doubt(self):
        for name in ("a.env", "dir/.env", ".env.local"):
            self.assertEqual(values('A="\nkey,value\n"', name=name), {"A": "\nkey,value\n"})
        for text, name in product(("key,value\na,b", '{"a": "b"}'), ("a.env", "a.yaml")):
            self.assertEqual(values(text, name=name), {"a": "b"})

    def test_the_name_says_env(self):
        for line in ("A=1\t# c", "2FA_KEY=1", "Logging:Level=1", "A=,x", "A==x", "2A=x,key,value"):
            self.assertEqual(values(line, name=".env"), values(line, "env"))
        self.assert_refused("s3cret", "expected NAME=VALUE", name=".env")
        self.assert_refused("2FA_KEY=s3cret", "--format=env")

    def test_backslashes_that_are_meant(self):
        for value in (r"'C:\new'", r"C:\new", r'"C:\\new"'):
            self.assertEqual(values(f"A={value}", "env"), {"A": r"C:\new"})
        self.assertEqual(values(r'A="Note:\nb"'), {"A": "Note:\nb"})


class EnvTests(RefusalTestCase):
    def test_every_form(self):
        text = "\n# a\nexport A=x,y # b\nB = 'Zoë #'\n\nC=\"1\n2\\n\"\nD= # none\nE='\\d'\nF=a=#b"
        right = {"A": "x,y", "B": "Zoë #", "C": "1\n2\n", "D": "", "E": "\\d", "F": "a=#b"}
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
            stored = values(text, "env", allowed=["escapes"])
            self.assertEqual(stored, {"A": right, "B": "b", "C": "c"})
        self.assertEqual(values("A=a\t# b\nB=b\t", "env"), {"A": "a", "B": "b"})
        self.assert_refused(r"A='C:\'", "quote is not closed.*without quotes")

    def test_another_package_has_the_name_dotenv(self):
        with mock.patch.dict(sys.modules, {"dotenv.parser": None}):
            self.assert_refused("A=1", "django-dotenv")

    def test_a_parser_that_is_too_old(self):
        with mock.patch("importlib.metadata.version", return_value="1.2.3"):
            self.assert_refused("A=1", "1.2.4 or later.*1.2.3")
        with mock.patch("importlib.metadata.version", return_value="1.10.0"):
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

    def test_bad_lines(self):
        for (line, cause), format_ in product(
            (
                ("s3cret", "NAME=VALUE"),
                ("two words=s3cret", "NAME=VALUE"),
                ("=1", "NAME=VALUE"),
                ("B='s3cret", "quote"),
                ("B=\udcff", "not UTF-8"),
            ),
            (None, "env"),
        ):
            self.assert_refused(f'\n# c\nA="1\n2"\n\n{line}\nC=1', rf"\Aline 6: .*{cause}", format_)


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
        ):
            self.assert_refused(text, "no key.*--format=flat")
            self.assertTrue(values(text, "flat"))
        self.assert_refused('[{"k": "a"}]', r"it has no key\Z")
        self.assertEqual(values('{"header": "Hello"}'), {"header": "Hello"})

    def test_a_lone_object_with_name_and_value(self):
        for more in ('"currency":"EUR","port":80', '"version":"1.2"'):
            text = f'{{"name":"shop","value":"s3cret",{more}}}'
            self.assert_refused(text, "--format=flat.*--format=json")
            self.assertEqual(values(text, "flat")["name"], "shop")
            for found in (values(text, "json"), values(f"[{text}]"), values(f"{text}\n{text}")):
                self.assertEqual(found, {"shop": "s3cret"})
        self.assertEqual(values('{"name":"a","value":3,"ttl_seconds":9}'), {"a": "3"})

    def test_null(self):
        self.assert_refused(
            '{"a": 1, "b": null}', r"member 2\): key 'b': its value is missing or null\Z"
        )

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
        etcd = '{"header":{},"kvs":[{"key":"ZA==","value":"MQ=="}]}'
        for text in ("a=1", '{"b":1}', GOOD, etcd, "key,value\ne,1"):
            self.assertEqual(self.command("import", "--prefix=p:", text=text)[0], 0)
        self.assertEqual(self.command("scan")[1], "".join(f"p:{key}\t1\n" for key in "abcde"))
