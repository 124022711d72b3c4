"""``kvcli scan``, ``export``, ``import`` and ``delete --prefix``."""

from __future__ import annotations

import io
import json
import sys
from typing import Any
from unittest import mock

from twisted.internet import threads
from twisted.internet.defer import CancelledError, Deferred, succeed

from kvtwist.cli.data import many_keys
from kvtwist.cli.data import one_key as data
from kvtwist.cli.show import Printer
from kvtwist.errors import ConfigurationError
from tests.cli.test_commands import CommandTestCase
from tests.cli.test_show import Console


class ManyKeysTests(CommandTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.result_of(self.client.put_many({"a:1": "one", "a:2": "two\nlines", b"b\xff": b"\xfe"}))

    def import_(self, text: bytes, **options: Any) -> tuple[int, Console]:
        self.patch(threads, "deferToThread", lambda read: succeed(read()))
        with mock.patch.object(sys, "stdin", io.TextIOWrapper(io.BytesIO(text))):
            return self.run_command(many_keys.import_, **options)

    def test_scan(self) -> None:
        """One line for each key. Bytes that are no text are escaped."""
        _, console = self.run_command(many_keys.scan, b"", False, None)
        self.assert_printed(console, "a:1\tone\na:2\ttwo\\nlines\nb\\xff\t\\xfe\n")
        _, console = self.run_command(many_keys.scan, b"a:", True, 1)
        self.assert_printed(console, "a:1\n")
        said = self.said(many_keys.scan, b"a:", True, 1)
        self.assertEqual(said, {"key": "a:1", "version": self.version_of(b"a:1")})

    def test_export_and_import(self) -> None:
        """What is exported can be imported, with the times to live that are left."""
        self.result_of(self.client.put("login", "alice", ttl_seconds=100))
        _, console = self.run_command(many_keys.export, b"")
        lines = console.out.splitlines()
        self.assertEqual(len(lines), 4)
        self.assertEqual(json.loads(lines[2])["key_base64"], "Yv8=")
        self.result_of(self.client.delete_many(["a:1", "a:2", b"b\xff", "login"]))
        code, console = self.import_(console.out.encode())
        self.assertEqual((code, console.out), (0, "4 keys written\n"))
        self.assertEqual(self.result_of(self.client.get(b"b\xff")).value, b"\xfe")
        self.assertEqual(self.result_of(self.client.get("a:2")).value, b"two\nlines")
        self.assertIsNone(self.result_of(self.client.get("a:1")).ttl_seconds)
        self.assertTrue(90 < self.result_of(self.client.get("login")).ttl_seconds <= 100)

    def test_import_of_something_else(self) -> None:
        """The error names the line, and says what was written."""
        good = b'{"key": "c", "value": "1"}\n'
        for line, why in (
            (b"hello", "Expecting value"),
            (b"[1]", "no attribute"),
            (b"{}", "it has no key"),
            (b'{"key": "a"}', "it has no value"),
            (b'{"key": "a", "value_base64": "?"}', "its value_base64 is damaged"),
            (b'{"key": "a", "value": "1", "ttl_seconds": -1}', "more than 0"),
            (b'{"key": "a", "value": "1", "ttl_seconds": 1e999}', "at most"),
            (b'{"key": "a", "value": "1", "ttl_seconds": true}', "not bool"),
            (b'{"key": "a", "value": "1", "ttl_seconds": "x"}', "not str"),
            (b'{"key": "\xff"}', "can't decode"),
        ):
            error = self.assertRaises(ConfigurationError, self.import_, good * 3 + line)
            self.assertIn("line 4 is no line of kvcli export", str(error))
            self.assertIn(why, str(error))

    def watched(self, *arguments: Any, as_json: bool = False) -> str:
        """What ``kvcli watch`` prints while keys change."""
        console = Console(self)
        watching = Deferred.fromCoroutine(
            many_keys.watch(self.client, Printer(as_json), *arguments)
        )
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
