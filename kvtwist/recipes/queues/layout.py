"""The keys of a queue. They have one hash tag, so each step of a job is one log entry.

=========================  ================================================================
``data:ID``                the value. It is apart, so that scans and watches do not carry it
``open:DUE-ID:job``        the number of attempts
``open:DUE-ID:claim``      has a TTL, and names the worker. An empty one is a delay
``dead:DUE-ID:...``        the same for a dead letter
=========================  ================================================================

``DUE-ID`` is the job's *place*. ``DUE`` is on the writer's wall clock, and only orders the jobs: a
delay ends by the cluster's clock. A job is *free* while it has no claim. No place is used twice.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from kvtwist.api.operations import Delete, Operation, Put

JOB: Final = b"job"
CLAIM: Final = b"claim"
"""Sorts before `JOB`, so a scan knows at each job whether it is free."""

_KEY: Final = re.compile(rb"([0-9a-f]{16}-[0-9a-f]+):(job|claim)")


class Layout(NamedTuple):
    """A queue, or its dead letters."""

    prefix: bytes
    part: bytes = b"open:"

    @property
    def places(self) -> bytes:
        return self.prefix + self.part

    @property
    def dead(self) -> Layout:
        return Layout(self.prefix, b"dead:")

    def key(self, place: bytes, kind: bytes) -> bytes:
        return b"%s%s:%s" % (self.places, place, kind)

    def data(self, place: bytes) -> bytes:
        return b"%sdata:%s" % (self.prefix, id_of(place))

    def parse(self, key: bytes) -> tuple[bytes, bytes]:
        """The place and the kind; both empty if the key is not the queue's."""
        found = _KEY.fullmatch(key, len(self.places))
        return (found[1], found[2]) if found else (b"", b"")

    def enter(self, place: bytes, attempts: int, delay_seconds: float) -> list[Operation]:
        job = Put(self.key(place, JOB), b"%d" % attempts)
        return [job, Put(self.key(place, CLAIM), b"", delay_seconds)] if delay_seconds else [job]

    def leave(self, place: bytes) -> list[Operation]:
        return [Delete(self.key(place, CLAIM)), Delete(self.key(place, JOB))]


def place_of(due_us: int, job_id: bytes) -> bytes:
    return b"%016x-%s" % (due_us, job_id)


def id_of(place: bytes) -> bytes:
    return place[17:]


def due_seconds(place: bytes) -> float:
    return int(place[:16], 16) / 1e6
