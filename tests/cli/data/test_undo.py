"""``kvcli export --from``, ``import --missing`` and ``delete --dry-run``."""

import errno
import io
import json
import os
import subprocess
import sys
import tempfile
import tracemalloc
from base64 import b64decode
from pathlib import Path
from unittest import mock

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.data import backup_export
from kvtwist.cli.data.importing import staging, transfer
from kvtwist.cli.show import Printer
from kvtwist.client.kv.kv import KV
from kvtwist.client.recipes.acquisition import unique_name
from kvtwist.core.cluster.policy import Policy
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.snapshot import Snapshot
from kvtwist.core.state.transactions import Intent
from kvtwist.errors import ConfigurationError
from kvtwist.storage import backup
from kvtwist.storage.backup import BackupHeader, BackupReader, BackupWriter
from kvtwist.storage.offline.reading import read_records
from tests.cli.data.test_import import GOOD, ClusterCommandTestCase, read, transfer_of
from tests.cli.test_main import CommandLineTestCase
from tests.cli.test_show import Console
from tests.gateway.gateways import Gateways
from tests.releases import FIXTURES
from tests.releases.stored import Stored
from tests.storage.test_transactions import PART

LOG_MS = 5000
MADE_MS = 1_700_000_000_000
HELPERS = (
    b"p:kvtwist-queue{p}:data:1",
    b"p:kvtwist-semaphore{p}:permit:1:0",
    b"p:kvtwist-waiter",
    b"kvtwist-index:p:kvtwist-queue{p}:",
)


def state_of(values, ttls_ms=()):
    state = PartitionState(1)
    state.revision, state.applied_index, state.log_time_ms = 1, 7, LOG_MS
    for key, value in values.items():
        state.put(key, (value, 1, LOG_MS + ttls_ms[key] if key in ttls_ms else 0))
    return state


def backup_of(*states, policy=None):
    stream = io.BytesIO()
    writer = BackupWriter(stream, BackupHeader("id", len(states), 1, 64, MADE_MS, "", policy))
    for number, state in enumerate(states):
        writer.write(number, 7, Snapshot(state.freeze()).chunks())
    writer.finish()
    return stream.getvalue()


def _bytes(fields, name):
    return fields[name].encode() if name in fields else b64decode(fields[f"{name}_base64"])


