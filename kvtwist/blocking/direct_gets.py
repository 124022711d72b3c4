"""Makes the first attempt of a ``recent`` get on the caller's thread, over a socket of its own.

That saves two changes of thread. Each connection of the I/O thread can have one such socket, to the
same process. A caller takes it, and puts it back only after a whole answer. So an exception from a
signal handler costs a socket, and nothing else. After any surprise the I/O thread does the get.

A caller only reads the objects of the I/O thread. What it finds may be outdated, but then the node
forwards the get or refuses it.
"""

from __future__ import annotations

import _thread
import select
import socket
import ssl
from contextlib import suppress
from math import inf
from typing import Any, Final, NamedTuple

from kvtwist.api.records import Record
from kvtwist.blocking.direct_socket import DirectSocket, dial, new_tag
from kvtwist.concurrency.real_clock import real_seconds
from kvtwist.forks import after_fork
from kvtwist.kv.kv import KV
from kvtwist.kv.results import result_of
from kvtwist.kv.sending.route import Route
from kvtwist.kv.sending.runner import ATTEMPT_MS
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.codecs.fast_codec import GET, write_request
from kvtwist.wire.commands import RECENT, Get
from kvtwist.wire.connection.connection import Connection

ANSWER_SECONDS: Final = 0.1
"""A get that takes longer is left to the I/O thread."""
TIMEOUT_SECONDS_MIN: Final = 2.0
"""A call with a shorter timeout cannot spare that time."""
ROUND_TRIP_SECONDS_MAX: Final = 0.025
GETS_BEFORE_DIAL: Final = 20
"""A short program gains nothing from another connection."""
DIAL_SECONDS: Final = 2.0
REDIAL_SECONDS: Final = 5.0
REFUSED_REDIAL_SECONDS: Final = 60.0
"""After a dial has failed. The node may be at its limit of connections."""
IDLE_SECONDS: Final = 15.0
"""A socket is closed if it was not used between two checks that are so far apart."""


class Answered(NamedTuple):
    """The result of a get that needed no other thread."""

    record: Record | None


def get(kv: KV, key: bytes) -> Answered | None:
    """Try a ``recent`` get of *key*, which has its prefix. Any thread may call this.

    It takes at most `ANSWER_SECONDS`, and returns ``None`` if the I/O thread must do the get.
    """
    leaders = kv.runner.leaders
    if not leaders.partitions or socket.socket.__module__ != "socket":  # as with gevent
        return None
    route = leaders.locate(key).route
    connection = route.connection
    if connection is None or route.link.silence.is_noted or not _is_idle(connection):
        return None
    slot = _slots.get(connection)
    if slot is None or slot.socket is None:
        if slot is None or real_seconds() >= slot.next_dial_at:
            kv.reactor.loop.call_soon_threadsafe(_note_get, kv, route)
        return None
    arguments = {"key": key, "timeout_ms": ATTEMPT_MS, "consistency": RECENT}
    request = write_request(GET, tag := new_tag(), arguments)
    if request is None or (answer := slot.exchange(tag, request)) is None:
        return None
    if answer["leader"]:
        kv.reactor.loop.call_soon_threadsafe(kv.runner.set_leader, key, answer["leader"], False)
    if (answer["value"] is None) != (not answer["version"]):
        return None  # no correct node answers so, and the I/O thread reports that
    return Answered(result_of(Get, arguments, answer))


def _is_idle(connection: Connection) -> bool:
    """Beside other calls, a get is cheaper on the I/O thread, and needs its congestion control."""
    calls = connection.calls_in_flight
    return not calls.has_prompt_calls and not calls.is_peer_busy


class _Slot:
    """The place for the socket beside one connection.

    :ivar socket: also while a caller has it; ``None`` if there is none.
    :ivar free: has the socket while no caller does. Taking an item from a list needs no lock.
    """

    def __init__(self) -> None:
        self.socket: DirectSocket | None = None
        self.free: list[DirectSocket] = []
        self.gets = 0
        self.next_dial_at = 0.0
        self.was_used = self.has_ended = False
        self.idle_check: Any = None

    def exchange(self, tag: bytes, request: bytes) -> Values | None:
        try:
            taken = self.free.pop()
        except IndexError:
            return None
        answer = None
        try:
            answer = taken.exchange(Get, tag, request, ANSWER_SECONDS)
        finally:
            if answer is None:
                self._discard(taken)
            else:
                self.put(taken)
        return answer

    def put(self, healthy: DirectSocket) -> None:
        self.socket, self.was_used = healthy, True
        self.free.append(healthy)
        if self.has_ended:
            self.close_if_free()

    def close_if_free(self) -> None:
        with suppress(IndexError):
            self._discard(self.free.pop())

    def _discard(self, taken: DirectSocket) -> None:
        self.socket, self.gets, self.next_dial_at = None, 0, real_seconds() + REDIAL_SECONDS
        taken.close()


_slots: dict[Connection, _Slot] = {}
"""By the connection of the I/O thread. Only that thread changes this dictionary."""


def _forked() -> None:
    while _slots:
        slot = _slots.popitem()[1]
        slot.has_ended = True  # so a caller that has the socket closes it
        slot.close_if_free()


after_fork(_forked)


def _note_get(kv: KV, route: Route) -> None:
    """Count a get that had no socket, and dial if that is due. This runs on the I/O thread."""
    connection, link = route.connection, route.link
    if connection is None:
        return
    if (slot := _slots.get(connection)) is None:
        slot = _slots[connection] = _Slot()
        connection.when_down(lambda _: _end(connection))
    slot.gets += 1
    if slot.gets < GETS_BEFORE_DIAL or slot.socket or real_seconds() < slot.next_dial_at:
        return
    # The node may only seem far: before the first ping, one slow handshake decides.
    slot.gets, slot.next_dial_at = 0, real_seconds() + REDIAL_SECONDS
    is_near = link is route.direct and link.idle_round_trip() < ROUND_TRIP_SECONDS_MAX
    if is_near and hasattr(select, "poll"):  # Windows has none
        slot.next_dial_at, peer = inf, connection.transport.getPeer()
        arguments = slot, connection, (peer.host, peer.port), kv.links.tls_context()
        try:
            _thread.start_new_thread(_dial, arguments)
        except RuntimeError:  # Python is exiting, or the process has too many threads
            slot.next_dial_at = real_seconds() + REFUSED_REDIAL_SECONDS
        if slot.idle_check is None:
            _check_idle(kv.reactor, slot)


def _check_idle(reactor: Any, slot: _Slot) -> None:
    """The socket sends no pings, so the node or a NAT would end it in the long run."""
    if not slot.was_used:
        slot.close_if_free()
        slot.socket = None  # also if a signal handler has kept a caller from returning it
    slot.was_used = False
    slot.idle_check = reactor.callLater(IDLE_SECONDS, _check_idle, reactor, slot)


def _end(connection: Connection) -> None:
    if (slot := _slots.pop(connection, None)) is not None:
        slot.has_ended = True  # so a caller that has the socket closes it
        slot.close_if_free()
        if slot.idle_check is not None:
            slot.idle_check.cancel()


def _dial(
    slot: _Slot, known: Connection, address: tuple[str, int], context: ssl.SSLContext | None
) -> None:
    """Give *slot* a socket, if the node allows one. This has its own thread."""
    try:
        if (dialled := dial(known, address, context, DIAL_SECONDS)) is not None:
            slot.put(dialled)
    finally:
        if slot.next_dial_at == inf:
            slot.next_dial_at = real_seconds() + REFUSED_REDIAL_SECONDS
