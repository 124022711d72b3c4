"""The output of ``kvcli``'s commands, with a cluster in a simulated network."""

from __future__ import annotations

import base64
import io
import json
import sys
from collections.abc import Callable, Coroutine
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cluster import ring as cluster_commands
from kvtwist.cli.cluster.status import status
from kvtwist.cli.data import batch
from kvtwist.cli.data import one_key as data
from kvtwist.cli.input_lines import Source
from kvtwist.cli.show import Printer
from kvtwist.client import Client, Put, Record
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.ring import RING_SIZE, Ring, hash_bytes
from kvtwist.errors import (
    ConfigurationError,
    KvtwistError,
    NotANumber,
    OutOfRange,
    TooLarge,
    Unavailable,
    VersionMismatch,
)
from kvtwist.node.limits import Limits
from tests.cli.test_show import Console
from tests.cluster import PORT, MemoryCluster, ip_of
from tests.durable import DurableCluster

PEERS = "10.0.0.1:8001,10.0.0.2:8001,10.0.0.3:8001"

Command = Callable[..., Coroutine[Any, Any, int]]


def ring_of(topology: Topology) -> Ring:
    """The ring that the first placement was made with."""
    names = [member.name for member in topology.members]
    return Ring(names, topology.settings.tokens_per_member)


class CommandTestCase(SynchronousTestCase):
    """Runs commands with a cluster of three nodes."""

    size = 3

    def setUp(self) -> None:
        """Start the cluster."""
        self.cluster = self.make_cluster()
        self.cluster.found()
        self.client = self.cluster.client()

    def make_cluster(self) -> MemoryCluster:
        """Return a cluster that was not started."""
        return MemoryCluster(self.size, limits=Limits(value_bytes_max=1000))

    def run_command(
        self,
        command: Command,
        *arguments: object,
        client: Client | None = None,
        as_json: bool = False,
    ) -> tuple[int, Console]:
        """Return the exit code and the output of *command*."""
        console = Console(self)
        work = command(client or self.client, Printer(as_json), *arguments)
        code = self.result_of(Deferred.fromCoroutine(work))
        assert isinstance(code, int), code
        return code, console

    def said(self, command: Command, *arguments: object, code: int = 0) -> dict[str, Any]:
        """Return the JSON object that *command* prints. It must exit with *code*."""
        seen, console = self.run_command(command, *arguments, as_json=True)
        self.assertEqual(seen, code)
        self.assertEqual(console.out.count("\n"), 1, console.out)
        said = json.loads(console.out)
        assert isinstance(said, dict), said
        return said

    def result_of(self, deferred: Deferred[Any]) -> Any:
        """Return the result of *deferred*, in virtual time."""
        return self.cluster.network.result_of(deferred)

    def version_of(self, key: bytes) -> int:
        """Return the version of the record under *key*."""
        record = self.result_of(self.client.get(key))
        assert isinstance(record, Record), record
        return record.version

    def assert_printed(self, console: Console, out: str = "", err: str = "") -> None:
        """Check the whole output."""
        self.assertEqual((console.out, console.err), (out, err))


class StaleTests(CommandTestCase):
    """``get --stale``."""

    def make_cluster(self) -> MemoryCluster:
        """Return a cluster with disks that was not started."""
        return DurableCluster(self.size, 4)

    def test_without_a_majority(self) -> None:
        """It prints the value, although no other read is possible."""
        self.run_command(data.put, b"user:42", b"alice")
        self.cluster.run(0.2)
        for number in (1, 2):
            self.cluster.crash(number)
        code, console = self.run_command(data.get, b"user:42", False, True)
        self.assertEqual(code, 0)
        self.assert_printed(console, "alice\n")
        self.assertRaises(Unavailable, self.run_command, data.get, b"user:42", False, False)


