"""``kvcli import``: its formats, its errors, and what it writes."""

import asyncio
import gzip
import io
import json
import signal
import sys
import tracemalloc
from itertools import islice, product
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli import run
from kvtwist.cli.data.importing import staging
from kvtwist.cli.data.importing.document import Document
from kvtwist.cli.data.importing.records import read_records
from kvtwist.cli.data.importing.transfer import Transfer
from kvtwist.cli.input_lines import LINE_BYTES_MAX
from kvtwist.cli.show import Printer
from kvtwist.cli.signals import Interruption
from kvtwist.client import Client
from kvtwist.errors import ConfigurationError, Forbidden, ManyFailed, VersionMismatch
from kvtwist.node.limits import Limits
from tests.cli.test_input import Endless, Trickle
from tests.cli.test_main import CommandLineTestCase
from tests.cluster import CLIENT_IP, MemoryCluster

GOOD = '{"key": "c", "value": "1"}\n'
ETCD = (
    '{"header":{"cluster_id":454097412395535752,"revision":5,"raft_term":2},"kvs":['
    '{"key":"Ymlu","create_revision":4,"mod_revision":4,"version":1,"value":"/wA="},'
    '{"key":"ZW1wdHk=","create_revision":3,"mod_revision":3,"version":1},'
    '{"key":"bA==","create_revision":5,"mod_revision":5,"version":1,"value":"eA=="}'
    '],"count":3}\n'
)


def read(text, format_=None, encoding="utf-8", stream=io.BytesIO, name="", allowed=()):
    """The records and the notes."""
    data = stream(text.encode(encoding, "surrogateescape"))
    document = Document(data, encoding=encoding, format_=format_, name=name, allowed=allowed)
    return [each[:3] for each in read_records(document)], "\n".join(document.notes.values())


def transfer_of(text, **options):
    transfer = Transfer(Document(io.BytesIO(text.encode())), **options)
    transfer.read(Printer(False))
    return transfer


class RefusalTestCase(SynchronousTestCase):
    def assert_refused(self, text, pattern, format_=None, **options):
        error = self.assertRaises(ConfigurationError, read, text, format_, **options)
        self.assertRegex(str(error), pattern)
        self.assertNotIn("s3cret", str(error))


