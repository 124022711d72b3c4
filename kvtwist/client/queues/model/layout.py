"""The keys of a queue. They have one hash tag, so each step of a job is one log entry.

=========================  ================================================================
``data:ID``                the value. It is apart, so that scans and watches do not carry it
``open:DUE-ID:job``        the number of attempts. Each claim writes it, so its version fences
``open:DUE-ID:claim``      has a TTL, and names the worker. An empty one is a delay
``open:DUE-ID:note``       `kvtwist.client.queues.model.metadata`
``dead:DUE-ID:...``        the same for a dead letter
``due:ID``                 the job's sort key, unless that follows from its id; or `CANCELLED`
``cancelled:ID``           the version of a cancelled job's value, for those who wait for it
``result:ID``              the result of a job that is done, with a TTL
``moved:ID``               a task has left Django's outbox: `kvtwist.django.tasks.outbox`
``progress:ID``            `kvtwist.client.queues.claiming.progress`
``worker:NAME``            `kvtwist.client.queues.managing.workers`
``schedule:NAME``          `kvtwist.client.queues.scheduling.plan`
=========================  ================================================================

``DUE-ID`` is the job's *sort key*, and no sort key is used twice. ``DUE`` is in microseconds. If it
ends in ``fff`` the sort key is *timed*: its job waits for that time on the cluster's clock,
whatever becomes of the other keys. Any other ``DUE`` only orders the jobs.

A delay is also an empty claim, whose TTL is never too short. A stored job may have only that claim
and no metadata. The sort key of such a job looks timed by chance, once in 4,096 times.

What a producer says of a job (`JobMetadata.is_once`, `JobMetadata.put_digest`) must not expire, as
the metadata of a new job can. So it is in the ``job`` key, as JSON that counts as no attempts,
until the first claim or move takes it into the metadata.

A stored job may have moved or left without its ``due`` key. So such a key is only a *hint*, and has
a TTL unless its job is dead.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import groupby
from typing import Final, NamedTuple

from kvtwist.client.operations import TTL_SECONDS_MAX, Delete, Put
from kvtwist.client.queues.model.metadata import JobMetadata, read_metadata
from kvtwist.client.records import Item
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.core.state.cleanup import QUEUE_MARK
from kvtwist.core.state.operations import number_of

INDEX_TTL_SECONDS: Final = 30 * 86_400.0
INDEX_CHECK_SECONDS: Final = 0.1
"""A client that uses a queue reads its key in the index at most so often, because ``delete_prefix``
may have removed it."""

JOB: Final = b"job"
CLAIM: Final = b"claim"
METADATA: Final = b"note"
TIMED: Final = 0xFFF
CANCELLED: Final = b"cancelled"
"""The hint of a cancelled job. So the next job with that id replaces the mark at no cost."""
ID_BYTES_MAX: Final = 200
METADATA_SECONDS: Final = 86_400.0
"""The metadata of a job that has never run outlives its delay by this. `is_delayed` reads that
TTL."""
HINT_SECONDS: Final = 30 * 86_400.0
"""A hint outlives the due time by this."""

_KEY: Final = re.compile(rb"([0-9a-f]{16}-[0-9a-f]+):(job|claim|note)")
_GENERATED: Final = re.compile(r"0[0-9a-f]{29}")
MARK: Final = QUEUE_MARK
_CHOSEN: Final = b"ff"


class Entry(NamedTuple):
    """The keys of one sort key."""

    sort_key: bytes
    job: Item | None = None
    claim: Item | None = None
    metadata: Item | None = None

    @property
    def attempts(self) -> int:
        return max(0, number_of(self.job.value) or 0) if self.job else 0

    @property
    def is_claimed(self) -> bool:
        return self.claim is not None and self.claim.value != b""

    def read_metadata(self) -> JobMetadata:
        """A job that is put without a delay or a trace has none."""
        if self.metadata is not None:
            metadata = read_metadata(self.metadata.value)
        else:
            is_new = not self.attempts and (self.claim is None or self.is_claimed)
            metadata = JobMetadata(put_at=round(due_seconds(self.sort_key), 3) if is_new else 0.0)
        if self.job is None or not self.job.value.startswith(b"{"):
            return metadata
        said = read_metadata(self.job.value)
        return metadata._replace(is_once=said.is_once, put_digest=said.put_digest)

    @property
    def has_delay(self) -> bool:
        """Whether it has an empty claim."""
        return self.claim is not None and not self.claim.value

    def waits(self, now_seconds: float) -> bool:
        """Whether its delay goes on.

        :param now_seconds: the cluster's time or an earlier one.
        """
        if not is_timed(self.sort_key):
            return self.has_delay
        return due_seconds(self.sort_key) > now_seconds or (
            self.has_delay and self.metadata is None
        )


class Layout(NamedTuple):
    """A queue, or its dead letters."""

    prefix: bytes
    part: bytes = b"open:"

    @property
    def name(self) -> bytes:
        """With the prefix of the client, if `prefix` has it."""
        return self.prefix.partition(MARK)[0]

    @property
    def client_prefix(self) -> bytes:
        """The part of `name` that comes from ``with_prefix``: it is not in the braces."""
        name, _, rest = self.prefix.partition(MARK)
        return name.removesuffix(rest.removesuffix(b"}:"))

    @property
    def sort_keys(self) -> bytes:
        return self.prefix + self.part

    @property
    def dead(self) -> Layout:
        return Layout(self.prefix, b"dead:")

    def key(self, sort_key: bytes, kind: bytes) -> bytes:
        return b"%s%s%s:%s" % (self.prefix, self.part, sort_key, kind)

    def data(self, stored_id: bytes) -> bytes:
        return b"%sdata:%s" % (self.prefix, stored_id)

    def hint(self, stored_id: bytes) -> bytes:
        """May be out of date."""
        return b"%sdue:%s" % (self.prefix, stored_id)

    def cancelled(self, stored_id: bytes) -> bytes:
        return b"%scancelled:%s" % (self.prefix, stored_id)

    def result(self, stored_id: bytes) -> bytes:
        return b"%sresult:%s" % (self.prefix, stored_id)

    def progress(self, stored_id: bytes) -> bytes:
        return b"%sprogress:%s" % (self.prefix, stored_id)

    def worker(self, name: str) -> bytes:
        return b"%sworker:%s" % (self.prefix, name.encode())

    def schedule(self, name: str) -> bytes:
        return b"%sschedule:%s" % (self.prefix, name.encode())

    def parse(self, key: bytes) -> tuple[bytes, bytes]:
        """The sort key and the kind; both empty if the key is not the queue's."""
        found = _KEY.fullmatch(key, len(self.prefix) + len(self.part))
        return (found[1], found[2]) if found else (b"", b"")

    def whole_entries(self, items: Iterable[Item], is_end: bool) -> tuple[list[Entry], list[Item]]:
        """Return the complete entries of a page, and the items to carry over to the next page.

        Unless the page is the last, the keys of its last sort key are carried over.
        """
        parsed, entries = ((*self.parse(each.key), each) for each in items), []
        found: dict[bytes, Item] = {}
        for sort_key, group in groupby((each for each in parsed if each[0]), lambda each: each[0]):
            found = {kind: item for _, kind, item in group}
            entries.append(Entry(sort_key, found.get(JOB), found.get(CLAIM), found.get(METADATA)))
        return (entries, []) if is_end else (entries[:-1], [*found.values()])

    def enter(
        self, sort_key: bytes, metadata: JobMetadata | None, delay_seconds: float = 0
    ) -> list[Put]:
        """:param metadata: a delay needs it."""
        puts = [Put(self.key(sort_key, JOB), b"%d" % (metadata.attempt if metadata else 0))]
        if metadata is not None:
            metadata = metadata._replace(
                delay_seconds=float(delay_seconds or metadata.delay_seconds)
            )
            is_new = delay_seconds and not metadata.worker
            ttl_seconds = min(delay_seconds + METADATA_SECONDS, TTL_SECONDS_MAX) if is_new else None
            puts.append(Put(self.key(sort_key, METADATA), metadata.encoded(), ttl_seconds))
        if delay_seconds:
            puts.append(Put(self.key(sort_key, CLAIM), b"", delay_seconds))
        return puts

    def hints(self, sort_key: bytes, delay_seconds: float = 0) -> list[Put]:
        """The write that lets a job at *sort_key* be found by its id, if it needs one."""
        if sort_key == first_sort_key(id_of(sort_key)):
            return []
        seconds = None if self == self.dead else min(delay_seconds + HINT_SECONDS, TTL_SECONDS_MAX)
        return [Put(self.hint(id_of(sort_key)), sort_key, seconds)]

    def leave(self, sort_key: bytes) -> list[Delete]:
        return [Delete(self.key(sort_key, kind)) for kind in (CLAIM, JOB, METADATA)]

    def remove(self, sort_key: bytes) -> list[Delete]:
        return [*self.leave(sort_key), Delete(self.data(id_of(sort_key)))]

    def cleanup(self, sort_key: bytes, keeps_result: bool = False) -> list[Delete]:
        """What goes with `remove`: the hint, and the result of an earlier job with the same id."""
        stored_id = id_of(sort_key)
        if sort_key == first_sort_key(stored_id):
            return []
        hint, result = Delete(self.hint(stored_id)), Delete(self.result(stored_id))
        return [hint] if keeps_result else [hint, result]

    def move(
        self,
        sort_key: bytes,
        to: Layout,
        new_sort_key: bytes,
        metadata: JobMetadata,
        delay_seconds: float = 0,
    ) -> list[Put | Delete]:
        entering = to.enter(new_sort_key, metadata, delay_seconds)
        return [*self.leave(sort_key), *entering, *to.hints(new_sort_key, delay_seconds)]

    def dead_letter(self, sort_key: bytes, metadata: JobMetadata) -> list[Put | Delete]:
        return self.move(sort_key, self.dead, sort_key, metadata.dead_lettered())