class ExportTests(CommandLineTestCase):
    def export(self, data, *arguments):
        """Value and TTL by key, and standard error."""
        code, out, err = self.kvcli("export", "--from=-", *arguments, stdin=data)
        self.assertEqual(code, 0, err)
        lines = [*map(json.loads, out.splitlines())]
        return {_bytes(x, "key"): (_bytes(x, "value"), x.get("ttl_seconds")) for x in lines}, err

    def assert_fails(self, data, code, says, *arguments):
        found, out, err = self.kvcli("export", "--from=-", *arguments, stdin=data)
        self.assertEqual((found, out, err.count("\n")), (code, "", 1), err)
        self.assertIn(says, err)

    def test_format_1(self):
        folder = FIXTURES / "9e09182"
        found, _ = self.export((folder / "backup").read_bytes(), "--expired")
        self.assertEqual(
            {key.hex(): value.hex() for key, (value, _) in found.items()},
            {
                key: row[0]
                for key, row in json.loads((folder / "expected.json").read_text())["backup"].items()
            },
        )

    def test_releases(self):
        for stored in map(Stored, ("0.1.0", "0.2.0", "0.3.0")):
            found, _ = self.export(stored.file("backup"), "--expired", "--helper-keys")
            records = stored.records("backup")
            self.assertEqual({*found}, {*records})
            for key, (value, _, ttl) in records.items():
                self.assertTrue(found[key][0] == value, key)  # a diff of long values takes minutes
                self.assertEqual(found[key][1] is None, ttl is None, key)

    def test_format_3(self):
        with mock.patch.object(backup, "HEADER_BYTES_MAX", 0):
            data = backup_of(state_of({b"a": b"1"}), policy=Policy())
        self.assertEqual(BackupReader(io.BytesIO(data)).format, 3)
        self.assertEqual(self.export(data)[0], {b"a": (b"1", None)})

    def test_prefix_and_binary_data(self):
        data = backup_of(state_of({b"p\xff": b"\xfe", b"q": b""}), state_of({b"p": b"\x1b"}))
        found, err = self.export(data, "p")
        self.assertEqual(found, {b"p\xff": (b"\xfe", None), b"p": (b"\x1b", None)})
        self.assertEqual(err, "kvcli: 2 keys from the backup of 2023-11-14 22:13:20 UTC\n")

    def test_ttls(self):
        self.patch(backup_export.time, "time_ns", lambda: (MADE_MS + 60_000) * 1_000_000)
        ttls = {b"before": 0, b"since": 60_000, b"alive": 60_001}
        data = backup_of(state_of(dict.fromkeys(ttls, b""), ttls))
        found, err = self.export(data)
        self.assertEqual(found, {b"alive": (b"", 0.001)})
        self.assertIn("left out 1 key whose TTL", err)
        self.assertEqual(
            self.export(data, "--expired")[0], {b"alive": (b"", 60.001), b"since": (b"", 60)}
        )

    def test_helper_keys_and_locks(self):
        values = dict.fromkeys((*HELPERS, b"lock", b"p:1"), unique_name())
        data = backup_of(state_of(values, {b"lock": 10**12}))
        found, err = self.export(data)
        self.assertEqual([*found], [b"p:1"])
        self.assertIn("5 keys (1 of lock waiters, 1 of locks, 2 of queues, 1 of semaphores)", err)
        self.assertEqual(self.export(data, "--helper-keys")[0].keys(), values.keys())

    def test_nothing_is_printed_of_a_bad_file(self):
        first, locked = state_of({b"a": b"1" * 9000}), state_of({})
        locked.transactions.lock((1, 3), Intent(7, 0, 0, PART))
        good = backup_of(first, state_of({b"b": b"2"}))
        for data, code, says in (
            (good[:-1], 1, "cut off"),
            (good[:-1] + bytes([good[-1] ^ 1]), 1, "damaged"),
            (good + b"x", 1, "after its end"),
            (backup_of(first, locked), 1, "transactions"),
            (GOOD.encode(), 2, "not a kvtwist backup"),
            (b"", 2, "empty"),
        ):
            self.assert_fails(data, code, says)
        self.assert_fails(good, 1, "digest", f"--digest={'0' * 64}")
        self.assert_fails(good, 2, "64 hexadecimal", "--digest=0")
        self.assertEqual(len(self.export(good, f"--digest={good[-32:].hex()}")[0]), 2)

    def test_no_room_for_the_output(self):
        def full(**_):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        self.patch(backup_export, "MEMORY_BYTES_MAX", 1)
        self.patch(tempfile, "TemporaryFile", full)
        self.assert_fails(backup_of(state_of({b"a": b"1"})), 74, "TMPDIR")

    def test_usage(self):
        self.assert_usage_error("export", "--expired", says="need --from")
        self.assert_usage_error("export", "--from=", says="empty")
        self.assert_usage_error("export", f"--from={self.mktemp()}", says="No such file")
        self.assert_usage_error("export", "--helper-keys", "--no-helper-keys", says="exclude")

    def test_needs_no_engine(self):
        path = Path(self.mktemp())
        path.write_bytes(backup_of(state_of({b"a": b"1"})))
        program = (
            "import sys; sys.modules['rocksdict'] = None; import kvtwist.cli.main as m; m.main()"
        )
        command = [sys.executable, "-c", program, "export", f"--from={path}"]
        self.assertEqual(
            read(subprocess.run(command, capture_output=True, text=True).stdout)[0],
            [(b"a", b"1", None)],
        )


class StreamTests(SynchronousTestCase):
    def test_a_killed_export_is_no_valid_input(self):
        whole = GOOD.encode() * 3
        for size in range(3, len(whole) + 2):
            self.patch(backup_export, "PIECE_BYTES", size)
            pieces = [*backup_export._pieces(io.BytesIO(whole))]
            self.assertEqual(b"".join(pieces), whole)
            self.assertLessEqual(max(map(len, pieces)), size)
            for count in range(1, len(pieces)):
                self.assertRaises(ConfigurationError, read, b"".join(pieces[:count]).decode())

    def test_memory_is_bounded(self):
        data = backup_of(state_of({b"%d" % n: bytes(10_000) for n in range(800)}))
        reader, keys = BackupReader(io.BytesIO(data)), []
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        read_records(reader, None, b"", lambda key, *_: keys.append(key))
        self.assertEqual(len(keys), 800)
        self.assertLess(tracemalloc.get_traced_memory()[1], len(data) / 4)