class FormatTests(RefusalTestCase):
    def test_same_records_in_every_form(self):
        objects = [
            {"key": "a", "value": 'Zoë,;\t"\n1'},
            {"key": "b", "value": "", "ttl_seconds": 9},
        ]
        cell = '"Zoë,;\t""\n1"'
        forms = (
            "".join(f"{json.dumps(each)}\r\n\r\n" for each in objects),
            "".join(f"{json.dumps(each, indent=2)}\n" for each in objects),
            "".join(f"{json.dumps(each)}\n" for each in objects).replace("\n{", "\n\ufeff{"),
            f"{json.dumps(objects[0])}\n{json.dumps(objects[1], indent=2)}",
            json.dumps(objects),
            json.dumps(objects).replace('"key"', '"Name"'),
            json.dumps(objects, indent=2, ensure_ascii=False),
            f"key,value,ttl_seconds\r\na,{cell},\r\n,,\r\nb,,9\r\n",
            f"sep=;\rValue ;KEY;TTL (seconds);\r{cell};a;\r;b;9s;\r",
            f'\n"Name"\t"Value"\tttlSeconds\na\t{cell}\t\nb\t\t9.0',
            f"key, value, ttl_seconds\na, {cell},\nb, , 9",
        )
        right = [(b"a", 'Zoë,;\t"\n1'.encode(), None), (b"b", b"", 9)]
        for form, encoding, stream in product(
            forms, ("utf-8", "utf-8-sig", "utf-16", "utf-16-le"), (io.BytesIO, Trickle)
        ):
            text = form if "sep=" in form else f"\n{form}"
            self.assertEqual(read(text, None, encoding, stream), (right, ""), form)

    def test_json_values_are_stored_as_text(self):
        for value in ("1.10", "1E400", "9" * 5000, "false", '{"a":[0.10,null,"ë"],"a":{}}'):
            spaced = value.replace(",", ",\n ")
            self.assertEqual(
                read(f'{{"key":7,"value":{spaced}}}')[0], [(b"7", value.encode(), None)]
            )

    def test_etcd(self):
        right = [(b"bin", b"\xff\0", None), (b"empty", b"", None), (b"l", b"x", None)]
        for text in (ETCD, json.dumps(json.loads(ETCD), indent=1, sort_keys=True)):
            self.assertEqual(read(text, stream=Trickle), (right, ""))
        item = json.dumps(json.loads(ETCD)["kvs"][0])
        self.assertEqual(read(item, "etcd"), (right[:1], ""))
        self.assert_refused(item, "--format=etcd decodes it")
        self.assert_refused(ETCD + '{"key":"abcd","value":"abcd"}', "line 2: .*another response")
        self.assertEqual(read('{"header":{"revision":1}}')[0], [])

    def test_pages_of_etcd(self):
        page = ETCD.replace('"count"', '"more":true,"count"')
        self.assert_refused(page, "--limit")
        self.assertEqual(len(read(page + ETCD)[0]), 6)

    def test_consul(self):
        for flags in ("0", '"0"', "null"):
            text = '[{"key":"d/","flags":F,"value":""},\n{"key":"d/a","flags":F,"value":"/wA="}]'
            text = text.replace("F", flags)
            self.assert_refused(text, r"\Aline 1 \(item 2\).*base64.*--format=consul.*=json")
            right = [(b"d/", b"", None), (b"d/a", b"\xff\0", None)]
            self.assertEqual(read(text, "consul"), (right, ""))
            self.assertEqual(read(text, "json")[0][1], (b"d/a", b"/wA=", None))
        self.assert_refused('[{"Key":"a","Value":null,"Session":"1"}]', "lost-ttls", "consul")

    def test_own_objects_that_resemble_others(self):
        for other in ('"flags":0', '"count":1', '"header":{}', '"name":"n"'):
            self.assertEqual(read(f'{{{other},"key":"a","value":"b"}}')[0], [(b"a", b"b", None)])

    def test_name_and_value(self):
        text = '[{"name": "A", "value": "info", "slot": true}, {"name": "B", "value": "x"}]'
        records, notes = read(text)
        self.assertEqual(records, [(b"A", b"info", None), (b"B", b"x", None)])
        self.assertEqual(notes, "line 1 (item 1): ignored the field 'slot'")
        self.assert_refused(text, "expected a JSON object", "flat")

    def test_binary_columns(self):
        text = "Key (base64),name,value,valueBase64\n/w==,,1,\nYQ==,b,,/w==\n"
        self.assertEqual(read(text)[0], [(b"\xff", b"1", None), (b"a", b"\xff", None)])

    def test_two_fields_for_one_thing(self):
        for text in (
            '{"key":"a","value":"s3cret","Value":"c"}',
            '{"key":"a","value":"s3cret","value":"c"}',
            '{"key":"a","value":"s3cret","value_base64":"YQ=="}',
            "key,val,values\na,s3cret,c",
        ):
            self.assert_refused(text, r"\Aline 1: .*(two fields|both)")

    def test_table_without_header(self):
        self.assertEqual(read("a;1\nb;2,5", "csv")[0], [(b"a", b"1", None), (b"b", b"2,5", None)])
        self.assert_refused("y1;1,5\ny2;2,5\n", "delimiter is ambiguous", "csv")
        self.assert_refused("a\ts3cret\\n", "--allow=escapes", "tsv")

    def test_bad_lines(self):
        """The error has the line and the cause, and no value."""
        in_json = (
            ("s3cret", "not JSON"),
            ('"s3cret"', "expected a JSON object"),
            ("{}", "it has no key"),
            ('{"key": "a"}', "value is missing"),
            ('{"key": "a", "value": null}', "null"),
            ('{"key": "a", "value": "s3cret"', "not closed"),
            ('{"key": "a", "value":', "not closed"),
            ('{"key": "a", "value": "s3cret', "not JSON"),
            ('{"key": "a", "value_base64": "s3cret"}', "value is not base64"),
            ('{"key": "a", "value": "s3cret\\ud800"}', "surrogate"),
            ('{"key": "s3cret\udcff"}', "not UTF-8"),
            ('{"key": "a", "value":' + "[" * 1_000_000, "nested too deeply"),
            ('{"key": "a", "value":' + "[" * 5000 + "]" * 5000 + "}", "nested too deeply"),
            *(
                (f'{{"key": "a", "value": "1", "ttl_seconds": {ttl}}}', "ttl_seconds")
                for ttl in ("-1", "0", "1e30", "Infinity", "true", '"s3cret"', "[]")
            ),
        )
        in_table = (
            ("s3cret", "found 1"),
            ("a,s3cret,5", "found 3"),
            (",s3cret", "no key"),
            ('a,"s3cret', "not closed"),
            ('a,"s3cret"c', "closing quote"),
        )
        for before, after, cases in (
            (GOOD * 2 + "\n", GOOD * 2, in_json),
            ('key,value,\nc,"1\n2"\n', "c,1\n", in_table),
            ("\n\n\n", "", [("a,s3cret", "--format=csv"), ("s3cret", "header")]),
        ):
            for line, cause in cases:
                self.assert_refused(f"{before}{line}\n{after}", rf"\Aline 4\b.*{cause}.{{0,220}}\Z")

    def test_points_that_are_decimal(self):
        for clear, seconds in (("3.600s", 3.6), ("3.6", 3.6), ("0.600", 0.6), ("3600.000", 3600)):
            self.assertEqual(read(f"key;value;ttl_seconds\na;b;{clear}")[0][0][2], seconds)
        self.assertEqual(read('{"key":"a","value":"b","ttl_seconds":3.601}')[0][0][2], 3.601)

    def test_errors_name_the_key(self):
        for item in ({"value": None}, {"value": "s3cret", "ttl_seconds": 0}):
            text = json.dumps([item | {"key": "user:1"}], indent=2)
            self.assert_refused(text, r"\Aline 1 \(item 1\): key 'user:1': ")

    def test_memory_for_many_small_items(self):
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for item, factor in (("0,", 36), ("[],", 32)):
            text = '{"key":"a","value":[' + item * 20_000 + "0]}"
            tracemalloc.reset_peak()
            read(text)
            self.assertLess(tracemalloc.get_traced_memory()[1], factor * len(text))

    def test_too_many_items_are_not_parsed(self):
        def records(text):
            return [*read_records(Document(io.BytesIO(text.encode()), 1 << 20))]

        items = "[]," * 70_000
        self.assertEqual(len(records(f'{{"key":"a","value":"{items}"}}')), 1)
        for text in (f'{{"key":"a","value":[{items}', f"key,value\na,{items}"):
            self.assertIn("over 65,536", str(self.assertRaises(ConfigurationError, records, text)))

    def test_hints(self):
        for data, format_, hint in (
            (ETCD.encode(), "json", "needs --format=etcd"),
            (b"/a\n1\n/b\n1\n", None, "-w json"),
            (gzip.compress(GOOD.encode()), None, "unpack"),
            (GOOD.encode("utf-16"), None, "--encoding.*utf-16"),
            (GOOD.encode("utf-16-le"), None, "--encoding=utf-16"),
            ("\nA=1".encode("utf-16-be"), "env", "--encoding=utf-16"),
            ("A=1".encode("utf-32"), None, "--encoding"),
        ):
            records = read_records(Document(io.BytesIO(data), format_=format_))
            self.assertRegex(str(self.assertRaises(ConfigurationError, list, records)), hint)

    def test_another_encoding_than_the_named_one(self):
        for data, encoding in (
            (b"A=1\n", "utf-16"),
            (b"A\0=\0001", "utf-16-le"),
            (b"A=\x81", "cp1252"),
            ("A=ë".encode("utf-8-sig"), "cp1252"),
        ):
            records = read_records(Document(io.BytesIO(data), encoding=encoding))
            error = self.assertRaises(ConfigurationError, list, records)
            self.assertIn(f"not {encoding}", str(error).lower())

    def test_cut_off_documents(self):
        for end in range(1, len(ETCD) - 1):
            self.assertRaises(ConfigurationError, read, ETCD[:end])

    def test_limit_is_for_one_record(self):
        """Lines and rows may be endless. `Endless` fails if anything else is read on and on."""
        for start, repeated in ((b"", GOOD.encode()), (b"key,value\n", b"a,1\n")):
            records = read_records(Document(Endless(start, repeated), 100))
            self.assertEqual(len([*islice(records, 20_000)]), 20_000)
        for start, repeated, limit, says in (
            (b'\n{"key":"', b"x", 1 << 20, "line 2 is too long"),
            (b'key,value\na,"', b"x" * 99 + b"\n", 1 << 20, "line 2 is too long"),
            (b'key,value\na,"', b"\n", 1 << 20, "line 2: over 65,536"),
            (b"[\n", GOOD.encode() + b",", 1 << 20, "read at once.*--line-bytes-max"),
            (b"", b"A=1\n", 1 << 20, "read at once.*--line-bytes-max"),
            (b"", b"y\n", LINE_BYTES_MAX, "expected JSON"),
        ):
            records = read_records(Document(Endless(start, repeated), limit))
            self.assertRegex(str(self.assertRaises(ConfigurationError, list, records)), says)


