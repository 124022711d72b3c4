"""Every exception that kvtwist raises on purpose.

::

    KvtwistError
    +-- ConfigurationError      an option is invalid, or the node cannot start with it
    |   +-- StoreLocked         another process uses the data directory
    +-- HasLeft                 the node has left its cluster, as it was asked to
    +-- HelloRefused            the two ends of a connection do not belong together
    +-- StorageError            a problem of the node's disk
    |   +-- StoreFailed         a write, a sync or a read has failed: the node stops using the store
    |   +-- StoreDamaged        the disk returns other data than the node has written
    |   +-- DiskFull            the disk has no room (also a NotDone)
    +-- NotDone                 the request was definitely not carried out
    |   +-- Unavailable         no node that can serve the request was reached in time
    |   |   +-- NotSent         no byte of the request has left this process
    |   |   +-- EngineUnavailable   the database behind a gateway did nothing
    |   |   +-- KeyLocked       a transaction has the key, and has not ended in time
    |   +-- Overloaded          too many requests are in flight: try again later
    |   +-- NotLeader           the node does not lead the partition, and may not forward
    |   +-- VersionMismatch     the key has another version than the request demands
    |   |   +-- ConditionsFailed    the same, for the keys of a batch or transaction
    |   +-- NotANumber          the value to increment is not a decimal int64
    |   |   +-- OutOfRange      the sum is not an int64
    |   +-- Compacted           no replica has the changes that a watch needs: scan again
    |   +-- LockTaken           another client had the lock all the time
    |   +-- JobExists           a job of the queue has that id already
    |   +-- SessionRefused      the partition did not accept the request's session
    |   +-- WrongGeneration     the partition's membership has another version than the request
    |   +-- Refused             the request is not acceptable: do not send it again
    |       +-- Forbidden       the certificate of the caller does not allow it
    |       +-- TooLarge        it exceeds a limit, which the error names
    |       +-- DifferentTags   the keys of a batch do not belong together
    |       +-- MalformedRequest    an argument is missing or invalid
    |       +-- UnknownCommand      the other end does not know this command
    +-- OutcomeUnknown          the request may or may not have been carried out
    |   +-- NoAnswer            it was sent, and no answer came in time
    |   +-- NodeFault           the node had an internal error while it carried out the request
    +-- LockLost                the client no longer has the lock
    +-- JobFailed               the job that the caller waits for is dead or cancelled
    +-- InvalidValue            a stored value does not fit a typed view (also a ValueError)
    +-- ManyFailed              some keys of a request for many keys failed
    QueueEmpty                  a TimeoutError: no job was free in time

A write has three possible outcomes: an answer (it was done), `NotDone`, or `OutcomeUnknown`.

A `NotDone` from a node concerns one attempt. The client may have sent the same write before, if it
has a session. Then the client decides what the error means for the write
(`kvtwist.client.sending.sessions`).

An exception with a ``code`` can cross the wire. It may have *details*: the attributes that
``detail_names`` lists, with types that JSON has. `kvtwist.wire.codecs.error_codec` writes and reads
them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, NamedTuple


class KvtwistError(Exception):
    """The base class. ``str(error)`` is one line: what happened, why, and what to do."""

    code: ClassVar[str] = ""
    detail_names: ClassVar[tuple[str, ...]] = ()
    _optional_details: ClassVar[tuple[str, ...]] = ()
    """These are details only if they are not empty."""
    _origin: frozenset[str] = frozenset()
    """The id and the addresses of the cluster whose client has raised it, if they are known."""
    _call = ""
    """The operation, key, partition and node of the client's call that has failed."""

    def __init__(self, message: str = "") -> None:
        super().__init__(message)

    def __str__(self) -> str:
        return f"{super().__str__()} [{self._call}]" if self._call else super().__str__()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({str(self)!r})" if self._call else super().__repr__()

    def details(self) -> dict[str, Any]:
        optional = [name for name in self._optional_details if getattr(self, name)]
        return {name: getattr(self, name) for name in (*self.detail_names, *optional)}