class DataTests(CommandTestCase):
    """``put``, ``get``, ``delete``, ``incr`` and ``cas``."""

    def test_put(self) -> None:
        """``put`` stores the value, and prints nothing."""
        code, console = self.run_command(data.put, b"user:42", b"alice")
        self.assertEqual(code, 0)
        self.assert_printed(console)
        self.assertEqual(self.result_of(self.client.get(b"user:42")).value, b"alice")

    def test_put_json(self) -> None:
        """``put --json`` prints the new version."""
        said = self.said(data.put, b"user:42", b"alice")
        self.assertEqual(said, {"key": "user:42", "version": self.version_of(b"user:42")})

    def test_put_through_any_node(self) -> None:
        """A client can put and get any key through any node."""
        for number in (1, 2, 3):
            key = self.cluster.key_of(number).encode()
            for asked in (1, 2, 3):
                client = self.cluster.client(asked)
                code, _ = self.run_command(data.put, key, b"%d" % asked, client=client)
                self.assertEqual(code, 0)
                _, console = self.run_command(data.get, key, False, client=client)
                self.assert_printed(console, f"{asked}\n")

    def test_put_too_large(self) -> None:
        """A value over the limit is refused, and the error names the limit."""
        with self.assertRaises(TooLarge) as caught:
            self.run_command(data.put, b"k", b"x" * 1001)
        self.assertIn("value_bytes_max", str(caught.exception))

    def test_get(self) -> None:
        """``get`` prints the value."""
        self.run_command(data.put, b"k", "caf\u00e9".encode())
        code, console = self.run_command(data.get, b"k", False)
        self.assertEqual(code, 0)
        self.assert_printed(console, "caf\u00e9\n")

    def test_get_json(self) -> None:
        """``get --json`` prints value and version."""
        self.run_command(data.put, b"k", b"v")
        self.assertEqual(
            self.said(data.get, b"k", False),
            {"key": "k", "value": "v", "version": self.version_of(b"k")},
        )

    def test_get_nothing(self) -> None:
        """For a missing key, ``get`` exits with 1 and prints one line of error."""
        for as_json in (False, True):
            code, console = self.run_command(data.get, b"no\x1bkey", False, as_json=as_json)
            self.assertEqual(code, 1)
            self.assert_printed(console, err="kvcli: no\\x1bkey: not found\n")

    def test_get_empty(self) -> None:
        """An empty value is printed as an empty line, and the exit code is 0."""
        self.run_command(data.put, b"k", b"")
        code, console = self.run_command(data.get, b"k", False)
        self.assertEqual(code, 0)
        self.assert_printed(console, "\n")
        self.assertEqual(self.said(data.get, b"k", False)["value"], "")

    def test_binary_value(self) -> None:
        """``--raw`` and ``--json`` return the exact bytes."""
        value = b"\x00\xff\x1b[2J\r\n"
        self.run_command(data.put, b"k", value)
        _, console = self.run_command(data.get, b"k", True)
        self.assertEqual((console.raw, console.err), (value, ""))
        said = self.said(data.get, b"k", False)
        self.assertEqual(base64.b64decode(said["value_base64"]), value)
        self.assertNotIn("value", said)

    def test_a_file_gets_the_exact_bytes(self) -> None:
        """Nothing is added to a value that is no plain text."""
        for value in (
            bytes(range(256)),
            "Gr\u00fc\u00dfe\nline two\n".encode("latin-1"),
            b"valid UTF-8\0\0",
            b"\x1b[31mred\x1b[0m",
            "a\u202eb".encode(),
            b"a\rb",
        ):
            self.run_command(data.put, b"k", value)
            code, console = self.run_command(data.get, b"k", False)
            self.assertEqual((code, console.raw, console.err), (0, value, ""))

    def test_line_ends(self) -> None:
        """A file gets them unchanged. A terminal shows escapes."""
        value = "a=\u00e9\r\nb=C:\\r\r\n".encode()
        self.run_command(data.put, b"k", value)
        _, console = self.run_command(data.get, b"k", False)
        self.assertEqual((console.raw, console.err), (value + b"\n", ""))
        console = Console(self)
        self.patch(sys.stdout, "isatty", lambda: True)
        Printer(False).value(b"\x1b\r\n")
        self.assert_printed(console, "\\x1b\\r\n\n")

    def test_binary_key(self) -> None:
        """A key that is not text can be written and read."""
        self.assertIn("key_base64", self.said(data.put, b"\xff\x00", b"v"))
        code, console = self.run_command(data.get, b"\xff\x00", False)
        self.assertEqual(code, 0)
        self.assert_printed(console, "v\n")

    def test_delete(self) -> None:
        """``delete`` removes the key, and prints nothing."""
        self.run_command(data.put, b"k", b"v")
        code, console = self.run_command(data.delete, b"k", None)
        self.assertEqual(code, 0)
        self.assert_printed(console)
        self.assertIsNone(self.result_of(self.client.get(b"k")))

    def test_delete_nothing(self) -> None:
        """``delete`` exits with 1 if there is no such key."""
        code, console = self.run_command(data.delete, b"k", None)
        self.assertEqual(code, 1)
        self.assert_printed(console, err="kvcli: k: not found\n")

    def test_delete_json(self) -> None:
        """``delete --json`` prints whether the key was deleted."""
        self.run_command(data.put, b"k", b"v")
        self.assertEqual(self.said(data.delete, b"k", None), {"key": "k", "deleted": True})
        self.assertEqual(self.said(data.delete, b"k", None, code=1), {"key": "k", "deleted": False})

    def test_delete_a_version(self) -> None:
        """``delete --version`` does not delete a newer value."""
        self.run_command(data.put, b"k", b"v")
        old = self.version_of(b"k")
        self.run_command(data.put, b"k", b"w")
        with self.assertRaises(VersionMismatch):
            self.run_command(data.delete, b"k", old)
        self.assertEqual(self.result_of(self.client.get(b"k")).value, b"w")
        code, _ = self.run_command(data.delete, b"k", self.version_of(b"k"))
        self.assertEqual(code, 0)

    def test_incr(self) -> None:
        """``incr`` prints the new number."""
        for delta, shown in ((1, "1\n"), (41, "42\n"), (-50, "-8\n")):
            code, console = self.run_command(data.incr, b"k", delta)
            self.assertEqual(code, 0)
            self.assert_printed(console, shown)
        said = self.said(data.incr, b"k", 8)
        self.assertEqual(said, {"key": "k", "number": 0, "version": self.version_of(b"k")})
        self.assertEqual(self.result_of(self.client.get(b"k")).value, b"0")

    def test_incr_of_no_number(self) -> None:
        """``incr`` refuses a value that is not a number, and a sum out of range. The value
        stays."""
        for value in (b"", b"1.5", b"07", b"-0", b"text"):
            self.run_command(data.put, b"k", value)
            with self.assertRaises(NotANumber) as caught:
                self.run_command(data.incr, b"k", 1)
            self.assertEqual(caught.exception.version, self.version_of(b"k"))
            self.assertEqual(self.result_of(self.client.get(b"k")).value, value)
        self.run_command(data.put, b"k", b"%d" % ((1 << 63) - 1))
        with self.assertRaises(OutOfRange):
            self.run_command(data.incr, b"k", 1)

    def test_cas(self) -> None:
        """``cas`` prints the new version, which the next ``cas`` can use."""
        code, console = self.run_command(data.cas, b"k", b"v", 0)
        self.assertEqual(code, 0)
        self.assert_printed(console, f"{self.version_of(b'k')}\n")
        code, console = self.run_command(data.cas, b"k", b"w", self.version_of(b"k"))
        self.assertEqual(code, 0)
        self.assert_printed(console, f"{self.version_of(b'k')}\n")
        self.assertEqual(self.result_of(self.client.get(b"k")).value, b"w")

    def test_cas_json(self) -> None:
        """``cas --json`` prints the new version."""
        said = self.said(data.cas, b"k", b"v", 0)
        self.assertEqual(said, {"key": "k", "version": self.version_of(b"k")})

    def test_cas_mismatch(self) -> None:
        """C4: ``cas`` at another version writes nothing, and reports the current version."""
        self.run_command(data.put, b"k", b"v")
        version = self.version_of(b"k")
        for wanted in (0, version + 1):
            with self.assertRaises(VersionMismatch) as caught:
                self.run_command(data.cas, b"k", b"w", wanted)
            error = caught.exception
            self.assertEqual((error.version, error.value), (version, b"v"))
            self.assertIn(f"at version {version}", str(error))
        self.assertEqual(self.result_of(self.client.get(b"k")).value, b"v")

    def test_cas_of_nothing(self) -> None:
        """C4: ``cas`` with a version does not create a missing key."""
        with self.assertRaises(VersionMismatch) as caught:
            self.run_command(data.cas, b"k", b"w", 7)
        self.assertEqual((caught.exception.version, caught.exception.value), (0, None))
        self.assertIn("does not exist", str(caught.exception))
        self.assertIsNone(self.result_of(self.client.get(b"k")))


