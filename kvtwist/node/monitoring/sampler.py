"""Answers `SampleLoad`: counts the requests of clients while somebody waits for the result.

A sample lasts as long as its long poll, so it ends with its connection, and each viewer has its
own. Only meanwhile the tables of responders have counting ones in the place of the usual ones.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.core.status.busiest import ORDERS, HeavyHitters, Load, ranked
from kvtwist.errors import MalformedRequest, Overloaded
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.monitoring import load_shares
from kvtwist.node.monitoring.load_shares import Shares
from kvtwist.node.requests.request import DataRequest
from kvtwist.wire import commands
from kvtwist.wire.amp.boxes import BoxLimits, BoxReader, Parts
from kvtwist.wire.codecs.load_codec import KEY_BYTES_MAX, Caller, Sample, write_sample
from kvtwist.wire.connection.connection import (
    Arguments,
    Connection,
    Parked,
    Responder,
    Responders,
)

SAMPLES_MAX: Final = 8
"""At the same time. Each one makes requests slower."""
CAPACITY: Final = 1024
"""The number of entries in each `HeavyHitters`."""

_ANY_BOX: Final = BoxLimits(1 << 40, 1 << 30)


class _Counts:
    """One sample, while it is taken."""

    def __init__(self, order: str, began_seconds: float) -> None:
        self.order = order
        self.began_seconds = began_seconds
        self.total = [0, 0, 0]
        self.callers = HeavyHitters[Caller](CAPACITY, order)
        self.keys = HeavyHitters[tuple[str, bytes]](CAPACITY, order)
        self.partitions = HeavyHitters[int](CAPACITY, order)

    def add(self, caller: Caller, found: Shares, is_request: bool) -> None:
        asked, answered, total = int(is_request), int(not is_request), self.total
        total[0] += asked
        total[1 + answered] += found.size_bytes
        self.callers.add(caller, asked, found.size_bytes * asked, found.size_bytes * answered)
        for (kind, key), size in found.keys.items():
            self.keys.add((kind, key[: KEY_BYTES_MAX + 1]), asked, size * asked, size * answered)
        for number, size in found.partitions.items():
            self.partitions.add(number, asked, size * asked, size * answered)


class Sampler:
    """The responder of `SampleLoad`.

    :param hosts: of all connections to this node.
    :param seconds: a monotonic clock.

    :ivar tables: those that the connections use. Set it before the first request.
    """

    def __init__(
        self, cluster: Cluster, hosts: Mapping[Connection, str], seconds: Callable[[], float]
    ) -> None:
        self._cluster = cluster
        self._hosts = hosts
        self._seconds = seconds
        self._samples: list[_Counts] = []
        self._usual: list[tuple[Responders, Responders]] = []
        self._callers: dict[Connection, Caller] = {}
        self._partitions = 0
        self.tables: Iterable[Responders] = ()

    def respond(self, _: Connection, arguments: Arguments) -> Parked:
        order = "requests" if arguments["by"] is None else arguments["by"]
        if order not in ORDERS:
            raise MalformedRequest(f"SampleLoad: by is one of {', '.join(ORDERS)}")
        self._partitions = self._cluster.founded().settings.partitions
        if len(self._samples) == SAMPLES_MAX:
            raise Overloaded(f"{SAMPLES_MAX} others run kvcli top: end one of them")
        if not self._samples:
            self._start_counting()
        counts = _Counts(order, self._seconds())
        self._samples.append(counts)
        ended: Deferred[None] = Deferred(lambda ended: ended.callback(None))
        return Parked(ended.addCallback(lambda _: self._end(counts, arguments["limit"])))

    def _end(self, counts: _Counts, limit: int) -> Arguments:
        self._samples.remove(counts)
        self._callers.clear()
        if not self._samples:
            self._stop_counting()
        connections = Counter(self._caller(each) for each in self._hosts if _is_client(each))
        sample = Sample(
            self._seconds() - counts.began_seconds,
            Load(*counts.total),
            dict.fromkeys(connections, Load()) | counts.callers.loads(),
            connections,
            dict(ranked(counts.keys.loads(), counts.order)[:limit]),
            dict(ranked(counts.partitions.loads(), counts.order)[:limit]),
        )
        return write_sample(sample)

    def _start_counting(self) -> None:
        for table in self.tables:
            usual = {
                name: row for name, row in table.items() if row[0].command in load_shares.COUNTED
            }
            self._usual.append((table, usual))
            for name, (codec, responder, tally) in usual.items():
                table[name] = codec, partial(self._respond, codec.command, responder), tally
                if codec.command is not commands.Put:  # its answer has no value
                    tally.on_answer = self._sent

    def _stop_counting(self) -> None:
        for table, usual in self._usual:
            table.update(usual)
            for _, _, tally in usual.values():
                tally.on_answer = None
        self._usual.clear()

    def _respond(
        self,
        command: type[amp.Command],
        responder: Responder,
        connection: Connection,
        arguments: Arguments,
    ) -> Any:
        if arguments.get("forwarded"):  # the first node counts it, and knows the caller
            return responder(connection, arguments)
        self._count(connection, load_shares.of_request(command, arguments, self._partitions), True)
        answer = responder(connection, arguments)
        later = answer.answer if isinstance(answer, Parked) else answer
        if isinstance(later, Deferred):
            later.addCallback(self._answered, command, connection, arguments)
        elif isinstance(later, dict):
            self._answered(later, command, connection, arguments)
        return answer

    def _sent(self, connection: Connection, request: DataRequest, data: bytes | Parts) -> None:
        """Such a request may never have had its answer as values, so read the box."""
        for box in BoxReader(_ANY_BOX).feed(bytes(data)):
            codec = request.codec
            self._answered(codec.read_answer(box), codec.command, connection, request.arguments)

    def _answered(
        self,
        answer: Arguments,
        command: type[amp.Command],
        connection: Connection,
        arguments: Arguments,
    ) -> Arguments:
        if self._samples:
            found = load_shares.of_answer(command, arguments, answer, self._partitions)
            if found.size_bytes:
                self._count(connection, found, False)
        return answer

    def _count(self, connection: Connection, found: Shares, is_request: bool) -> None:
        caller = self._callers.get(connection)
        if caller is None:
            if len(self._callers) >= CAPACITY:  # connections come and go
                self._callers.clear()
            caller = self._callers[connection] = self._caller(connection)
        for counts in self._samples:
            counts.add(caller, found, is_request)

    def _caller(self, connection: Connection) -> Caller:
        certificate, host = connection.certificate, self._hosts.get(connection, "")
        library = connection.handshake.library if connection.handshake else ""
        if certificate is None:
            return Caller("", "", 0, host, library)
        name, serial = str(certificate.principal), f"{certificate.serial:X}"
        return Caller(name, serial, int(certificate.end_seconds), host, library)


def _is_client(connection: Connection) -> bool:
    return connection.handshake is None or not connection.handshake.name