class ConfigurationError(KvtwistError):
    """A client or node cannot start: an option is invalid, or a port is in use, for example."""


class HasLeft(KvtwistError):
    """The node was decommissioned, and has left its cluster. It ends without an error."""


class HelloRefused(KvtwistError):
    """The two ends of a connection do not belong together.

    :ivar reason: what differs: ``"version"`` (of the protocol), ``"cluster"``, ``"name"`` or
        ``"identity"``. ``"later"``: another node with the same name started earlier.
        ``"elsewhere"``: the same member is alive at another address. ``"clone"``: one of the two
        belongs to a copy of the cluster. ``"accused"``: this node may be an old copy.
    :ivar epoch: of the map that names another identity; 0 after other reasons.
    :ivar lineages: for a node of the same cluster, the evidence of a rollback, in base64.
    """

    code = "HELLO_REFUSED"
    detail_names = ("reason", "epoch")
    _optional_details = ("lineages",)

    def __init__(
        self, message: str = "", *, reason: str = "", epoch: int = 0, lineages: str = ""
    ) -> None:
        super().__init__(message)
        self.reason = reason
        self.epoch = epoch
        self.lineages = lineages


class NotDone(KvtwistError):
    """The base class of the errors whose request had no effect."""


class Unavailable(NotDone):
    """No node could serve the request before its deadline. It is safe to retry.

    :ivar waiting_for: the names or addresses of the missing nodes.
    :ivar without_address: the rest of a message that begins with a node's address; else empty.
    :ivar missing_votes: a node's hint for the client's retries. Programs should not rely on it.
    """

    code = "UNAVAILABLE"
    detail_names: ClassVar[tuple[str, ...]] = ("waiting_for",)
    _optional_details = ("missing_votes",)

    def __init__(
        self,
        message: str = "",
        *,
        waiting_for: tuple[str, ...] | list[str] = (),
        without_address: str = "",
        missing_votes: Sequence[int] = (),
    ) -> None:
        super().__init__(message)
        self.waiting_for = tuple(waiting_for)
        self.without_address = without_address
        self.missing_votes = tuple(missing_votes)


class NotSent(Unavailable):
    """The request never left this process. Nodes do not send this error."""

    code = ""


class EngineUnavailable(Unavailable):
    """The external engine behind this gateway did nothing: it cannot be reached, or has no
    majority. It crosses the wire as `Unavailable`."""

    code = ""


class KeyLocked(Unavailable):
    """A transaction held the key until the deadline. Its wire code is that of `Unavailable`.

    :ivar home: the partition that coordinates that transaction.
    :ivar key_crc: a node's hint for the client's retries. Programs should not rely on it.
    """

    code = ""
    detail_names: ClassVar[tuple[str, ...]] = ("waiting_for", "home")
    _optional_details = ("key_crc",)

    def __init__(
        self,
        message: str = "",
        *,
        waiting_for: tuple[str, ...] | list[str] = (),
        home: int = 0,
        key_crc: int = 0,
    ) -> None:
        super().__init__(message, waiting_for=waiting_for)
        self.home = home
        self.key_crc = key_crc


class Overloaded(NotDone):
    """The node has too many pending requests. The client retries most such requests by itself.

    :ivar setting: the name of the limit, such as ``requests_in_flight_max``.
    :ivar limit: the setting's value.
    """

    code = "OVERLOADED"
    detail_names = ("setting", "limit")

    def __init__(self, message: str = "", *, setting: str = "", limit: int = 0) -> None:
        super().__init__(message)
        self.setting = setting
        self.limit = limit


class NotLeader(NotDone):
    """A forwarded request has reached a node that does not lead the key's partition.

    The node has proposed nothing.

    :ivar leader: the name of the leader, as far as the node knows. Empty: it knows no leader.
    :ivar epoch: the epoch of the node's topology.
    """

    code = "NOT_LEADER"
    detail_names = ("leader", "epoch")

    def __init__(self, message: str = "", *, leader: str = "", epoch: int = 0) -> None:
        super().__init__(message)
        self.leader = leader
        self.epoch = epoch


