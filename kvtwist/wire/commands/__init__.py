"""The protocol: every command that nodes and clients send to each other.

The format is stock AMP. A program that imports these classes can talk to a node with
``twisted.protocols.amp`` alone. To such a program, short keys and values are plain ``amp.String``s.

**All commands**

* A receiver ignores arguments that it does not know.
* A receiver answers with an error, and keeps the connection open, if a command is unknown, an
  argument is missing or malformed, or a box is too large.
* The description of an error is one line of text. If the error has typed details, they follow in a
  second line as JSON (`kvtwist.wire.codecs.error_codec`).

**Commands on data** also share these arguments:

* ``timeout_ms`` (optional): how much time the request has left when it is sent. The node answers
  with a result or an error within this time. Without it, a request has 5 s. The maximum is 60 s.
* ``forwarded`` (optional): true if another node forwards the request. The receiver does not forward
  it again.

The answer to a command on one key can have a ``leader``. A node adds it if it has forwarded the
request. It is the name of the member that leads the key's partition, so the client can send its
next request there.

**Stale reads.** Reads can have a ``consistency``. Without it, or with 0, a read is linearizable:
it sees every write that was answered before. With 1 it is stale: any voter of the partition answers
with what it has applied, also without a majority. With 2 it is recent: a leader answers at once
if a majority has confirmed a round that began in the last 0.4 s. A node that does not know the
number reads linearizably. If the answer to a stale read has a ``leader``, this is the member that
has answered.

**Time to live.** Writes can have a ``ttl_ms``. After this time the key does not exist any more.
Without it, or with 0, the key stays for ever. 2^63 - 1 means that the key expires when it would
have expired without the write. In an answer, ``ttl_ms`` is the time that is left. It is missing if
the key stays for ever.

**Exactly once.** A node carries out each write that it receives. So a sender that gets no answer
must not send the write again, unless the write has a ``request_id``. A ``request_id`` has 32 bytes.
These are four numbers of eight bytes each, big-endian (`kvtwist.wire.request_id`):

1. ``generation``: the version of the partition's membership.
2. ``session``: the number of a session. `OpenSession` returns both for a key of the partition. A
   session belongs to one partition.
3. ``seq``: the number of the write in the session. Each new write gets a higher one.
4. the *mark*: the lowest ``seq`` without an answer.

The partition carries out each ``seq`` once and remembers the answer. So the sender may send a write
again with the same ``seq``, and gets the same answer. There is one difference: the partition does
not remember a ``value`` of more than 32 KiB that a failed comparison has seen. Then ``value`` is
missing although ``version`` is not 0.

The partition forgets the answers below the mark, and refuses these ``seq`` numbers. Each ``seq``
must be less than the mark plus 1,024.

An error of the session or the generation concerns one attempt, not the write:

* ``SESSION_REFUSED`` with the ``reason`` "unknown": the session has expired or never existed. If no
  earlier attempt can have been carried out, open another session and send the write there, with a
  new ``seq``. Otherwise the outcome of the write is unknown.
* ``SESSION_REFUSED`` with "below_mark" or "beyond_window": do the same.
* ``SESSION_REFUSED`` with "too_many_answers": send the write again later, with the same ``seq``.
* ``WRONG_GENERATION``: send the write again with the same ``seq``, and with the ``generation`` that
  the error names.
"""

from __future__ import annotations

from collections.abc import Mapping

from twisted.protocols import amp

from kvtwist.core.rights import Kind
from kvtwist.wire.commands.backup import (
    BackupDone,
    CloseBackup,
    KeepBackup,
    OpenBackup,
    PauseTransactions,
    PinBackup,
    ReadBackup,
    ReadPolicy,
    SurveyTransactions,
)
from kvtwist.wire.commands.client_keys import (
    ANSWER_BYTES_MAX,
    RECENT,
    STALE,
    AddMany,
    Batch,
    CompareAndSet,
    DataCommand,
    Delete,
    DeleteMany,
    Get,
    GetMany,
    Increment,
    LogCommand,
    ObserveKeys,
    OpenSession,
    Put,
    PutMany,
    Touch,
    Transaction,
    Wait,
    whose_write,
)
from kvtwist.wire.commands.client_map import DescribeTopology, GetEpoch, ReadClock
from kvtwist.wire.commands.client_ranges import (
    HoldRanges,
    NotePrefixDelete,
    ReadChanges,
    ReadSnapshot,
    Scan,
    ScanMany,
    ScanReverse,
    Watch,
)
from kvtwist.wire.commands.common import REQUEST_TIMEOUT_MS, REQUEST_TIMEOUT_MS_MAX
from kvtwist.wire.commands.connection import PROTOCOL_VERSION, Fragment, Hello, Ping, Tunnel, Unpark
from kvtwist.wire.commands.member import (
    GetBootstrapState,
    Gossip,
    OfferSnapshot,
    RaftMessages,
    SnapshotPiece,
    TransactionStep,
    WoundTransaction,
)
from kvtwist.wire.commands.operator import (
    DESCRIPTIONS_MAX,
    ChangeMap,
    DescribeDisks,
    DescribeReplicas,
    ReadEvents,
    ReadTopology,
    ReadTransactions,
    SampleLoad,
    Status,
)

