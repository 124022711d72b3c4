"""Makes the first attempt of a ``recent`` read on the caller's thread, over a socket of its own.

That saves two changes of thread. Each connection of the I/O thread can have one such socket, to the
same process. A caller takes it, and puts it back only after a whole answer. So an exception from a
signal handler costs a socket, and nothing else. After any surprise the I/O thread does the read.

A caller only reads the objects of the I/O thread. What it finds may be outdated, but then the node
forwards the read or refuses it.
"""

from __future__ import annotations

import _thread
import select
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from typing import Any, Final, TypeAlias

from kvtwist.blocking.direct_socket import DirectSocket, dial, new_tag
from kvtwist.client.connections.route import Route
from kvtwist.client.fanout.plain_reads import one_leader, partition_of_fewest
from kvtwist.client.kv.kv import KV
from kvtwist.client.sending.results import found_record, records_by_name
from kvtwist.client.sending.runner import ATTEMPT_MS
from kvtwist.core.ring import partition_of
from kvtwist.runtime.forks import after_fork
from kvtwist.runtime.real_clock import real_seconds
from kvtwist.wire.amp.codec import Values, codec_of
from kvtwist.wire.codecs.fast_codec import GET, write_request
from kvtwist.wire.commands import RECENT, Get, GetMany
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
AVOID_SECONDS: Final = 60.0
"""After a late or partial answer, `get_many` leaves the socket to single gets for so long. Large
values would otherwise be read twice in each call, or cost the socket again and again."""
IDLE_SECONDS: Final = 15.0
"""A socket is closed if it was not used between two checks that are so far apart."""

Answered: TypeAlias = tuple[Any, int, Route]
"""The result of a read that needed no other thread, and its partition and node for ``on_call``."""


def get(kv: KV, key: bytes) -> Answered | None:
    """Try a ``recent`` get of *key*, which has its prefix. Any thread may call this.

    It takes at most `ANSWER_SECONDS`, and returns ``None`` if the I/O thread must do the get.
    """
    if not (partitions := kv.runner.leaders.partitions):
        return None
    partition = partitions[partition_of(key, len(partitions))]
    if (slot := _slot_of(kv, route := partition.route)) is None:
        return None
    arguments = {"key": key, "timeout_ms": ATTEMPT_MS, "consistency": RECENT}
    request = write_request(GET, tag := new_tag(), arguments)
    if request is None or (answer := slot.exchange(Get, tag, request)) is None:
        return None
    if answer["leader"]:
        _set_leader(kv, key, answer["leader"])
    if (answer["value"] is None) != (not answer["version"]):
        return None  # no correct node answers so, and the I/O thread reports that
    return found_record(arguments, answer), partition.number, route


def get_many(kv: KV, names: Sequence[Any], keys: Sequence[bytes]) -> Answered | None:
    """Do as `get` does for a few *keys* at one leader. The result has their *names*."""
    if (found := one_leader(kv.runner.leaders, keys)) is None:
        return None
    route, numbers = found
    slot = _slots.get(route.connection)  # type: ignore[arg-type]  # it may be None by now
    if (slot and real_seconds() < slot.avoided_until) or (slot := _slot_of(kv, route)) is None:
        return None
    arguments = {"keys": keys, "timeout_ms": ATTEMPT_MS, "consistency": RECENT}
    request = bytes(codec_of(GetMany).request(tag := new_tag(), arguments))
    answer = slot.exchange(GetMany, tag, request)
    if answer is None and slot.socket is not None:  # another thread has it
        return None
    if answer is None or (records := records_by_name(names, answer)) is None:
        slot.avoided_until = real_seconds() + AVOID_SECONDS
        return None
    for key, leader in zip(keys, answer["answered_by"] or (), strict=False):
        if leader:
            _set_leader(kv, key, leader.decode(errors="replace"))
    return records, partition_of_fewest(numbers), route


def _slot_of(kv: KV, route: Route) -> _Slot | None:
    """Return the slot of *route*, if it has a socket that a caller should use now.

    A read that finds none counts towards the next dial.
    """
    if socket.socket.__module__ != "socket":  # as with gevent
        return None
    connection = route.connection
    if connection is None or route.link.silence.is_noted:
        return None
    # Beside other calls, a read is cheaper on the I/O thread, and needs its congestion control.
    if (calls := connection.calls_in_flight).has_prompt_calls or calls.is_peer_busy:
        return None
    slot = _slots.get(connection)
    if slot is None or slot.socket is None:
        if slot is None or real_seconds() >= slot.next_dial_at:
            kv.reactor.loop.call_soon_threadsafe(_note_get, kv, route)
        return None
    return slot


def _set_leader(kv: KV, key: bytes, name: str) -> None:
    kv.reactor.loop.call_soon_threadsafe(kv.runner.set_leader, key, name, False)


class _Slot:
    """The place for the socket beside one connection.

    :ivar socket: also while a caller has it; ``None`` if there is none.
    :ivar free: has the socket while no caller does. Taking an item from a list needs no lock.
    :ivar avoided_until: until when `get_many` neither uses the socket, nor counts towards a dial.
    """

    def __init__(self) -> None:
        self.socket: DirectSocket | None = None
        self.free: list[DirectSocket] = []
        self.gets = 0
        self.next_dial_at = self.avoided_until = 0.0
        self.was_used = self.has_ended = False
        self.idle_check: Any = None

    def exchange(self, command: Any, tag: bytes, request: bytes) -> Values | None:
        try:
            taken = self.free.pop()
        except IndexError:
            return None
        answer = None
        try:
            answer = taken.exchange(command, tag, request, ANSWER_SECONDS)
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