class VersionMismatch(NotDone):
    """The key has another version than the request demands.

    :ivar version: the current version; 0 if the key does not exist.
    :ivar value: the current value; ``None`` if the key does not exist. It is also ``None`` if the
        first answer was lost: the partition remembers its answers without the values.
    """

    # The client makes this error from an answer, because a value can be too long for an AMP error.

    def __init__(self, message: str = "", *, version: int = 0, value: bytes | None = None) -> None:
        super().__init__(message)
        self.version = version
        self.value = value


class FailedCondition(NamedTuple):
    """A condition of a batch that did not hold. Version and value are as in `VersionMismatch`."""

    key: bytes
    version: int
    value: bytes | None


class ConditionsFailed(VersionMismatch):
    """Conditions of a batch or transaction are false, so it had no effect.

    :ivar failures: the false conditions, each as a ``FailedCondition(key, version, value)``. The
        error's own `version` and `value` are those of the first.
    """

    def __init__(self, message: str = "", *, failures: Sequence[FailedCondition] = ()) -> None:
        # A view takes its prefix out of `failures`, but a lock must recognize its whole key.
        self._first_key, version, value = failures[0] if failures else (b"", 0, None)
        super().__init__(message, version=version, value=value)
        self.failures = tuple(failures)


class NotANumber(NotDone):
    """The value to increment is not a 64-bit integer in its shortest decimal form.

    :ivar version: the version of this value.
    """

    code = "NOT_A_NUMBER"
    detail_names = ("version",)

    def __init__(self, message: str = "", *, version: int = 0) -> None:
        super().__init__(message)
        self.version = version


class OutOfRange(NotANumber):
    """The sum of an increment does not fit into a 64-bit integer."""

    code = "OUT_OF_RANGE"


class Compacted(NotDone):
    """The reachable nodes no longer have the changes since a watch's cursor.

    Scan the keys again, and watch from the cursor of that scan.
    """


class LockTaken(NotDone):
    """Another client held the lock for all of `wait_seconds`."""


class JobExists(NotDone):
    """A job or a dead letter has that id already, so `Queue.put` has changed nothing.

    :ivar value: that job's value; ``None`` if it is large, or if the first answer was lost.
    """

    def __init__(self, message: str = "", *, value: bytes | None = None) -> None:
        super().__init__(message)
        self.value = value


class JobFailed(KvtwistError):
    """The job that `Queue.wait` waits for was cancelled, or is a dead letter.

    The message has a dead letter's last error.
    """


class InvalidValue(KvtwistError, ValueError):
    """A stored value does not fit the type of a view. See docs/guides/typed.md#invalid-values.

    :ivar key: its key without the view's prefix, or the id of its job.
    :ivar value: the stored bytes.
    """

    def __init__(self, message: str = "", *, key: str = "", value: bytes = b"") -> None:
        super().__init__(message)
        self.key = key
        self.value = value


class QueueEmpty(TimeoutError):
    """No job was free within the `wait_seconds` of `take`.

    It is not a `KvtwistError`, because nothing has failed.
    """

    def __init__(self, message: str = "") -> None:
        super().__init__(message)


class SessionRefused(NotDone):
    """The partition did not carry out a request because of its session.

    :ivar reason:

        * ``"unknown"``: the session was never opened, or has expired.
        * ``"below_mark"``: the client has already received the answer to this seq.
        * ``"beyond_window"``: the seq is too far above the lowest unanswered one.
        * ``"too_many_answers"``: the partition remembers too many answers of all sessions.
    """

    code = "SESSION_REFUSED"
    detail_names = ("reason",)

    def __init__(self, message: str = "", *, reason: str = "") -> None:
        super().__init__(message)
        self.reason = reason


class WrongGeneration(NotDone):
    """The partition's membership has changed since the client last heard of it.

    :ivar generation: the current version of the membership.
    """

    code = "WRONG_GENERATION"
    detail_names = ("generation",)

    def __init__(self, message: str = "", *, generation: int = 0) -> None:
        super().__init__(message)
        self.generation = generation


class Refused(NotDone):
    """The cluster does not accept the request. Retrying does not help."""

    code = "REFUSED"


