"""``kvcli scan``, ``watch`` and ``delete --prefix``."""

from __future__ import annotations

import json
from functools import partial
from typing import Any

from twisted import internet
from twisted.internet.defer import CancelledError, Deferred

from kvtwist.cli.data import live_export, many_keys
from kvtwist.cli.data import one_key as data
from kvtwist.cli.data.watch import watch
from kvtwist.cli.show import Printer
from kvtwist.client.kv import kv as client_module
from kvtwist.errors import ConfigurationError, TooLarge
from tests.cli.test_commands import CommandTestCase
from tests.cli.test_show import Console
from tests.cluster import CLIENT_IP


class ManyKeysTests(CommandTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.result_of(self.client.put_many({"a:1": "one", "a:2": "two\nlines", b"b\xff": b"\xfe"}))

    def test_scan(self) -> None:
        """One line for each key. Bytes that are no text are escaped."""
        _, console = self.run_command(many_keys.scan, b"", False, None)
        self.assert_printed(console, "a:1\tone\na:2\ttwo\\nlines\nb\\xff\t\\xfe\n")
        _, console = self.run_command(many_keys.scan, b"a:", True, 1)
        self.assert_printed(console, "a:1\n")
        said = self.said(many_keys.scan, b"a:", True, 1)
        self.assertEqual(said, {"key": "a:1", "version": self.version_of(b"a:1")})

    def test_folders(self):
        scan = partial(many_keys.scan, separator=b":")
        self.assert_printed(self.run_command(scan, b"", False, None)[1], "a:\nb\\xff\t\\xfe\n")
        self.assertEqual(self.said(scan, b"", False, 1), {"folder": "a:"})

    def test_export_of_a_snapshot(self):
        plain = self.run_command(live_export.export, b"a:", False, False)[1].out
        self.assertEqual(self.run_command(live_export.export, b"a:", True, False)[1].out, plain)
        self.assertEqual(plain.count("\n"), 2)
        self.patch(client_module, "SNAPSHOT_BYTES_MAX", 200)
        self.assertRaises(TooLarge, self.run_command, live_export.export, b"a:", True, False)

    def test_scan_is_unambiguous(self) -> None:
        """Different keys print differently, and each line has one tab."""
        keys = [b"\t", b"\\t", b"\n", b"\\n", b"\x85", b"\\x85", b"\xc2\x85", b"\t\xff", b"\r"]
        self.result_of(self.client.put_many({b"x" + key: key for key in keys}))
        lines = self.run_command(many_keys.scan, b"x", False, None)[1].out.splitlines()
        self.assertEqual([line.count("\t") for line in {*lines}], [1] * len(keys))
        self.assertIn("x\\\\t\t\\\\t", lines)

    def watched(self, *arguments: Any, as_json: bool = False) -> str:
        """What ``kvcli watch`` prints while keys change."""
        self.patch(internet, "reactor", self.cluster.network.host(CLIENT_IP))
        console = Console(self)
        watching = Deferred.fromCoroutine(watch(self.client, Printer(as_json), *arguments))
        self.cluster.run(0.5)
        for key, value in (("a:1", "new\n"), ("a:12", "other"), ("b", b"\xfe")):
            self.result_of(self.client.put(key, value))
        self.result_of(self.client.delete("a:1"))
        self.cluster.run(0.5)
        self.assertNoResult(watching)
        watching.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
        return console.out

    def test_watch(self) -> None:
        """One line for each change of the key."""
        self.assertEqual(self.watched(b"a:1"), "put\ta:1\tnew\\n\ndeleted\ta:1\n")
        lines = self.watched(None, "a:", as_json=True).splitlines()
        found = [json.loads(line) for line in lines]
        self.assertEqual({each["key"] for each in found}, {"a:1", "a:12"})
        self.assertEqual([*found[0]], ["change", "key", "value", "version"])
        self.assertEqual(len(self.watched(None, "").splitlines()), 4)

    def test_delete(self) -> None:
        """All keys with the prefix are deleted, and no others."""
        code, console = self.run_command(data.delete, None, None, "a:")
        self.assertEqual((code, console.out), (0, "2 keys deleted\n"))
        _, console = self.run_command(many_keys.scan, b"", True, None)
        self.assert_printed(console, "b\\xff\n")
        code, console = self.run_command(data.delete, None, None, "a:")
        self.assertEqual((code, console.out), (1, "0 keys deleted\n"))

    def test_empty_prefix(self) -> None:
        """An empty prefix, such as that of an unset variable, deletes nothing."""
        error = self.assertRaises(ConfigurationError, self.run_command, data.delete, None, None, "")
        self.assertIn("would delete all keys", str(error))
