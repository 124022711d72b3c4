"""The commands are documented, consistent, and usable with Twisted's own AMP.

Each rule is a function that returns the problems of a command. So the rules are tested, too."""

from __future__ import annotations

import keyword
import re
import subprocess
import sys
from collections.abc import Iterator
from inspect import cleandoc
from pathlib import Path
from typing import Any, ClassVar

from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.bootstrap import BootstrapView
from kvtwist.core.cluster.topology import ClusterSettings, Member, Topology
from kvtwist.errors import KvtwistError, Refused
from kvtwist.wire import commands
from kvtwist.wire.amp import boxes
from kvtwist.wire.amp.arguments import Blob, Int64, Natural
from kvtwist.wire.codecs import error_codec
from kvtwist.wire.commands import COMMANDS, WRITES, DataCommand

CHECKOUT = Path(__file__).resolve().parents[2]

Pairs = list[tuple[bytes, amp.Argument]]
Command = type[amp.Command]

DATA = {"timeout_ms": Natural, "forwarded": amp.Boolean}
ON_DATA = {
    commands.Get,
    commands.Put,
    commands.Delete,
    commands.CompareAndSet,
    commands.Increment,
    commands.Touch,
    commands.Batch,
    commands.Transaction,
    commands.OpenSession,
    commands.GetMany,
    commands.PutMany,
    commands.AddMany,
    commands.DeleteMany,
}

# What the user's own data are called, and attributes that the core's values describe.
KNOWN_ELSEWHERE = {
    "key",
    "keys",
    "value",
    "values",
    *Member.__dataclass_fields__,
    *ClusterSettings.__dataclass_fields__,
    *Topology.__slots__,
    *BootstrapView.__dataclass_fields__,
}

# What `amp.Command`'s metaclass and Python put into every command.
GIVEN = {"allErrors", "commandName", "reverseErrors"}

NAME_BYTES_MAX = boxes.KEY_BYTES_MAX - len(".99999")


def names(pairs: Pairs) -> list[str]:
    """The names of arguments."""
    return [name.decode() for name, _ in pairs]


def marked(pairs: Pairs) -> list[str]:
    """The names of arguments. Optional ones have a question mark."""
    return [f"{name.decode()}{'?' if kind.optional else ''}" for name, kind in pairs]


def unknown_attributes(command: Command) -> Iterator[str]:
    """Attributes that AMP does not know, and so ignores. They are probably misspelt."""
    declared = {*vars(command), *vars(command).get("__annotations__", {})}
    (base,) = command.__bases__
    for name in sorted(declared):
        if not (name.startswith("__") or name in GIVEN or hasattr(base, name)):
            yield f"AMP knows no {name}"


def unexplained(command: Command) -> Iterator[str]:
    """Arguments that the documentation does not mention."""
    doc = cleandoc(command.__doc__ or "")
    if not doc:
        yield "no docstring"
        return
    own = {*names(command.arguments), *names(command.response)} - set(DATA)
    if len(own) > 3 and "\n" not in doc:
        yield "one line for all that"
    explained = KNOWN_ELSEWHERE | set(re.findall(r"\w+", doc)) | explained_once()
    for name in names(command.arguments) + names(command.response):
        if name not in explained:
            yield f"{name} is not explained"


def explained_once() -> set[str]:
    """The names that the module or another command explains. A name means the same everywhere."""
    docs = [commands.__doc__, *(command.__doc__ for command in COMMANDS)]
    return {name for doc in docs for name in re.findall(r"``(\w+)``", doc or "")}


def unusable_names(command: Command) -> Iterator[str]:
    """Names that are reserved by AMP, by the pieces of long values, or by Python."""
    for pairs in (command.arguments, command.response):
        for name in names(pairs):
            if not re.fullmatch(r"[a-z][a-z0-9_]*", name) or keyword.iskeyword(name):
                yield f"{name!r} is no name for an argument"
            if amp._wireNameToPythonIdentifier(name.encode()) != name:
                yield f"stock AMP calls {name} otherwise"
            if len(name) > NAME_BYTES_MAX:
                yield f"{name} leaves no room for the numbers of pieces"
            if names(pairs).count(name) > 1:
                yield f"{name} stands twice"


def wrong_codes(command: Command) -> Iterator[str]:
    """Errors whose code belongs to another class."""
    for error, code in command.errors.items():
        own: Any = vars(error).get("code")
        if not own or own.encode() != code:
            yield f"{error.__name__} has another code than {code!r}"
        if error not in error_codec.CLASSES:
            yield f"{error.__name__} cannot be read from the wire"
    if command.fatalErrors:
        yield "stock AMP would close the connection"