class Forbidden(Refused):
    """The certificate of the caller does not allow the request."""

    code = "FORBIDDEN"


class TooLarge(Refused):
    """The request exceeds a limit. See docs/reference/limits.md.

    :ivar setting: the setting with the limit, such as ``value_bytes_max``.
    :ivar limit: the setting's value.
    :ivar actual: the size in the request.
    """

    code = "TOO_LARGE"
    detail_names = ("setting", "limit", "actual")

    def __init__(
        self, message: str = "", *, setting: str = "", limit: int = 0, actual: int = 0
    ) -> None:
        super().__init__(message)
        self.setting = setting
        self.limit = limit
        self.actual = actual


class DifferentTags(Refused):
    """The keys of a batch have different hash tags, so they may be on different nodes.

    Use `transaction`, which takes any keys, except in a cluster in memory.
    """

    code = "DIFFERENT_TAGS"


class MalformedRequest(Refused):
    """An argument of a wire command is missing or invalid."""

    code = "MALFORMED"


class UnknownCommand(Refused):
    """The node does not know the command, because it runs an older release.

    Stock AMP uses the same error code.
    """

    code = "UNHANDLED"


class OutcomeUnknown(KvtwistError):
    """The write was sent. It may have been applied, and may still be applied.

    :ivar advice: what ``kvcli`` and the proxies print after the message; empty if the message says
        enough.
    """

    # The message says only what has happened, because it crosses the wire to other releases.

    code = "OUTCOME_UNKNOWN"

    def __init__(
        self,
        message: str = "",
        *,
        advice: str = (
            "the outcome of the write is unknown, and it may still be applied after you have read "
            "the key: repeat it only if a condition lets just one attempt succeed, or if applying "
            "it twice does no harm"
        ),
    ) -> None:
        super().__init__(message)
        self.advice = advice


class NoAnswer(OutcomeUnknown):
    """The deadline passed or the connection was lost before the answer came.

    Nodes do not send this error.
    """

    code = ""
    is_overtaken = False
    """Whether the node has answered another request in the second half of the wait."""
    is_cut_short = False
    """Whether earlier steps of the call had left the request less time than a round trip."""


class NodeFault(OutcomeUnknown):
    """The node had an internal error. Its log has the traceback."""

    code = "NODE_FAULT"


class LockLost(KvtwistError):
    """A lock, lease, permit or job was lost, because its TTL ended or its key was deleted.

    A write with ``held=`` that raises this was not applied. Other work under the lock may have
    overlapped with that of the next holder.

    :ivar is_outage: the client was running, and the cluster did not answer its renewals.
    """

    is_outage = False


class StorageError(KvtwistError):
    """The base class of problems with a node's disk, or with the data on it."""


class StoreFailed(StorageError):
    """A write, a sync or a read of the disk has failed. The node does not try again."""


class StoreDamaged(StorageError):
    """The disk has returned damaged data. The node never sends it to a client."""


class DiskFull(StorageError, NotDone):
    """The nodes' disks are full. Reads still work, and writes resume when there is room.

    See docs/operations/runbooks.md#a-disk-is-full.

    :ivar setting: ``free_bytes_min`` if the write was refused to keep that reserve. Then deletes
        work too, and the client does not retry.
    """

    code = "DISK_FULL"
    detail_names = ("setting",)

    def __init__(self, message: str = "", *, setting: str = "") -> None:
        super().__init__(message)
        self.setting = setting


class StoreLocked(ConfigurationError):
    """A node cannot start, because another process is using its data directory."""


class ManyFailed(KvtwistError):
    """Some keys of a `get_many`, `put_many` or `delete_many` failed. The other keys were done.

    :ivar results: the result of each key that succeeded.
    :ivar errors: the error of each key that failed.
    """

    def __init__(
        self,
        message: str = "",
        *,
        results: Mapping[Any, Any] | None = None,
        errors: Mapping[Any, KvtwistError] | None = None,
    ) -> None:
        super().__init__(message)
        self.results = dict(results or {})
        self.errors = dict(errors or {})
