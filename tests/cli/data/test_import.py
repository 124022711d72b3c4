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

from twisted.internet import threads
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli import run
from kvtwist.cli.data.importing.records import read_records
from kvtwist.cli.data.importing.rows import Notes
from kvtwist.cli.data.importing.transfer import Transfer
from kvtwist.cli.show import Printer
from kvtwist.cli.signals import Interruption
from kvtwist.cli.source import Source
from kvtwist.errors import ConfigurationError
from tests.cli.test_input import Endless, Trickle
from tests.cli.test_main import CommandLineTestCase
from tests.cluster import CLIENT_IP, MemoryCluster

GOOD = '{"key": "c", "value": "1"}\n'
ETCD = (
    '{"header":{"cluster_id":454097412395535752,"revision":5,"raft_term":2},"kvs":['
    '{"key":"Ymlu","create_revision":4,"mod_revision":4,"version":1,"value":"/wA="},'
    '{"key":"ZW1wdHk=","create_revision":3,"mod_revision":3,"version":1},'
    '{"key":"bA==","create_revision":5,"mod_revision":5,"version":1,"value":"eA==",'
    '"lease":4509689479187715593}],"count":3}\n'
)


def read(text, format_=None, encoding="utf-8", stream=io.BytesIO):
    """The records and the warnings."""
    notes, source = Notes(), Source(stream(text.encode(encoding, "surrogateescape")))
    return [each[:3] for each in read_records(source, notes, format_)], "\n".join(notes.lines())