class ShellTests(CommandLineTestCase):
    def test_without_the_global_reactor(self):
        """The shell runs commands on an asyncio loop, and never starts Twisted's reactor."""
        written = {}

        class Recorder:
            async def compare_and_set(self, *_):
                raise VersionMismatch()

            async def put_many(self, values):
                written.update(values)
                return dict.fromkeys(values, 1)

        async def main():
            transfer = await asyncio.to_thread(transfer_of, GOOD)
            self.addCleanup(transfer.close)
            writing = Deferred.fromCoroutine(transfer.write(Recorder(), Printer(False)))
            return await asyncio.wait_for(writing.asFuture(asyncio.get_running_loop()), 10)

        self.patch(sys, "stdout", io.StringIO())
        self.assertEqual((asyncio.run(main()), written), (0, {b"c": b"1"}))


class ClusterCommandTestCase(CommandLineTestCase):
    """Runs whole command lines with a node in a simulated network."""

    def setUp(self):
        self.cluster = MemoryCluster(1)
        self.connect()

    def connect(self):
        self.cluster.found()
        network = self.cluster.network

        def run_work(work):
            sys.exit(network.result_of(Deferred.fromCoroutine(work(network.host(CLIENT_IP)))))

        self.patch(run, "run", run_work)

    def command(self, *arguments, text=""):
        return self.kvcli("--insecure", "--peers=10.0.0.1:8001", *arguments, stdin=text.encode())