def problems(command: Command) -> list[str]:
    """All problems of a command."""
    rules = (unknown_attributes, unexplained, unusable_names, wrong_codes)
    return [what for rule in rules for what in rule(command)]


class CommandTests(SynchronousTestCase):
    """The commands of the protocol."""

    def test_no_problems(self) -> None:
        """No command breaks a rule."""
        found = {command.__name__: problems(command) for command in COMMANDS}
        self.assertEqual({name: what for name, what in found.items() if what}, {})

    def test_all_are_listed(self) -> None:
        """`COMMANDS` has all commands."""
        defined = [
            thing
            for thing in vars(commands).values()
            if isinstance(thing, type) and issubclass(thing, amp.Command)
            if thing is not DataCommand
        ]
        self.assertCountEqual(COMMANDS, defined)
        self.assertEqual(len({command.commandName for command in COMMANDS}), len(COMMANDS))
        for command in COMMANDS:
            self.assertEqual(command.commandName.decode(), command.__name__)

    def test_names_do_not_change(self) -> None:
        """Names of commands and arguments are fixed, so that all releases and other programs
        understand each other. A change of this list is a change of the protocol."""
        self.assertEqual(
            {command.__name__: names(command.arguments) for command in COMMANDS}
            | {
                command.__name__: [each for each in names(command.arguments) if each not in DATA]
                for command in ON_DATA
            },
            {
                "Hello": [
                    "version_min", "version_max", "cluster_id", "name", "identity", "address",
                    "zone", "started_ms", "features", "lineages", "revoked", "library",
                ],
                "Ping": ["padding"],
                "Tunnel": ["member", "dry_run"],
                "Unpark": ["tag"],
                "GetEpoch": [],
                "ReadClock": [],
                "Fragment": ["number", "last", "piece"],
                "GetBootstrapState": [],
                "DescribeTopology": [],
                "Gossip": [
                    "epoch", "reached", "voters", "stopped", "liveness", "sync_ms", "is_slow",
                    "fixed_ms", "is_ready", "sealed", "lagging", "outrun", "spread_bytes",
                    "cpu_share",
                    "wants_shares", "is_starved", "record_us", "matches", "stalled", "replaying",
                    "link_state", "link_ms", "link_rate", "link_load", "lost_member",
                    "late_members",
                ],
                "ReadTopology": [],
                "ChangeMap": ["change", "subjects", "cluster_version", "timeout_ms", "forwarded"],
                "Status": ["with_syncs"],
                "DescribeReplicas": ["first", "count"],
                "DescribeDisks": [],
                "ReadEvents": ["after", "timeout_ms"],
                "SampleLoad": ["by", "limit", "timeout_ms"],
                "NotePrefixDelete": ["prefix", "deleted"],
                "Get": ["key", "consistency"],
                "Put": ["key", "value", "request_id", "ttl_ms"],
                "Delete": ["key", "version", "request_id"],
                "CompareAndSet": ["key", "value", "version", "request_id", "ttl_ms"],
                "Increment": ["key", "delta", "request_id", "ttl_ms"],
                "Touch": ["key", "version", "request_id", "ttl_ms"],
                "Batch": ["key", "conditions", "operations", "request_id"],
                "Transaction": [
                    "key", "conditions", "operations", "fails_early", "request_id", "is_continued",
                ],
                "TransactionStep": ["partition", "entry", "timeout_ms", "forwarded", "relay",
                                    "age", "cleanup"],
                "WoundTransaction": ["partition", "index", "timeout_ms", "forwarded", "relay"],
                "ReadTransactions": ["partition", "timeout_ms", "forwarded", "relay"],
                "OpenSession": ["key", "idle_ms"],
                "GetMany": ["keys", "consistency", "is_continued"],
                "ObserveKeys": [
                    "keys", "wanted", "versions", "is_tentative", "may_forward", "hold",
                    "waited_ms",
                    "release", "timeout_ms", "forwarded", "is_continued",
                ],
                "PutMany": ["keys", "values", "request_ids", "ttl_ms", "is_continued"],
                "AddMany": ["keys", "values", "request_ids", "ttl_ms", "is_continued"],
                "DeleteMany": ["keys", "request_ids", "is_continued"],
                "Scan": [
                    "partition", "start", "end", "limit", "bytes_max", "keys_only", "timeout_ms",
                ],
                "ScanReverse": [
                    "partition", "start", "end", "limit", "bytes_max", "keys_only", "timeout_ms",
                ],
                "ScanMany": [
                    "numbers", "start", "end", "limit", "bytes_max", "keys_only", "timeout_ms",
                    "bounds", "reverse", "separator", "prefix_bytes", "count_ms", "passes_locks",
                    "value_sizes", "is_continued",
                ],
                "ReadChanges": [
                    "numbers", "revisions", "times", "starts", "ends", "keys_only", "advances",
                    "changes_max", "timeout_ms",
                ],
                "HoldRanges": ["hold", "starts", "ends", "stops_time"],
                "ReadSnapshot": ["starts", "ends", "keys_only", "bytes_max", "timeout_ms"],
                "Watch": [
                    "watched", "revisions", "prefix", "timeout_ms", "consistency", "takes_turns",
                ],
                "Wait": ["key", "version", "timeout_ms"],
                "PauseTransactions": ["paused"],
                "SurveyTransactions": ["numbers", "confirmed"],
                "PinBackup": ["numbers", "followed", "applied"],
                "KeepBackup": ["pin"],
                "OpenBackup": ["partition", "pin", "latest"],
                "ReadBackup": ["backup", "number"],
                "CloseBackup": ["backup"],
                "ReadPolicy": [],
                "BackupDone": ["key_count"],
                "RaftMessages": ["cluster", "messages", "willing", "lineages", "room", "busy",
                                 "cleanup_room"],
                "OfferSnapshot": [
                    "group", "sender", "to", "term", "index", "snapshot_term", "configuration",
                    "data_bytes",
                ],
                "SnapshotPiece": ["transfer", "number", "piece", "last"],
            },
        )  # fmt: skip

    def test_answers_do_not_change(self) -> None:
        """The names in answers are fixed, too. Optional ones have a question mark."""
        member = ["name", "identity", "address"]
        settings = ["partitions", "replicas", "tokens_per_member", "durable"]
        seen = ["done", "version", "value?", "leader?"]
        self.assertEqual(
            {command.__name__: marked(command.response) for command in COMMANDS},
            {
                "Hello": [
                    *names(commands.Hello.arguments)[:-3], "lineages?", "revoked?", "library?",
                ],
                "Ping": [],
                "Tunnel": ["is_here"],
                "Unpark": [],
                "GetEpoch": ["epoch", "wants_rare_pings?"],
                "ReadClock": ["wall_ms"],
                "Fragment": [],
                "GetBootstrapState": [
                    *member, *settings, "founders", "cluster_id", "founded", "members", "restored?",
                ],
                "DescribeTopology": [
                    "cluster_id", "epoch", *settings, "members", "placement",
                    "leaders?", "replicas_in_force", "preferred?", "groups?", "is_shared?",
                    "is_stuck?", "states", "zones", "suspects?",
                    "is_paused", "engine?", "reserves_versions?",
                ],
                "Gossip": [],
                "ReadTopology": ["epoch", "topology"],
                "ChangeMap": [],
                "Status": [
                    *member, "software", "uptime_ms", "cluster_id", "epoch", "key_count", "owned",
                    "waiting_for", "unreachable", "silent", "seen", "unknown_peers", "security?",
                    "reads?", "writes?", "durations?", "leads?", "held?", "condition?", "trouble?",
                    "cluster_version?", "cluster_version_supported?", "cluster_version_max?",
                    "rolled_back?", "diverged?", "clones?", "in_doubt?", "sync_ms?", "is_slow?",
                    "free_bytes?", "free_bytes_min?", "syncs?", "not_ready?", "distant?",
                    "disk_unknown?", "is_overloaded?", "starved?", "expiring_certificates?",
                    "is_disk_overloaded?", "slow_record_us?", "spread_bytes?", "flapping?",
                    "open_read_ms?", "slow_links?", "evictable_bytes_max?", "evictable_bytes?",
                    "evicted_keys?", "evicted_oversized_keys?", "has_seen_evictable_keys?",
                    "was_outrun?",
                ],
                "DescribeReplicas": ["following", "statuses"],
                "DescribeDisks": ["sync_ms"],
                "ReadEvents": ["name", "started_ms", "latest", "events"],
                "SampleLoad": ["elapsed_ms", "sums", "by_caller", "by_key", "by_partition"],
                "NotePrefixDelete": [],
                "Get": ["version", "value?", "leader?", "ttl_ms?"],
                "Put": ["version", "leader?"],
                "Delete": seen,
                "CompareAndSet": seen,
                "Increment": ["version", "total", "leader?"],
                "Touch": seen,
                "Batch": ["outcomes", "failures", "leader?"],
                "Transaction": ["outcomes", "failures", "leader?"],
                "TransactionStep": ["vote?", "answer?", "clock?", "leader?"],
                "WoundTransaction": ["leader?"],
                "ReadTransactions": ["open", "leader?"],
                "OpenSession": ["session", "generation", "leader?"],
                "GetMany": ["versions", "values", "errors?", "ttls?", "answered_by?"],
                "ObserveKeys": [
                    "values", "numbers", "is_atomic",
                    "errors?", "log_indexes?",
                ],
                "PutMany": ["versions", "errors?", "answered_by?"],
                "AddMany": ["versions", "errors?", "answered_by?"],
                "DeleteMany": ["versions", "errors?", "answered_by?"],
                "Scan": ["keys", "values?", "versions", "ttls?", "next_key?", "revision"],
                "ScanReverse": ["keys", "values?", "versions", "ttls?", "next_key?", "revision"],
                **{
                    name: [
                        "keys", "values?", "versions", "ttls?", "numbers", "next_keys", "errors?",
                        *(["locked?"] if name == "ScanMany" else []),
                    ]
                    for name in ("ScanMany", "ReadChanges", "ReadSnapshot")
                },
                "HoldRanges": [],
                "Watch": [
                    "watched", "revisions", "forgotten", "versions", "kinds", "keys", "values",
                    "has_skipped?",
                ],
                "Wait": ["version", "value?", "ttl_ms?"],
                "PauseTransactions": [],
                "SurveyTransactions": ["terms", "indexes", "counts", "applied?"],
                "PinBackup": ["pin", "followed?"],
                "KeepBackup": [],
                "OpenBackup": ["backup", "applied_index", "key_count", "data_bytes"],
                "ReadBackup": ["piece", "last"],
                "CloseBackup": [],
                "ReadPolicy": ["name", "epoch", "policy", "unsaved"],
                "BackupDone": [],
                "RaftMessages": [],
                "OfferSnapshot": ["transfer", "pieces_max?"],
                "SnapshotPiece": [],
            },
        )  # fmt: skip

    def test_shared_arguments(self) -> None:
        """Each data command has a timeout, and a stock client may leave it out."""
        for command in ON_DATA:
            arguments = dict(command.arguments)
            for name, kind in DATA.items():
                self.assertIsInstance(arguments[name.encode()], kind, command.__name__)
                self.assertTrue(arguments[name.encode()].optional, command.__name__)

    def test_what_a_stock_client_has_to_say(self) -> None:
        """A stock client needs only a few arguments."""
        needed = {
            command: [name.decode() for name, kind in command.arguments if not kind.optional]
            for command in COMMANDS
        }
        self.assertEqual(needed[commands.Get], ["key"])
        self.assertEqual(needed[commands.Put], ["key", "value"])
        self.assertEqual(needed[commands.Delete], ["key"])
        self.assertEqual(needed[commands.CompareAndSet], ["key", "value", "version"])
        self.assertEqual(needed[commands.Increment], ["key", "delta"])
        self.assertEqual(needed[commands.Touch], ["key"])
        self.assertEqual(needed[commands.Batch], ["key", "conditions", "operations"])
        self.assertEqual(needed[commands.OpenSession], ["key", "idle_ms"])
        self.assertEqual(needed[commands.GetMany], ["keys"])
        self.assertEqual(needed[commands.PutMany], ["keys", "values"])
        for command in (
            commands.Ping, commands.GetBootstrapState, commands.DescribeTopology, commands.Status,
        ):  # fmt: skip
            self.assertEqual(needed[command], [])

    def test_one_name_one_type(self) -> None:
        """An argument with the same name has the same type in all commands."""
        kinds: dict[str, set[type]] = {}
        for command in COMMANDS:
            for name, kind in (*command.arguments, *command.response):
                kinds.setdefault(name.decode(), set()).add(type(kind))
        self.assertEqual({name: kind for name, kind in kinds.items() if len(kind) > 1}, {})

    def test_numbers_and_bytes_are_bounded(self) -> None:
        """T4: ``amp.Integer`` reads 60,000 digits. T6: ``amp.Descriptor`` and similar types let a
        peer into the process. ``amp.String`` fails with a long key. No command uses them."""
        harmless = (Natural, Int64, Blob, amp.Boolean, amp.Unicode, amp.ListOf, amp.AmpList)
        for command in COMMANDS:
            for name, kind in (*command.arguments, *command.response):
                self.assertIsInstance(kind, harmless, f"{command.__name__}: {name!r}")
                if isinstance(kind, amp.ListOf):
                    self.assertIsInstance(kind.elementType, amp.Unicode)

    def test_nothing_special(self) -> None:
        """T6: no command changes the protocol, or the way of its answer."""
        for command in COMMANDS:
            is_data = issubclass(command, DataCommand)
            self.assertEqual(command.__bases__, (DataCommand if is_data else amp.Command,))
            self.assertIs(command.commandType, amp.Box)
            self.assertIs(command.responseType, amp.Box)
            unanswered = (
                commands.Unpark,
                commands.HoldRanges,
                commands.Fragment,
                commands.Gossip,
                commands.RaftMessages,
            )
            self.assertEqual(command.requiresAnswer, command not in unanswered)

    def test_common_errors(self) -> None:
        """All commands declare the common errors, so that a stock client does not get
        ``UnknownRemoteError``."""
        needed = {b"MALFORMED", b"TOO_LARGE", b"REFUSED", b"OVERLOADED", b"NODE_FAULT"}
        for command in COMMANDS:
            codes = set(command.errors.values())
            self.assertLessEqual(needed if command.requiresAnswer else set(), codes)
        for command in ON_DATA:
            codes = set(command.errors.values())
            self.assertLessEqual({b"UNAVAILABLE", b"NOT_LEADER", b"OUTCOME_UNKNOWN"}, codes)
        for write in WRITES | {commands.OpenSession}:
            codes = set(write.errors.values())
            self.assertLessEqual({b"SESSION_REFUSED", b"WRONG_GENERATION"}, codes)

    def test_codes_are_unique(self) -> None:
        """Each error has its own code."""
        found = [cls.__dict__["code"] for cls in {*every_error()} if cls.__dict__.get("code")]
        self.assertEqual(sorted(found), sorted(set(found)))
        self.assertEqual(sorted(found), sorted(cls.code for cls in error_codec.CLASSES))

    def test_codes_do_not_change(self) -> None:
        """The codes are fixed, because other programs use them."""
        self.assertEqual(
            {cls.__name__: cls.code for cls in error_codec.CLASSES},
            {
                "DifferentTags": "DIFFERENT_TAGS",
                "DiskFull": "DISK_FULL",
                "Forbidden": "FORBIDDEN",
                "HelloRefused": "HELLO_REFUSED",
                "MalformedRequest": "MALFORMED",
                "NodeFault": "NODE_FAULT",
                "NotANumber": "NOT_A_NUMBER",
                "NotLeader": "NOT_LEADER",
                "OutOfRange": "OUT_OF_RANGE",
                "OutcomeUnknown": "OUTCOME_UNKNOWN",
                "Overloaded": "OVERLOADED",
                "Refused": "REFUSED",
                "SessionRefused": "SESSION_REFUSED",
                "TooLarge": "TOO_LARGE",
                "Unavailable": "UNAVAILABLE",
                "UnknownCommand": amp.UNHANDLED_ERROR_CODE.decode(),
                "WrongGeneration": "WRONG_GENERATION",
            },
        )

    def test_writes(self) -> None:
        """`WRITES` has exactly the commands that change data."""
        self.assertEqual(
            WRITES,
            {
                commands.Put,
                commands.Delete,
                commands.CompareAndSet,
                commands.Increment,
                commands.Touch,
                commands.Batch,
                commands.Transaction,
                commands.PutMany,
                commands.AddMany,
                commands.DeleteMany,
            },
        )
        self.assertLess(WRITES, set(COMMANDS))
        can_be_named = {
            command
            for command in COMMANDS
            if {"request_id", "request_ids"} & {*names(command.arguments)}
        }
        self.assertEqual(can_be_named, WRITES)

    def test_imports_are_light(self) -> None:
        """An import of the command classes loads neither a reactor nor the code of a node."""
        program = (
            "import sys\n"
            "import kvtwist.wire.commands\n"
            "assert 'twisted.internet.reactor' not in sys.modules\n"
            "from kvtwist.pickles import FORMER_MODULES\n"
            "for name in sys.modules.keys() - FORMER_MODULES['kvtwist.client']:\n"
            "    above = ('node', 'client', 'cli', 'service', 'tap')\n"
            "    assert not name.startswith(tuple('kvtwist.' + part for part in above)), name\n"
            "    assert name != 'click', name\n"
        )
        done = subprocess.run(
            [sys.executable, "-c", program],
            cwd=CHECKOUT,
            capture_output=True,
            text=True,
            check=False,
            timeout=600,
        )
        self.assertEqual((done.returncode, done.stderr), (0, ""))