class FormatTests(SynchronousTestCase):
    def test_same_records_in_every_form(self):
        objects = [
            {"key": "a", "value": 'Zoë,;\t"\n1'},
            {"key": "b", "value": "", "ttl_seconds": 9},
        ]
        cell = '"Zoë,;\t""\n1"'
        forms = (
            "".join(f"{json.dumps(each)}\r\n\r\n" for each in objects),
            json.dumps(objects),
            json.dumps(objects, indent=2, ensure_ascii=False),
            f"key,value,ttl_seconds\r\na,{cell},\r\n,,\r\nb,,9\r\n",
            f"sep=;\rValue ;KEY;TTL (seconds);\r{cell};a\r;b;9s;\r",
            f'\n"Name"\t"Value"\tttlSeconds\na\t{cell}\t\nb\t\t9.0',
            f"key, value, ttl_seconds\na, {cell}\nb, , 9",
        )
        right = [(b"a", 'Zoë,;\t"\n1'.encode(), None), (b"b", b"", 9)]
        for form, encoding, stream in product(
            forms, ("utf-8", "utf-8-sig", "utf-16", "utf-16-le"), (io.BytesIO, Trickle)
        ):
            # Blank lines in front take it past what the detection of the format reads at once.
            text = form if "sep=" in form else "\n" * 4090 + form
            self.assertEqual(read(text, None, encoding, stream), (right, ""), form)

    def test_json_values_are_stored_as_text(self):
        for value in ("1.10", "1E400", "9" * 5000, "false", '{"a":[0.10,null,"ë"],"a":{}}'):
            spaced = value.replace(",", ",\n ")
            self.assertEqual(
                read(f'{{"key":7,"value":{spaced}}}')[0], [(b"7", value.encode(), None)]
            )

    def test_etcd(self):
        for text in (ETCD, json.dumps(json.loads(ETCD), indent=1, sort_keys=True)):
            records, warnings = read(text, stream=Trickle)
            right = [(b"bin", b"\xff\0", None), (b"empty", b"", None), (b"l", b"x", None)]
            self.assertEqual(records, right)
            self.assertRegex(
                warnings,
                r"=etcd.*\n.*--keys-only.*\n.*\(item 3\).*lease.*\Z",
            )
        self.assertEqual(read(json.dumps(json.loads(ETCD)["kvs"][0]), "etcd"), (right[:1], ""))
        self.assertEqual(read('{"header":{"revision":1}}')[0], [])

    def test_failed_exports(self):
        for format_, text in (("etcd", ""), ("etcd", "\n"), ("consul", "")):
            self.assertIn("empty", str(self.assertRaises(ConfigurationError, read, text, format_)))
        self.assertEqual(read(""), ([], ""))
        page = ETCD.replace('"count"', '"more":true,"count"')
        self.assertIn("--limit", str(self.assertRaises(ConfigurationError, read, page)))
        self.assertEqual(len(read(page + ETCD)[0]), 6)

    def test_consul(self):
        text = '[{"key":"d/","flags":0,"value":""},\n{"key":"d/a","flags":4,"value":"/wA="}]'
        self.assertRegex(read(text)[1], r"\Awarning: line 1 .*base64.*--format=consul.*=json")
        records, warnings = read(text, "consul")
        self.assertEqual(records, [(b"d/", b"", None), (b"d/a", b"\xff\0", None)])
        self.assertEqual(warnings, "")
        self.assertEqual(read(text, "json")[0][1], (b"d/a", b"/wA=", None))

    def test_own_objects_that_resemble_others(self):
        """They are stored as they are written."""
        text = '{"key":"a","flags":0,"value":"hello"}\n{"key":"b","flags":0,"value":"abcd"}'
        self.assertEqual([value for _, value, _ in read(text)[0]], [b"hello", b"abcd"])
        self.assertEqual(read('{"count":1,"key":"a","value":"b"}')[0], [(b"a", b"b", None)])

    def test_nothing_is_dropped_silently(self):
        for text, warning in (
            ('{"key":"a","value":"b","ttl":6}\n' * 3, "line 1 and 2 more: .*'ttl'.*ttl_seconds"),
            ('{"key":"a","value":"b","Value":"c"}', "'Value'"),
            ('{"key":"a","value":"b","value_base64":"YQ=="}', "'value_base64'"),
            ("key,value,owner\na,b,c", "line 2: .*'owner'"),
            ("My keys\n\nkey,value\na,b", "line 1: skipped"),
            ("key,value\na,b\nkey,value", "line 3: skipped"),
        ):
            records, warnings = read(text)
            self.assertEqual({*records}, {(b"a", b"b", None)})
            self.assertRegex(warnings, warning)

    def test_table_without_header(self):
        records, warnings = read("a;1\nb;2,5", "csv")
        self.assertEqual(records, [(b"a", b"1", None), (b"b", b"2,5", None)])
        self.assertIn("no header", warnings)

    def test_bad_lines(self):
        """The error has the line, the cause, and what was written."""
        in_json = (
            ("hello", "not JSON"),
            ("12", "expected an object"),
            ("{}", "it has no key"),
            ('{"key": "a"}', "it has no value"),
            ('{"key": "a", "value": null}', "null"),
            ('{"key": "a", "value": "b"', "not closed"),
            ('{"key": "a", "value":', "not closed"),
            ('{"key": "a", "value": "b', "not JSON"),
            ('{"key": "a", "value_base64": "?"}', "value_base64 is not base64"),
            ('{"key": "\\ud800", "value": ""}', "surrogate"),
            ('{"key": "\udcff"}', "not UTF-8"),
            ('{"key": "a", "value":' + "[" * 100_000, "nested too deeply"),
            *(
                (f'{{"key": "a", "value": "1", "ttl_seconds": {ttl}}}', "ttl_seconds")
                for ttl in ("-1", "0", "1e30", "Infinity", "true", '"x"', "[]")
            ),
        )
        in_table = (
            ("a", "found 1"),
            ("a,1,5", "found 3"),
            (",b", "no key"),
            ('a,"b', "not closed"),
            ('a,"b"c', "closing quote"),
        )
        for before, after, cases in (
            (GOOD * 2 + "\n", GOOD * 2, in_json),
            ('key,value\nc,"1\n2"\n', "c,1\n", in_table),
            ("\n\n\n", "", [("a,b", "--format=csv"), ("hello", "header")]),
        ):
            for line, cause in cases:
                error = self.assertRaises(ConfigurationError, read, f"{before}{line}\n{after}")
                self.assertRegex(str(error), rf"\Aline 4\b.*{cause}.{{0,220}}\Z")
                self.assertIn(line[:8], str(error))

    def test_point_that_may_separate_thousands(self):
        table = "key;value;ttl_seconds\na;b;"
        error = self.assertRaises(ConfigurationError, read, table + "3.600")
        self.assertRegex(str(error), r"line 2: .*write 3600 or 3\.600s")
        for clear in ("3.600s", "3.6", "0.600", "3600.000"):
            self.assertEqual(read(table + clear)[1], "")
        for delimiter in ",\t|":
            self.assertIn("decimal point", read(table.replace(";", delimiter) + "3.600")[1])
        self.assertEqual(read('{"key":"a","value":"b","ttl_seconds":3.601}')[1], "")

    def test_errors_name_the_key(self):
        for item, indent in product(
            (
                {"key": "user:1", "value": None},
                {"value": "v" * 300, "ttl_seconds": 0, "key": "user:1"},
                ["user:1", "v"],
            ),
            (None, 2),
        ):
            error = self.assertRaises(ConfigurationError, read, json.dumps([item], indent=indent))
            self.assertEqual(str(error).count("user:1"), 1, error)

    def test_memory_for_an_array_of_numbers(self):
        text = '{"key":"a","value":[' + "0," * 20_000 + "0]}"
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        read(text)
        self.assertLess(tracemalloc.get_traced_memory()[1], 20 * len(text))

    def test_hints(self):
        for data, format_, hint in (
            (ETCD.encode(), "json", "needs --format=etcd"),
            (b"y1;1,5\ny2;2,5\n", "csv", "ambiguous.*sep=;"),
            (b"/a\n\xff\xfe\n/b\n1\n", None, "-w json"),
            (gzip.compress(GOOD.encode()), None, "zcat"),
            (bytes(8) + b"\4" + bytes(7) + b"\xed\xda\x0c\xed\2" + bytes(99), None, "snapshot"),
        ):
            records = read_records(Source(io.BytesIO(data)), Notes(), format_)
            self.assertRegex(str(self.assertRaises(ConfigurationError, list, records)), hint)

    def test_cut_off_documents(self):
        for end in range(1, len(ETCD) - 1):
            self.assertRaises(ConfigurationError, read, ETCD[:end])

    def test_limit_is_for_one_record(self):
        """An array may be endless, but not one of its items."""
        item = b'{"key":"YQ==","value":""},'
        for start in (b"[", b'{"header":{},"kvs":['):
            records = read_records(Source(Endless(start, item), 100), Notes())
            self.assertEqual(len([*islice(records, 5000)]), 5000)
        for start, repeated in ((b'[\n{"key":"', b"x"), (b'key,value\na,"', b"x" * 99 + b"\n")):
            records = read_records(Source(Endless(start, repeated), 1 << 20), Notes())
            error = self.assertRaises(ConfigurationError, list, records)
            self.assertIn("line 2 is too long", str(error))