class MissingTests(ClusterCommandTestCase):
    def test_pipe(self):
        values = {b"p:1": b"old", b"p:2": b"old", b"p:3": b"old", b"q": b"old"}
        data = backup_of(state_of(values, {b"p:3": 900_000_000_000}))
        lines = self.kvcli("export", "--from=-", "p:", stdin=data)[1]
        self.command("put", "p:2", "new")
        said = self.command("import", "--missing", text=lines)
        self.assertEqual(said, (0, "2 keys written, 1 skipped as existing\n", ""))
        self.assertEqual(self.command("scan")[1], "p:1\told\np:2\tnew\np:3\told\n")
        self.assertIn("ttl_seconds", self.command("get", "p:3", "--json")[1])
        again = self.command("import", "--missing", "--json", text=lines)[1]
        self.assertEqual(json.loads(again), {"written": 0, "skipped": 3})

    def test_repeated_after_a_part(self):
        """As after Ctrl-C, with several chunks."""
        self.patch(staging, "CHUNK_KEYS", 7)
        self.patch(transfer, "GETS_AT_ONCE", 3)
        lines = [f"K{number}=1\n" for number in range(20)]
        self.command("import", "--missing", text="".join(lines[:12]))
        said = self.command("import", "--missing", text="".join(lines))[1]
        self.assertEqual(said, "8 keys written, 12 skipped as existing\n")

    def test_a_writer_comes_first(self):
        """Just before the import's write, whatever the import has read."""
        write = KV.add_many

        def overtaken(client, values):
            return client.put("c", "theirs").addCallback(lambda _: write(client, values))

        self.patch(KV, "add_many", overtaken)
        self.assertIn("1 skipped", self.command("import", "--missing", text=GOOD)[1])
        self.assertEqual(self.command("get", "c")[1], "theirs\n")

    def test_an_error_has_both_counts(self):
        self.command("put", "c", "new")
        text = GOOD + GOOD.replace("c", "d") + GOOD.replace("c", "k" * 5000)
        self.patch(staging.Staging, "longest", lambda _: [])  # as if only one node had the limit
        code, out, _ = self.command("import", "--missing", "--json", text=text)
        self.assertEqual((code, json.loads(out)["error"]), (4, "TooLarge"))
        self.assertEqual((json.loads(out)["written"], json.loads(out)["skipped"]), (1, 1))

    def test_failed_export(self):
        for options, says in (
            ([], "has failed or found none"),
            (["--json"], "wrote the input has failed"),
        ):
            lines = self.kvcli("export", "--from=-", *options, stdin=b"kvtwist backup\n")[1]
            code, out, err = self.command("import", "--missing", text=lines)
            self.assertEqual((code, out), (2, ""))
            self.assertRegex(err, says)

    def test_a_backup_as_input(self):
        code, _, err = self.kvcli("import", stdin=backup_of(state_of({})))
        self.assertEqual(code, 2)
        self.assertIn("kvcli export --from=FILE PREFIX | kvcli import --missing", err)


class GatewayTests(SynchronousTestCase):
    def test_missing(self):
        gateways, console = Gateways(1), Console(self)
        client = gateways.client(1)
        importing = transfer_of("a=old\nb=old", only_missing=True)
        self.addCleanup(importing.close)

        async def work():
            await client.put("a", "new")
            await importing.write(client, Printer(False))
            return [item.value async for item in client.scan("")]

        self.assertEqual(gateways.run(work()), [b"new", b"old"])
        self.assertEqual(console.out, "1 key written, 1 skipped as existing\n")


class DeleteTests(ClusterCommandTestCase):
    def test_dry_run(self):
        keys = ["p:\x1b", *(f"p:{n}" for n in range(10)), *map(bytes.decode, HELPERS)]
        self.command("import", text=json.dumps(dict.fromkeys(keys, "")))
        dry_run = ("delete", "--prefix=p:", "--dry-run")
        code, out, _ = self.command(*dry_run)
        self.assertEqual(code, 0)
        self.assertRegex(
            out,
            r"\A14 keys would be deleted\n  p:\\x1b\n(  p:\d\n){9}  and 4 more\n"
            r"Among them are 1 of lock waiters, 1 of queues, 1 of semaphores: .*\n\Z",
        )
        sample = [{"key": key} for key in keys[:10]]
        for options, count, helpers in (([], 14, 3), (["--no-helper-keys"], 11, 0)):
            self.assertEqual(
                json.loads(self.command(*dry_run, "--json", *options)[1]),
                {"deleted": 0, "would_delete": count, "helper_keys": helpers, "sample": sample},
            )
        self.assertEqual(self.command("count")[1], "15\n")
        self.assertEqual(self.command("delete", "--prefix=x", "--dry-run")[0], 1)

    def test_dry_run_of_one_key(self):
        self.command("put", "a", "1")
        self.assertEqual(self.command("delete", "a", "--dry-run")[0], 2)
        self.assertEqual(self.command("get", "a")[1], "1\n")

    def test_leaves_a_record(self):
        self.command("put", "p:1", "1")
        with capturedLogs() as events:
            self.assertEqual(
                self.command("delete", "--prefix=p:", "--yes"), (0, "1 key deleted\n", "")
            )
        self.assertIn("has deleted 1 key with the prefix 'p:'", " ".join(map(formatEvent, events)))
