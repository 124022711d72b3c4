"""Every command, sent by every kind of caller: the table of `docs/operations/security.md`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from twisted.internet.protocol import Factory
from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.raft import Configuration
from kvtwist.core.rights import Kind, Principal
from kvtwist.core.state import operations
from kvtwist.core.state.commands import VersionCondition
from kvtwist.errors import HelloRefused
from kvtwist.testing.network import Host
from kvtwist.wire import commands
from kvtwist.wire.amp.boxes import ASK, ERROR_CODE, Box, BoxReader, write_box
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.codecs.fragments import cut
from kvtwist.wire.commands import COMMANDS
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.link.secure_endpoint import SecureEndpoint
from kvtwist.wire.net.endpoint import endpoint
from kvtwist.wire.tls import Tls
from tests.certificates import CarelessTls, Certificates
from tests.cluster import CLIENT_IP
from tests.durable import DurableCluster
from tests.wire.loopback import WIDE_OPEN, RawPeer

TABLE = """
                  plain  none  foreign  ended  revoked  reads  writes  other  admin  node
Hello             yes    -     -        -      -        yes    yes     yes    yes    yes
Ping              yes    -     -        -      -        yes    yes     yes    yes    yes
Tunnel            yes    -     -        -      -        yes    yes     yes    yes    yes
Unpark            yes    -     -        -      -        yes    yes     yes    yes    yes
Fragment          yes    -     -        -      -        yes    yes     yes    yes    yes
GetBootstrapState yes    -     -        -      -        no     no      no     no     yes
DescribeTopology  yes    -     -        -      -        yes    yes     yes    yes    yes
GetEpoch          yes    -     -        -      -        yes    yes     yes    yes    yes
ReadClock         yes    -     -        -      -        yes    yes     yes    yes    yes
Gossip            yes    -     -        -      -        no     no      no     no     yes
ReadTopology      yes    -     -        -      -        no     no      no     yes    yes
ChangeMap         yes    -     -        -      -        no     no      no     yes    yes
Status            yes    -     -        -      -        yes    yes     yes    yes    yes
DescribeReplicas  yes    -     -        -      -        yes    yes     yes    yes    yes
DescribeDisks     yes    -     -        -      -        yes    yes     yes    yes    yes
ReadEvents        yes    -     -        -      -        yes    yes     yes    yes    yes
SampleLoad        yes    -     -        -      -        no     no      no     yes    yes
NotePrefixDelete  yes    -     -        -      -        no     yes     no     yes    yes
Get               yes    -     -        -      -        yes    yes     no     yes    yes
Put               yes    -     -        -      -        no     yes     no     yes    yes
Delete            yes    -     -        -      -        no     yes     no     yes    yes
CompareAndSet     yes    -     -        -      -        no     yes     no     yes    yes
Increment         yes    -     -        -      -        no     yes     no     yes    yes
Touch             yes    -     -        -      -        no     yes     no     yes    yes
Batch             yes    -     -        -      -        no     yes     no     yes    yes
Transaction       yes    -     -        -      -        no     yes     no     yes    yes
OpenSession       yes    -     -        -      -        no     yes     no     yes    yes
GetMany           yes    -     -        -      -        yes    yes     no     yes    yes
ObserveKeys       yes    -     -        -      -        yes    yes     no     yes    yes
PutMany           yes    -     -        -      -        no     yes     no     yes    yes
AddMany           yes    -     -        -      -        no     yes     no     yes    yes
DeleteMany        yes    -     -        -      -        no     yes     no     yes    yes
Scan              yes    -     -        -      -        yes    yes     no     yes    yes
ScanReverse       yes    -     -        -      -        yes    yes     no     yes    yes
ScanMany          yes    -     -        -      -        yes    yes     no     yes    yes
ReadChanges       yes    -     -        -      -        yes    yes     no     yes    yes
HoldRanges        yes    -     -        -      -        yes    yes     no     yes    yes
ReadSnapshot      yes    -     -        -      -        yes    yes     yes    yes    yes
Watch             yes    -     -        -      -        yes    yes     no     yes    yes
Wait              yes    -     -        -      -        yes    yes     no     yes    yes
PauseTransactions yes    -     -        -      -        no     no      no     yes    yes
SurveyTransactions yes    -     -        -      -        no     no      no     yes    yes
PinBackup         yes    -     -        -      -        no     no      no     yes    yes
KeepBackup        yes    -     -        -      -        no     no      no     yes    yes
OpenBackup        yes    -     -        -      -        no     no      no     yes    yes
ReadBackup        yes    -     -        -      -        no     no      no     yes    yes
CloseBackup       yes    -     -        -      -        no     no      no     yes    yes
ReadPolicy        yes    -     -        -      -        no     no      no     yes    yes
BackupDone        yes    -     -        -      -        no     no      no     yes    yes
TransactionStep   yes    -     -        -      -        no     no      no     no     yes
WoundTransaction  yes    -     -        -      -        no     no      no     no     yes
ReadTransactions  yes    -     -        -      -        yes    yes     yes    yes    yes
RaftMessages      yes    -     -        -      -        no     no      no     no     yes
OfferSnapshot     yes    -     -        -      -        no     no      no     no     yes
SnapshotPiece     yes    -     -        -      -        no     no      no     no     yes
"""
"""All requests are for keys that begin with ``a:``.