__all__ = [
    "ANSWER_BYTES_MAX",
    "BACKUP_COMMANDS",
    "COMMANDS",
    "DATA_COMMANDS",
    "DESCRIPTIONS_MAX",
    "NEEDS",
    "PROTOCOL_VERSION",
    "RECENT",
    "REQUEST_TIMEOUT_MS",
    "REQUEST_TIMEOUT_MS_MAX",
    "STALE",
    "WRITES",
    "AddMany",
    "BackupDone",
    "Batch",
    "ChangeMap",
    "CloseBackup",
    "CompareAndSet",
    "DataCommand",
    "Delete",
    "DeleteMany",
    "DescribeDisks",
    "DescribeReplicas",
    "DescribeTopology",
    "Fragment",
    "Get",
    "GetBootstrapState",
    "GetEpoch",
    "GetMany",
    "Gossip",
    "Hello",
    "HoldRanges",
    "Increment",
    "KeepBackup",
    "LogCommand",
    "NotePrefixDelete",
    "ObserveKeys",
    "OfferSnapshot",
    "OpenBackup",
    "OpenSession",
    "PauseTransactions",
    "PinBackup",
    "Ping",
    "Put",
    "PutMany",
    "RaftMessages",
    "ReadBackup",
    "ReadChanges",
    "ReadClock",
    "ReadEvents",
    "ReadPolicy",
    "ReadSnapshot",
    "ReadTopology",
    "ReadTransactions",
    "SampleLoad",
    "Scan",
    "ScanMany",
    "ScanReverse",
    "SnapshotPiece",
    "Status",
    "SurveyTransactions",
    "Touch",
    "Transaction",
    "TransactionStep",
    "Tunnel",
    "Unpark",
    "Wait",
    "Watch",
    "WoundTransaction",
    "whose_write",
]

NEEDS: Mapping[type[amp.Command], Kind] = {
    Hello: Kind.CLIENT,
    Ping: Kind.CLIENT,
    Tunnel: Kind.CLIENT,
    Unpark: Kind.CLIENT,
    Fragment: Kind.CLIENT,
    GetBootstrapState: Kind.NODE,
    DescribeTopology: Kind.CLIENT,
    GetEpoch: Kind.CLIENT,
    ReadClock: Kind.CLIENT,
    Gossip: Kind.NODE,
    ReadTopology: Kind.ADMIN,
    ChangeMap: Kind.ADMIN,
    Status: Kind.CLIENT,
    DescribeReplicas: Kind.CLIENT,
    DescribeDisks: Kind.CLIENT,
    ReadEvents: Kind.CLIENT,
    SampleLoad: Kind.ADMIN,
    NotePrefixDelete: Kind.CLIENT,
    Get: Kind.CLIENT,
    Put: Kind.CLIENT,
    Delete: Kind.CLIENT,
    CompareAndSet: Kind.CLIENT,
    Increment: Kind.CLIENT,
    Touch: Kind.CLIENT,
    Batch: Kind.CLIENT,
    Transaction: Kind.CLIENT,
    OpenSession: Kind.CLIENT,
    GetMany: Kind.CLIENT,
    ObserveKeys: Kind.CLIENT,
    PutMany: Kind.CLIENT,
    AddMany: Kind.CLIENT,
    DeleteMany: Kind.CLIENT,
    Scan: Kind.CLIENT,
    ScanReverse: Kind.CLIENT,
    ScanMany: Kind.CLIENT,
    ReadChanges: Kind.CLIENT,
    HoldRanges: Kind.CLIENT,
    ReadSnapshot: Kind.CLIENT,
    Watch: Kind.CLIENT,
    Wait: Kind.CLIENT,
    PauseTransactions: Kind.CLIENT,
    SurveyTransactions: Kind.CLIENT,
    PinBackup: Kind.CLIENT,
    KeepBackup: Kind.CLIENT,
    OpenBackup: Kind.CLIENT,
    ReadBackup: Kind.CLIENT,
    CloseBackup: Kind.CLIENT,
    ReadPolicy: Kind.CLIENT,
    BackupDone: Kind.CLIENT,
    TransactionStep: Kind.NODE,
    WoundTransaction: Kind.NODE,
    ReadTransactions: Kind.CLIENT,
    RaftMessages: Kind.NODE,
    OfferSnapshot: Kind.NODE,
    SnapshotPiece: Kind.NODE,
}
"""The least kind of certificate that may send a command. Each command needs an entry.

Clients also need the right for each key (`kvtwist.core.rights`), and to read all keys for a backup.
Only nodes may use ``forwarded``.
"""

COMMANDS: tuple[type[amp.Command], ...] = tuple(NEEDS)

BACKUP_COMMANDS: tuple[type[amp.Command], ...] = (
    PauseTransactions,
    SurveyTransactions,
    PinBackup,
    KeepBackup,
    OpenBackup,
    ReadBackup,
    CloseBackup,
    BackupDone,
)
"""They need the right to read all keys."""

DATA_COMMANDS: tuple[type[DataCommand], ...] = tuple(
    command for command in COMMANDS if issubclass(command, DataCommand)
)
"""The commands on one key."""

WRITES: frozenset[type[amp.Command]] = frozenset(
    command
    for command in COMMANDS
    if {b"request_id", b"request_ids"} & {name for name, _ in command.arguments}
)
"""The commands that change data. Never send one twice without a ``request_id``."""