class ImportTests(ClusterCommandTestCase):
    def test_export_and_import(self):
        """Keys, values and the times to live that are left come back, without a warning."""
        self.command("put", "login", "two\nlines", "--ttl=100")
        self.command("put", "b\udcff", "\udcfe")
        scanned, exported = self.command("scan"), self.command("export")[1]
        self.command("delete", "login")
        self.command("delete", "b\udcff")
        self.assertEqual(self.command("import", text=exported), (0, "2 keys written\n", ""))
        self.assertEqual(self.command("scan"), scanned)
        staying, expiring = map(json.loads, self.command("export")[1].splitlines())
        self.assertNotIn("ttl_seconds", staying)
        self.assertTrue(90 < expiring["ttl_seconds"] <= 100)

    def test_file_and_dry_run(self):
        path = Path(self.mktemp())
        path.write_text("key;value;note\na;Zoë;x\n", "cp1252")
        self.assert_usage_error("import", "--dry-run", str(path), says="--encoding")
        code, out, err = self.command("import", str(path), "--encoding=cp1252", "--dry-run")
        self.assertEqual((code, out), (0, "1 key checked as csv, nothing written\n"))
        self.assertEqual(self.command("scan")[1], "")
        written = self.command("import", str(path), "--encoding=cp1252")
        self.assertEqual(written, (0, "1 key written\n", err))
        self.assertIn("'note'", err)
        self.assertEqual(self.command("scan")[1], "a\tZoë\n")

    def test_key_over_the_limit(self):
        for length, ttl, options in product((5000, 70_000), (None, 9), ([], ["--dry-run"])):
            line = json.dumps({"key": "k" * length, "value": "", "ttl_seconds": ttl})
            code, _, err = self.command("import", *options, text=GOOD + line)
            self.assertEqual(code, 4, err)
            self.assertRegex(err, r"\Akvcli: line 2: key 'k{40}'\.\.\.: .{,260}\n\Z")

    def test_the_limits_of_the_cluster_are_checked_before_the_first_write(self):
        self.cluster = MemoryCluster(1, limits=Limits(key_bytes_max=5000, value_bytes_max=100))
        self.connect()
        for row in (f"{'k' * 5001},2", f"b,{'s3cret' * 17}", f"b,{'s3cret' * 100_000}"):
            code, _, err = self.command("import", text=f"key,value\na,1\n{row}\ncc,33")
            self.assertEqual((code, self.command("scan")[1]), (4, ""), err)
            self.assertRegex(err, r"\Akvcli: line 3: key .*nothing was written\n\Z")
            self.assertNotIn("s3cret", err)
        said = self.command("import", text=f"key,value\n{'k' * 5000},1\nb,{'v' * 100}")
        self.assertEqual(said, (0, "2 keys written\n", ""))

    def test_lines_after_a_refused_key(self):
        async def refuse_one(*_):
            raise ManyFailed(results={b"a": 1, b"b": 1}, errors={b"k": Forbidden("no right")})

        self.patch(Client, "put_many", refuse_one)
        code, out, err = self.command("import", "--json", text="key,value\na,1\nk,2\nb,3\n")
        self.assertEqual((code, json.loads(out)["written"]), (4, 2))
        self.assertIn("2 keys written; any of the lines 2 to 4 may be written", err)

    def before_second_chunk(self, act):
        """Import two chunks, and call *act* with the client between them."""
        write = Transfer._write

        def acting(transfer, client, chunk):
            if b"last" in chunk:
                act(client)
            return write(transfer, client, chunk)

        self.patch(staging, "CHUNK_KEYS", 1)
        self.patch(Transfer, "_write", acting)
        return self.command("import", text=GOOD + '{"key":"last","value":""}')

    def test_ctrl_c(self):
        self.patch(run, "Interruption", self.interruption)
        code, _, err = self.before_second_chunk(lambda _: signal.raise_signal(signal.SIGINT))
        self.assertEqual(code, 5, err)
        self.assertRegex(err, r"\Akvcli: interrupted; . keys? written, .*: repeat the import\n\Z")

    @staticmethod
    def interruption(_):
        return Interruption(lambda: None)

    def test_values_that_look_like_options(self):
        for value in ("-1e3", "-.5", "-5.", "-1.5E-3"):
            self.assertEqual(self.command("put", "n", value), (0, "", ""))
            self.assertEqual(self.command("get", "n")[1], f"{value}\n")
        self.assertEqual(self.command("batch", text="put n --ttl=5")[0], 2)
        self.assertEqual(self.command("batch", text="put n -- --ttl=5"), (0, "", ""))

    def test_an_atomic_read_has_ttls(self):
        self.command("put", "t", "1", "--ttl", "60")
        self.assertIn("ttl_seconds", self.command("transaction", "--json", text="get t")[1])

    def test_transaction(self):
        """It has the reader of ``batch``, and prints no new versions."""
        text = "if {t}a 0\nput {t}a x\nincr {t}n 0\nget {t}a\nget {t}b\ndelete {t}a"
        said = self.command("transaction", text=text)
        self.assertEqual(said, (0, "0\nx\n", "kvcli: {t}b: not found\n"))
        self.assertEqual(
            [*map(json.loads, self.command("transaction", "--json", text=text)[1].splitlines())],
            [
                {"key": "{t}a", "written": True},
                {"key": "{t}n", "number": 0},
                {"key": "{t}a", "value": "x"},
                {"key": "{t}b", "version": 0},
                {"key": "{t}a", "deleted": True},
            ],
        )
        for text, expected, why in (
            ("put {t}a 1\nif {t}n 0", 1, "the transaction changed nothing"),
            ("put {t}a 1\nput b", 2, "line 2 of the transaction: no operation"),
            ("", 2, "the transaction on standard input is empty"),
            ("put {t}a 1\n" * 1025, 4, "at most 1,024 operations"),
        ):
            code, out, err = self.command("transaction", text=text)
            self.assertEqual((code, out, err.count("\n")), (expected, "", 1), err)
            self.assertIn(why, err)
        self.assertEqual(self.command("get", "{t}a")[0], 1)

    def test_comment_after_an_operation(self):
        self.assertIn("comment needs a line", self.command("batch", text="put a 1 # why")[2])

    def test_cluster_fails_halfway(self):
        """Exit code 3 would say that nothing was changed."""
        self.assertEqual(self.command("import", "--peers=10.0.0.9:8001", text=GOOD)[0], 3)
        code, _, err = self.before_second_chunk(lambda client: client.close())
        self.assertEqual(code, 5, err)
        self.assertRegex(err, r"up to line 1; .*: repeat the import\n\Z")