The callers are: anybody at a node without a certificate; a program without a certificate; one with
a certificate of another CA; one whose certificate has ended; one whose certificate was
revoked; clients that may read ``a:``,
write ``a:``, and write ``b:``; an admin; a node. ``-`` means that there is no connection."""

KEY = b"a:1"
RANGES = {"starts": [b"a:"], "ends": [b"a;"]}
ARGUMENTS: Mapping[type[amp.Command], dict[str, Any]] = {
    commands.Hello: Handshake().arguments(),
    commands.Ping: {},
    commands.Tunnel: {"member": "node-1"},
    commands.Unpark: {"tag": b"1"},
    commands.Fragment: {"number": 0, "last": False, "piece": b"\0"},
    commands.GetBootstrapState: {},
    commands.DescribeTopology: {},
    commands.GetEpoch: {},
    commands.ReadClock: {},
    commands.Gossip: {"epoch": 1, "reached": [], "voters": [], "stopped": [], "liveness": b""},
    commands.ReadTopology: {},
    commands.ChangeMap: {"change": "pause", "subjects": []},
    commands.Status: {},
    commands.DescribeReplicas: {"first": 0, "count": 1},
    commands.DescribeDisks: {},
    commands.ReadEvents: {"after": 0},
    commands.SampleLoad: {"limit": 1, "timeout_ms": 1},
    commands.NotePrefixDelete: {"prefix": b"a:"},
    commands.Get: {"key": KEY, "timeout_ms": 1000},
    commands.Put: {"key": KEY, "value": b"1", "timeout_ms": 1000},
    commands.Delete: {"key": KEY},
    commands.CompareAndSet: {"key": KEY, "value": b"1", "version": 0},
    commands.Increment: {"key": KEY, "delta": 1},
    commands.Touch: {"key": KEY},
    commands.Batch: {"key": KEY, "conditions": [], "operations": [operations.Get(KEY)]},
    commands.Transaction: {"key": KEY, "conditions": [], "operations": [operations.Get(KEY)]},
    commands.OpenSession: {"key": KEY, "idle_ms": 1000},
    commands.GetMany: {"keys": [KEY]},
    commands.ObserveKeys: {"keys": [KEY], "wanted": 1},
    commands.PutMany: {"keys": [KEY], "values": [b"1"]},
    commands.AddMany: {"keys": [KEY], "values": [b"1"]},
    commands.DeleteMany: {"keys": [KEY]},
    commands.Scan: {"partition": 0, "start": b"a:", "end": b"a;"},
    commands.ScanReverse: {"partition": 0, "start": b"a:", "end": b"a;"},
    commands.ScanMany: {"numbers": [0], "start": b"a:", "end": b"a;"},
    commands.ReadChanges: {"numbers": [0], "revisions": [0], "times": [0], **RANGES},
    commands.HoldRanges: {"hold": 1, **RANGES},
    commands.ReadSnapshot: {"bytes_max": 1000, **RANGES},
    commands.Watch: {"watched": [0], "prefix": b"a:"},
    commands.Wait: {"key": KEY, "version": 77, "timeout_ms": 1},
    commands.PauseTransactions: {"paused": False},
    commands.SurveyTransactions: {"numbers": [0], "confirmed": True},
    commands.PinBackup: {"numbers": [0]},
    commands.KeepBackup: {"pin": 1},
    commands.OpenBackup: {"partition": 0},
    commands.ReadBackup: {"backup": 1, "number": 0},
    commands.CloseBackup: {"backup": 1},
    commands.ReadPolicy: {},
    commands.BackupDone: {"key_count": 1},
    commands.TransactionStep: {"partition": 0, "entry": b""},
    commands.WoundTransaction: {"partition": 0, "index": 1},
    commands.ReadTransactions: {"partition": 0},
    commands.RaftMessages: {"cluster": b"", "messages": b""},
    commands.OfferSnapshot: {
        "group": 1,
        "sender": 1,
        "to": 1,
        "term": 1,
        "index": 1,
        "snapshot_term": 1,
        "configuration": Configuration((1,)).encode(),
    },
    commands.SnapshotPiece: {"transfer": 1, "number": 0, "piece": b"", "last": False},
}


def as_written(box: bytes) -> bytes:
    return box


def in_another_order(box: bytes) -> bytes:
    (pairs,) = BoxReader(WIDE_OPEN).feed(box)
    return write_box(dict(reversed(pairs.items())))


def in_fragments(box: bytes) -> bytes:
    return b"".join(cut(box, 7))


class Caller(Factory):
    """A program that sends any bytes to a node.

    :param cert: its certificate; ``None`` to speak plain AMP.
    :param address: of the node; by default the first one.
    """

    noisy = False

    def __init__(
        self, cluster: DurableCluster, cert: Path | None, address: Address | None = None
    ) -> None:
        self._cluster = cluster
        host: Host = cluster.network.host(CLIENT_IP)
        there = endpoint(host, address or cluster.addresses[0], 1.0)
        if cert is not None:
            assert cluster.certificates is not None
            there = SecureEndpoint(host, there, CarelessTls(cert, cluster.certificates.ca))
        self.peer: RawPeer = cluster.network.result_of(there.connect(self))

    def buildProtocol(self, addr: object) -> Any:
        return RawPeer()

    def ask(
        self,
        command: type[amp.Command],
        arguments: dict[str, Any],
        form: Callable[[bytes], bytes] = as_written,
    ) -> Box:
        """Send a request, and return the answer. It is empty if the connection was closed."""
        codec, heard = codec_of(command), len(self.peer.boxes)
        request = codec.request(b"1", arguments)
        if isinstance(request, bytes) and b"_ask" not in request:
            (pairs,) = BoxReader(WIDE_OPEN).feed(request)
            request = write_box({ASK: b"1", **pairs})
        assert isinstance(request, bytes)
        self.peer.say_bytes(form(request))
        while len(self.peer.boxes) == heard and self.peer.lost is None:
            self._cluster.run(0.01)
        return self.peer.boxes[heard] if len(self.peer.boxes) > heard else {}


class TableTests(SynchronousTestCase):
    """One node with a certificate, and one without."""

    def setUp(self) -> None:
        self.plain, self.cluster = DurableCluster(1, 1), DurableCluster(1, 1)
        self.certificates = self.cluster.certificates = Certificates()
        self.plain.found()
        self.cluster.found()

    def test_each_command_is_in_the_table(self) -> None:
        """A new command needs a line in each of the lists."""
        rows = [line.split()[0] for line in TABLE.splitlines()[2:]]
        self.assertEqual(rows, [command.__name__ for command in COMMANDS])
        self.assertEqual([*ARGUMENTS], [*COMMANDS])

    def revoked(self) -> Path:
        path = self.certificates.file(Principal(Kind.ADMIN, "former"))
        serial = f"{Tls(path).own.serial:X}"
        changing = self.cluster.client(cert=self.certificates.admin()).change_map("revoke", serial)
        self.cluster.network.result_of(changing)
        self.cluster.run(1.0)  # until the node has the map on its disk
        return path

    def callers(self) -> dict[str, Callable[[], Caller]]:
        """By the names in the table."""
        files = {
            "none": None,
            "foreign": Certificates().admin(),
            "ended": self.certificates.ended(Principal(Kind.ADMIN, "anna")),
            "revoked": self.revoked(),
            "reads": self.certificates.file(Principal(Kind.CLIENT, "reads", (b"a:",))),
            "writes": self.certificates.file(Principal(Kind.CLIENT, "writes", (), (b"a:",))),
            "other": self.certificates.file(Principal(Kind.CLIENT, "other", (), (b"b:",))),
            "admin": self.certificates.admin(),
            "node": self.certificates.node("node-9"),
        }
        callers = {
            name: lambda file=file: Caller(self.cluster, file) for name, file in files.items()
        }
        return {"plain": lambda: Caller(self.plain, None), **callers}

    def outcome(self, caller: Caller, command: type[amp.Command], form: Any) -> str:
        if command is commands.Fragment:  # a fragment has no answer, but the box in it has
            command, form = commands.Ping, in_fragments
        answer = caller.ask(command, ARGUMENTS[command], form)
        if not answer or answer.get(ERROR_CODE) == HelloRefused.code.encode():
            return "-"
        return "no" if any(b"FORBIDDEN" in value for value in answer.values()) else "yes"

    def test_table(self) -> None:
        """Each caller can do what the table says, in whatever form it sends the request."""
        _, head, *lines = TABLE.splitlines()
        expected = {
            line.split()[0]: dict(zip(head.split(), line.split()[1:], strict=True))
            for line in lines
        }
        for form in (as_written, in_another_order, in_fragments):
            found: dict[str, dict[str, str]] = {name: {} for name in expected}
            for name, call in self.callers().items():
                caller = call()
                for command in COMMANDS:
                    found[command.__name__][name] = self.outcome(caller, command, form)
            self.assertEqual(found, expected, form.__name__)

    def test_only_the_last_key_or_range_is_forbidden(self):
        """Gateways alone answer `ReadSnapshot`: `tests.gateway.test_snapshot_requests`."""
        caller = self.callers()["writes"]()
        for last, is_forbidden in ((b"a:{t}2", False), (b"b:{t}2", True)):
            keys = [b"a:{t}1", last]
            several = {
                "key": keys[0],
                "keys": keys,
                "values": [b"", b""],
                "starts": keys,
                "ends": [each + b"z" for each in keys],
                "operations": [*map(operations.Get, keys)],
            }
            conditions = {"conditions": [VersionCondition(each, 0) for each in keys]}
            cases = [
                (command, arguments | several)
                for command, arguments in ARGUMENTS.items()
                if {"keys", "starts", "operations"} & {*arguments}
                if command is not commands.ReadSnapshot
            ]
            for command in (commands.Batch, commands.Transaction):
                cases.append((command, {"key": keys[0], "operations": [], **conditions}))
            for command, arguments in cases:
                answer = b"".join(caller.ask(command, arguments).values())
                self.assertEqual(b"FORBIDDEN" in answer, is_forbidden, (command, answer))