def every_error(root: type[KvtwistError] = KvtwistError) -> Iterator[type[KvtwistError]]:
    """All classes of `kvtwist.errors`."""
    yield root
    for cls in root.__subclasses__():
        if cls.__module__ == "kvtwist.errors":
            yield from every_error(cls)


class RuleTests(SynchronousTestCase):
    """The rules find the mistakes that they are for."""

    def test_misspelt(self) -> None:
        """A misspelt attribute such as ``reponse`` is found."""

        class Misspelt(amp.Command):
            """Say."""

            reponse: ClassVar[Pairs] = [(b"version", Natural())]

        class Announced(amp.Command):
            """Say."""

            argument: ClassVar[Pairs]

        class Fine(amp.Command):
            """Say."""

            arguments: ClassVar[Pairs] = []
            response: ClassVar[Pairs] = []
            errors: ClassVar[dict[type[Exception], bytes]] = {}
            fatalErrors: ClassVar[dict[type[Exception], bytes]] = {}  # noqa: N815
            commandName = b"Well"
            requiresAnswer = True

        self.assertEqual(list(unknown_attributes(Misspelt)), ["AMP knows no reponse"])
        self.assertEqual(list(unknown_attributes(Announced)), ["AMP knows no argument"])
        self.assertEqual(list(unknown_attributes(Fine)), [])

    def test_unexplained(self) -> None:
        """An undocumented argument is found."""

        class Silent(amp.Command):
            pass

        class Terse(amp.Command):
            """Do it."""

            arguments: ClassVar[Pairs] = [(b"key", Blob()), (b"value", Blob())]
            response: ClassVar[Pairs] = [(b"depth", Natural())]

        class Long(amp.Command):
            """Take a, b, c and d."""

            arguments: ClassVar[Pairs] = [(name, Blob()) for name in (b"a", b"b", b"c", b"d")]

        class Fine(amp.Command):
            """Say how deep it is: ``depth``."""

            arguments: ClassVar[Pairs] = [(b"key", Blob()), (b"value", Blob())]
            response: ClassVar[Pairs] = [(b"depth", Natural())]

        Silent.__doc__ = None
        self.assertEqual(list(unexplained(Silent)), ["no docstring"])
        self.assertEqual(list(unexplained(Terse)), ["depth is not explained"])
        self.assertEqual(list(unexplained(Long)), ["one line for all that"])
        self.assertEqual(list(unexplained(Fine)), [])

    def test_unusable_names(self) -> None:
        """A reserved name is found."""

        class Bad(amp.Command):
            """Say."""

            arguments: ClassVar[Pairs] = [
                (b"value.2", Blob()),
                (b"_ask", Blob()),
                (b"from", Blob()),
                (b"a" * 250, Blob()),
            ]
            response: ClassVar[Pairs] = [(b"key", Blob()), (b"key", Blob()), (b"value", Blob())]

        self.assertEqual(
            list(unusable_names(Bad)),
            [
                "'value.2' is no name for an argument",
                "'_ask' is no name for an argument",
                "'from' is no name for an argument",
                "stock AMP calls from otherwise",
                "a" * 250 + " leaves no room for the numbers of pieces",
                "key stands twice",
                "key stands twice",
            ],
        )

    def test_wrong_codes(self) -> None:
        """An error with a wrong code is found."""

        class Local(KvtwistError):
            """Has no code."""

        class Bad(amp.Command):
            """Say."""

            errors: ClassVar[dict[type[Exception], bytes]] = {
                Refused: b"NO",
                Local: b"LOCAL",
            }
            fatalErrors: ClassVar[dict[type[Exception], bytes]] = {  # noqa: N815
                ValueError: b"VALUE"
            }

        self.assertEqual(
            list(wrong_codes(Bad)),
            [
                "Refused has another code than b'NO'",
                "Local has another code than b'LOCAL'",
                "Local cannot be read from the wire",
                "stock AMP would close the connection",
            ],
        )
