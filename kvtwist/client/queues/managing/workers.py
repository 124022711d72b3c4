"""Lists the workers of a queue, from the keys that `kvtwist.workers.reporter` writes."""

from __future__ import annotations

import json
from typing import Final, NamedTuple

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.inspection import QUEUES_AT_ONCE, YEAR_10000_SECONDS, prefixes
from kvtwist.client.queues.model.layout import Layout
from kvtwist.pickles import pickled_in
from kvtwist.runtime.gather import all_of
from kvtwist.runtime.semaphore import Semaphore

_NAME_ENCODING: Final = "utf-8", "surrogateescape"


@pickled_in("kvtwist.client")
class WorkerInfo(NamedTuple):
    """The last report of a worker process. Its stats count only the queue that was asked.

    Times are in Unix seconds.

    :ivar name: the host name, process id and a random suffix.
    :ivar host: the host name.
    :ivar pid: the process id. With a process pool, it is that of the parent.
    :ivar queues: the names of the queues that the process works on, as ``kvcli queue list`` prints
        them.
    :ivar slots: the number of jobs that it can run at once.
    :ivar busy: the number of running jobs.
    :ivar oldest_job: the id of the job that has been running longest, or ``None``.
    :ivar oldest_started_at: the start of that job's attempt, or ``None``.
    :ivar finished: the number of attempts that have succeeded since the worker started.
    :ivar failed: the number of attempts that have failed.
    :ivar job_seconds: the total duration of the finished and failed attempts.
    :ivar started_at: the start of the worker.
    :ivar reported_at: the time of this report. A worker reports within 3 s of a change, and
        otherwise about every 20 s. A killed worker stays listed for 60 s after its last report.
    """

    name: str
    host: str
    pid: int
    queues: tuple[bytes, ...]
    slots: int
    busy: int
    oldest_job: str | None
    oldest_started_at: float | None
    finished: int
    failed: int
    job_seconds: float
    started_at: float
    reported_at: float


def encode_report(info: WorkerInfo) -> bytes:
    """Return the value of a worker's key. The name is in the key."""
    fields = {**info._asdict(), "queues": [each.decode(*_NAME_ENCODING) for each in info.queues]}
    del fields["name"]
    return json.dumps(fields, separators=(",", ":")).encode()


def read_report(name: str, value: bytes) -> WorkerInfo | None:
    """Return ``None`` if *value* is damaged. Fields of later releases are ignored."""
    try:
        fields = json.loads(value)
        has_job = fields["oldest_job"] is not None
        return WorkerInfo(
            name,
            _text(fields["host"]),
            int(_number(fields["pid"])),
            tuple(str.encode(each, *_NAME_ENCODING) for each in fields["queues"]),
            int(_number(fields["slots"])),
            int(_number(fields["busy"])),
            _text(fields["oldest_job"]) if has_job else None,
            _number(fields["oldest_started_at"]) if has_job else None,
            int(_number(fields["finished"])),
            int(_number(fields["failed"])),
            _number(fields["job_seconds"], 2**53),
            _number(fields["started_at"]),
            _number(fields["reported_at"]),
        )
    except ValueError, TypeError, KeyError, RecursionError:
        return None


async def list_workers(kv: KV, layout: Layout) -> list[WorkerInfo]:
    """Return a queue's workers by name, except those whose keys are damaged."""
    if layout == layout.dead:  # the handlers of dead letters do not list themselves
        return []
    prefix, found = layout.worker(""), dict[str, WorkerInfo]()
    async for item in kv.scan(prefix):
        name = item.key.removeprefix(prefix).decode(errors="backslashreplace")
        if (info := read_report(name, item.value)) is not None:
            found[name] = info
    return [*found.values()]


async def all_workers(kv: KV, prefix: bytes) -> list[tuple[Layout, WorkerInfo]]:
    """Return the workers of the queues in the index whose names begin with *prefix*."""
    layouts, turns = [*map(Layout, await prefixes(kv, prefix, False))], Semaphore(QUEUES_AT_ONCE)
    found = await all_of(turns.run(list_workers, kv, each) for each in layouts)
    return [(layout, each) for layout, own in zip(layouts, found, strict=True) for each in own]


def _text(given: str) -> str:
    """JSON may hold lone surrogates, which no encoding takes."""
    return str.encode(given, errors="backslashreplace").decode()


def _number(given: float, limit: float = YEAR_10000_SECONDS) -> float:
    if not 0 <= given < limit:
        raise ValueError("out of range")
    return float(given)