class ShellTests(CommandLineTestCase):
    def test_without_the_global_reactor(self):
        """The shell runs commands on an asyncio loop, and never starts Twisted's reactor."""
        written = {}

        class Client:
            async def put_many(self, values):
                written.update(values)
                return dict.fromkeys(values, 1)

        async def main():
            transfer = Transfer(Source(io.BytesIO(GOOD.encode())), None)
            writing = Deferred.fromCoroutine(transfer.write(Client(), Printer(False)))
            return await asyncio.wait_for(writing.asFuture(asyncio.get_running_loop()), 10)

        self.patch(sys, "stdout", io.StringIO())
        self.assertEqual((asyncio.run(main()), written), (0, {b"c": b"1"}))


class ClusterCommandTestCase(CommandLineTestCase):
    """Runs whole command lines with a node in a simulated network."""

    def setUp(self):
        self.cluster = MemoryCluster(1)
        self.cluster.found()
        network = self.cluster.network
        self.patch(threads, "deferToThread", maybeDeferred)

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

    def test_error_says_what_was_written(self):
        code, _, err = self.command("import", text=GOOD * 1000 + "{}")
        self.assertEqual(code, 2)
        self.assertRegex(err, r"\Akvcli: line 1001: .*; 1 key written, .* up to line 1000\n\Z")

    def test_key_over_the_limit(self):
        for length, ttl, options in product((5000, 70_000), (None, 9), ([], ["--dry-run"])):
            line = json.dumps({"key": "k" * length, "value": "", "ttl_seconds": ttl})
            code, _, err = self.command("import", *options, text=GOOD + line)
            self.assertEqual(code, 4, err)
            self.assertRegex(err, r"\Akvcli: line 2: key 'k{40}'\.\.\.: .{,260}\n\Z")

    def test_lines_after_a_refused_key(self):
        text = f"key,value\na,1\n{'k' * 5000},2\nb,3\n"
        code, out, err = self.command("import", "--json", text=text)
        self.assertEqual((code, json.loads(out)["written"]), (4, 2))
        self.assertIn("2 keys written; any of the lines 2 to 4 may be written", err)

    def test_ctrl_c(self):
        def read_and_interrupt(read):
            chunk = read()
            if b"last" in chunk:
                signal.raise_signal(signal.SIGINT)
            return maybeDeferred(lambda: chunk)

        self.patch(run, "Interruption", self.interruption)
        self.patch(threads, "deferToThread", read_and_interrupt)
        code, _, err = self.command("import", text=GOOD * 1000 + '{"key":"last","value":""}')
        self.assertEqual(code, 5, err)
        self.assertRegex(err, r"\Akvcli: interrupted; . keys? written, .*: repeat the import\n\Z")

    @staticmethod
    def interruption(_):
        return Interruption(lambda: None)

    def test_values_that_look_like_options(self):
        for value in ("-1e3", "-.5", "-5.", "-1.5E-3"):
            self.assertEqual(self.command("put", "n", value), (0, "", ""))
            self.assertEqual(self.command("get", "n")[1], f"{value}\n")
        code, out, err = self.command("batch", text="put n --ttl=5\nget n")
        self.assertEqual((code, out), (0, "--ttl=5\n"))
        self.assertIn("line 1: '--ttl=5' is taken as text", err)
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
        clients, make = [], run.Client.__init__

        def remember(client, *arguments, **options):
            clients.append(client)
            make(client, *arguments, **options)

        def read_and_close(read):
            chunk = read()
            if b"last" in chunk:
                clients[-1].close()
            return maybeDeferred(lambda: chunk)

        self.patch(run.Client, "__init__", remember)
        self.patch(threads, "deferToThread", read_and_close)
        code, _, err = self.command("import", text=GOOD * 1000 + '{"key":"last","value":""}')
        self.assertEqual(code, 5, err)
        self.assertRegex(err, r"up to line 1000; .*: repeat the import\n\Z")