class TimeToLiveTests(CommandTestCase):
    """``put --ttl`` and ``touch``."""

    def test_time_to_live(self) -> None:
        """A key disappears after its time, and a touch sets another one."""
        self.run_command(data.put, b"k", b"v", 100.0)
        said = self.said(data.get, b"k", False)
        self.assertEqual(round(said["ttl_seconds"]), 100)
        self.assertEqual(self.said(data.touch, b"k", 5.0), {"key": "k", "touched": True})
        self.cluster.run(5)
        code, console = self.run_command(data.touch, b"k", None)
        self.assertEqual((code, console.err), (1, "kvcli: k: not found\n"))


def parse_batch(text):
    return batch.parse(Source(io.BytesIO(text.encode())))


class BatchTests(CommandTestCase):
    """``kvcli batch``."""

    def run_batch(self, text: str, as_json: bool = False) -> tuple[int, Console]:
        """Return the exit code and the output."""
        return self.run_command(batch.carry_out, *parse_batch(text), as_json=as_json)

    def test_results(self) -> None:
        """The results of gets and increments are printed, in their order."""
        text = """
            # the first batch of a cart
            if {cart:7}:total 0
            put {cart:7}:total 15 --ttl 1h
            put {cart:7}:note 'two words'
            incr {cart:7}:items
            incr {cart:7}:items 4
            get {cart:7}:note
            touch {cart:7}:note never
            delete {cart:7}:none
        """
        code, console = self.run_batch(text)
        self.assertEqual((code, console.out), (0, "1\n5\ntwo words\n"))
        self.assertEqual(console.err, "kvcli: {cart:7}:none: not found\n")

    def test_json(self) -> None:
        """With ``--json``, each operation has an object."""
        text = "put k 1\nincr k\nget k\ntouch k 1s\ndelete k\nget k"
        _, console = self.run_batch(text, as_json=True)
        said = [json.loads(line) for line in console.out.splitlines()]
        first = said[0]["version"]
        self.assertEqual(
            said,
            [
                {"key": "k", "version": first},
                {"key": "k", "number": 2, "version": first + 1},
                {"key": "k", "value": "2", "version": first + 1},
                {"key": "k", "touched": True},
                {"key": "k", "deleted": True},
                {"key": "k", "version": 0},
            ],
        )

    def test_binary_values(self) -> None:
        """The bytes are exact, and a line end keeps the results apart."""
        self.result_of(self.client.put("k", b"\xff\0"))
        _, console = self.run_batch("get k\nget k")
        self.assertEqual((console.raw, console.err), (b"\xff\0\n" * 2, ""))

    def test_unusual_values(self) -> None:
        """A value keeps a # and all separators but the line end."""
        for value in ("http://a/#b", "#ff0000", "a\x0c", "a\x85b", "a\u2028"):
            (put,), _ = parse_batch(f"put k '{value}'\r\n")
            self.assertEqual(put, Put(b"k", value.encode()))
        (put,), _ = parse_batch("put k http://a/#b")
        self.assertEqual(put, Put(b"k", b"http://a/#b"))

    def test_spellings_of_the_shell(self) -> None:
        """What the shell takes means the same here."""
        for spelled, plain in (
            ("PUT k v --ttl=90", "put k v --ttl 1m30s"),
            ("kvcli put --ttl 1s -- k -v", "put k -v --ttl 1s"),
            ("incr k --by=-2", "incr k -2"),
            ("IF k ANY", "if k any"),
        ):
            self.assertEqual(parse_batch(spelled), parse_batch(plain))
        for line, value in (("put k -- --ttl", b"--ttl"), ("put k --", b"--"), ("put k -v", b"-v")):
            self.assertEqual(parse_batch(line)[0], [Put(b"k", value)])

    def test_wrong_lines(self) -> None:
        """The error of a wrong line names it, and says what is expected."""
        for line, says in (
            ("put k", "no operation"),
            ("put", "no operation"),
            ("get", "no operation"),
            ("incr", "no operation"),
            ("set k v", "no operation"),
            ("put k 'v", "quotation"),
            ("put k --ttl=5", "an option stands in place of an argument"),
            ("put k --KEEP-TTL", "an option stands in place of an argument"),
            ("put k --tll=5", "an option that does not exist"),
            ("put k two words", "quote a word that has spaces"),
            ("incr --by=2", "an option stands in place of an argument"),
            ('put k {"a":1}', "put JSON in single quotes"),
            ("if k", "if KEY VERSION"),
            ("if k x", "no whole number"),
            ("if k -1", "no whole number"),
            ("incr k 1.5", "no whole number"),
            ("incr k " + "9" * 5000, "no whole number"),
            ("touch k 5x", "no duration"),
        ):
            with self.assertRaises(ConfigurationError) as raised:
                parse_batch(f"get k\n{line}")
            self.assertIn("line 2", str(raised.exception))
            self.assertIn(says, str(raised.exception))
        self.assertRaises(ConfigurationError, parse_batch, "# nothing\n")