def prefix_of(key: bytes) -> bytes:
    """Return the prefix of the queue that has *key*; empty if no queue has it.

    The name in the braces ends the text before them, which may begin with the prefix of a client.
    """
    before, mark, rest = key.partition(MARK)
    for found in reversed([*re.finditer(rb"\}:", rest)]):
        if found.start() and before.endswith(rest[: found.start()]):
            return before + mark + rest[: found.end()]
    return b""


def is_queue_key(whole_prefix: bytes, whole_key: bytes) -> bool:
    """Whether a deletion of this prefix would take the key from a queue that it does not name."""
    if MARK not in whole_key or MARK.removesuffix(b"{") in whole_prefix:
        return False
    return not whole_key.startswith(INDEX_PREFIX) and bool(prefix_of(whole_key))


def sort_key_of(due_us: int, stored_id: bytes) -> bytes:
    return b"%016x-%s" % (due_us, stored_id)


def first_sort_key(stored_id: bytes) -> bytes:
    """Where a job with a generated id is put without a delay. Such an id begins with the time."""
    return b"00%s-%s" % (stored_id[:14], stored_id)


def id_of(sort_key: bytes) -> bytes:
    """The id as it is stored."""
    return sort_key[17:]


def due_seconds(sort_key: bytes) -> float:
    return int(sort_key[:16], 16) / 1e6


def is_timed(sort_key: bytes) -> bool:
    return sort_key[13:16] == b"fff"


def stored(job_id: str) -> bytes:
    """An id as keys have it, in hexadecimal digits.

    :raises TypeError, ValueError: when it is no id.
    """
    if not isinstance(job_id, str):
        raise TypeError(f"the id of a job is a str, not {type(job_id).__name__}")
    given = job_id.encode()
    if not 1 <= len(given) <= ID_BYTES_MAX:
        raise ValueError(f"the id of a job has 1 to {ID_BYTES_MAX} bytes, not {len(given):,}")
    return given if _GENERATED.fullmatch(job_id) else _CHOSEN + given.hex().encode()


def shown(stored_id: bytes) -> str:
    """The reverse of `stored`."""
    if stored_id.startswith(_CHOSEN) and not len(stored_id) % 2:
        return bytes.fromhex(stored_id[len(_CHOSEN) :].decode()).decode(errors="replace")
    return stored_id.decode()