class WhereTests(CommandTestCase):
    """``kvcli where``."""

    def preferred(self, key: bytes) -> list[str]:
        """Return the preference list of the key's partition, according to the ring alone."""
        topology = self.cluster.nodes[1].cluster.founded()
        start = topology.partition_of(key) * (RING_SIZE // 16)
        return list(ring_of(topology).preference_list(start))

    def table(self, key: bytes) -> dict[str, str]:
        """Return the printed values by their labels."""
        code, console = self.run_command(cluster_commands.where, key, PEERS)
        self.assertEqual((code, console.err), (0, ""))
        return {line[:17].rstrip(): line[17:] for line in console.out.splitlines()}

    def test_where(self) -> None:
        """``where`` shows the partition, the owner and the replicas of a key."""
        for number in (1, 2, 3):
            key = self.cluster.key_of(number).encode()
            shown = self.table(key)
            self.assertEqual(shown["key"], key.decode())
            self.assertEqual(shown["ring position"], f"{hash_bytes(key)} of 2^32")
            self.assertEqual(shown["partition"], f"{hash_bytes(key) * 16 >> 32} of 16")
            self.assertEqual(shown["owner"], f"node-{number} at {ip_of(number)}:{PORT}")
            replicas = shown["replicas"].split(", ")
            self.assertEqual(replicas[0], f"node-{number}")
            self.assertEqual(sorted(replicas), ["node-1", "node-2", "node-3"])
            self.assertEqual(shown["preference list"].split(", "), self.preferred(key))

    def test_tag(self) -> None:
        """Keys with the same tag have the same partition, and the output shows the tag."""
        tagged, plain = self.table(b"{user:42}.mail"), self.table(b"user:42")
        self.assertEqual(
            tagged["ring position"], f"{hash_bytes(b'user:42')} of 2^32, by its hash tag 'user:42'"
        )
        for label in ("partition", "owner", "replicas", "preference list"):
            self.assertEqual(tagged[label], plain[label])
        self.assertNotIn("tag", plain["ring position"])

    def test_hostile_key(self) -> None:
        """Control characters in a key do not reach the terminal."""
        _, console = self.run_command(cluster_commands.where, b"\x1b[2J{\x1b[3J}", PEERS)
        self.assertNotIn("\x1b", console.out)

    def test_json(self) -> None:
        """The JSON object has the address of the key's owner."""
        key = self.cluster.key_of(2).encode()
        said = self.said(cluster_commands.where, key, PEERS)
        followers = said["replicas"][1:]
        self.assertEqual(sorted(followers), ["node-1", "node-3"])
        (state,) = said.pop("replica_states")
        self.assertEqual((state["member"], state["absent"]), ("node-2", None))
        self.assertEqual(
            said,
            {
                "key": key.decode(),
                "position": hash_bytes(key),
                "address": "10.0.0.2:8001",
                "partition": hash_bytes(key) * 16 >> 32,
                "group": None,
                "available": True,
                "why": None,
                "owner": "node-2",
                "leader": "node-2",
                "term": 0,
                "commit": 0,
                "voters": 1,
                "needed": 1,
                "present": 1,
                "key_count": 0,
                "replicas": ["node-2", *followers],
                "preference_list": self.preferred(key),
            },
        )

    def test_owner_down(self) -> None:
        """If the owner is down, the key is not available, and the reason is shown."""
        key = self.cluster.key_of(3).encode()
        self.assertEqual(self.table(key)["available"], "yes")
        self.cluster.crash(3)
        self.cluster.run(2)
        why = "node-3, which has the only replica, cannot be reached (connection refused)"
        self.assertEqual(self.table(key)["available"], f"no: {why}")
        said = self.said(cluster_commands.where, key, PEERS)
        self.assertEqual((said["available"], said["why"], said["leader"]), (False, why, None))

    def test_all_down(self) -> None:
        """If all nodes are down, one error comes soon."""
        for number in (1, 2, 3):
            self.cluster.crash(number)
        before = self.cluster.network.clock.now
        with self.assertRaises(Unavailable) as caught:
            self.run_command(cluster_commands.where, b"k", PEERS)
        self.assertLess(self.cluster.network.clock.now - before, 1.5)
        for number in (1, 2, 3):
            self.assertIn(f"{ip_of(number)}:8001 (connection refused)", str(caught.exception))
        self.assertNotIn("\n", str(caught.exception))

    def test_nothing_is_written(self) -> None:
        """``where`` does not create the key."""
        self.table(b"k")
        self.assertIsNone(self.result_of(self.client.get(b"k")))


class LoneTests(CommandTestCase):
    """A cluster of one."""

    size = 1

    def test_status(self) -> None:
        """The status of a single node is in correct English."""
        self.run_command(data.put, b"k", b"v")
        code, console = self.run_command(status, "10.0.0.1:8001", False)
        self.assertEqual(code, 0)
        self.assertIn(": 1 member, 16 partitions, 1 key\n", console.out)

    def test_where(self) -> None:
        """A single member is once on the preference list."""
        said = self.said(cluster_commands.where, b"k", "10.0.0.1:8001")
        self.assertEqual((said["replicas"], said["preference_list"]), (["node-1"], ["node-1"]))

    def test_ring(self) -> None:
        """A single member owns the whole ring."""
        (member,) = self.said(cluster_commands.ring)["members"]
        self.assertEqual((member["share"], member["token_share"]), (1.0, 1.0))


class UnfoundedTests(CommandTestCase):
    """A cluster that was not founded, because its third node is missing."""

    def setUp(self) -> None:
        """Start two of three nodes."""
        self.cluster = self.make_cluster()
        self.cluster.start(1, 2)
        self.cluster.run(2)
        self.client = self.cluster.client(timeout_seconds=1.0)

    def test_status(self) -> None:
        """``status`` names the missing node."""
        code, console = self.run_command(status, PEERS, False)
        self.assertEqual(code, 3)
        refused = "10.0.0.3:8001 (connection refused)"
        self.assertEqual(
            console.out.splitlines(),
            [
                "There is no cluster yet.",
                f"node-1 and node-2 wait for {refused}.",
                "",
                "10.0.0.3:8001: connection refused",
            ],
        )

    def test_status_json(self) -> None:
        """``status --json`` tells that the cluster is not founded."""
        said = self.said(status, "10.0.0.1:8001", False, code=3)
        (node,) = said["nodes"]
        self.assertEqual(said["founded"], False)
        self.assertEqual(said["summary"]["text"], "There is no cluster yet.")
        self.assertEqual((node["name"], node["answers"], node["cluster_id"]), ("node-1", True, ""))
        self.assertEqual(node["waiting_for"], ["10.0.0.3:8001 (connection refused)"])

    def test_everything_else(self) -> None:
        """All other commands fail with an error that names the missing node."""
        for command, arguments in (
            (data.put, (b"k", b"v")),
            (data.get, (b"k", False)),
            (data.delete, (b"k", None)),
            (data.cas, (b"k", b"v", 0)),
            (cluster_commands.where, (b"k", PEERS)),
            (cluster_commands.ring, ()),
        ):
            with self.assertRaises(KvtwistError) as caught:
                self.run_command(command, *arguments)
            self.assertIsInstance(caught.exception, Unavailable)
            self.assertIn("10.0.0.3:8001", str(caught.exception))


class RingTests(CommandTestCase):
    """``kvcli ring``."""

    def test_picture(self) -> None:
        """The picture shows the members and partitions of the running cluster."""
        code, console = self.run_command(cluster_commands.ring)
        self.assertEqual((code, console.err), (0, ""))
        topology = self.cluster.nodes[1].cluster.founded()
        for mark, name in (("A", "node-1"), ("B", "node-2"), ("C", "node-3")):
            owned = topology.placement.owned(name)
            self.assertRegex(console.out, rf"{mark}  {name} +{owned}  {owned / 16:.1%}\n")
        self.assertIn("16 partitions, clockwise", console.out)

    def test_json(self) -> None:
        """The JSON object has the owner of each partition."""
        said = self.said(cluster_commands.ring)
        topology = self.cluster.nodes[1].cluster.founded()
        owners = [topology.owner(partition).name for partition in range(16)]
        self.assertEqual(said["owners"], owners)
        self.assertEqual(
            (said["cluster_id"], said["epoch"], said["partitions"], said["tokens_per_member"]),
            (topology.cluster_id, 1, 16, topology.settings.tokens_per_member),
        )
        for number, member in enumerate(said["members"], start=1):
            name = f"node-{number}"
            self.assertEqual(
                member,
                {
                    "name": name,
                    "address": f"{ip_of(number)}:{PORT}",
                    "partitions": owners.count(name),
                    "share": owners.count(name) / 16,
                    "token_share": ring_of(topology).share(name),
                },
            )
        self.assertEqual(sum(member["share"] for member in said["members"]), 1)
        self.assertAlmostEqual(sum(member["token_share"] for member in said["members"]), 1)
