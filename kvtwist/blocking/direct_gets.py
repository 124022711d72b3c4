"""Makes the first attempt of a ``recent`` get on the caller's thread, over a socket of its own.

That saves two changes of thread. Each connection of the I/O thread can have one such socket, to the
same process. A caller takes it, and puts it back only after a whole answer. So an exception from a
signal handler costs a socket, and nothing else. After any surprise the I/O thread does the get.

A caller only reads the objects of the I/O thread. What it finds may be outdated, but then the node
forwards the get or refuses it.
"""

from __future__ import annotations

import _thread
import errno
import select
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any, Final, NamedTuple

from kvtwist.api.records import Record
from kvtwist.concurrency.real_clock import real_seconds
from kvtwist.errors import KvtwistError
from kvtwist.forks import after_fork
from kvtwist.kv.kv import KV
from kvtwist.kv.results import result_of
from kvtwist.kv.sending.links import LIMITS
from kvtwist.kv.sending.route import Route
from kvtwist.kv.sending.runner import ATTEMPT_MS
from kvtwist.wire.amp.boxes import ANSWER, BoxReader, FramingError
from kvtwist.wire.amp.codec import Values, codec_of
from kvtwist.wire.codecs.fast_codec import GET, read_answer, write_request
from kvtwist.wire.commands import RECENT, Get, Hello
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.tls import NODE_HOST, certificate_of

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
_TAG: Final = b"1"
_READ_BYTES: Final = 1 << 16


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
    request = write_request(GET, _TAG, arguments)
    if request is None or (answer := slot.exchange(request)) is None:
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


class _Socket:
    """A connection that carries one request at a time."""

    def __init__(self, connected: socket.socket) -> None:
        connected.setblocking(False)
        self._socket, self._poller = connected, select.poll()
        self._poller.register(connected, select.POLLIN)

    def close(self) -> None:
        self._socket.close()

    def exchange(self, command: Any, request: bytes, seconds: float) -> Values | None:
        """Return the answer; ``None`` for an error, a late answer or a lost connection."""
        end = real_seconds() + seconds
        if self._unless_broken(self._socket.send, request) != len(request):
            return None
        reader = None
        while (left := end - real_seconds()) > 0 and self._poller.poll(1000 * left):
            try:
                data = self._unless_broken(self._socket.recv, _READ_BYTES)
            except ssl.SSLWantReadError:  # a part of a TLS record, or a session ticket
                continue
            if not data:
                return None
            if reader is None and command is Get and (found := read_answer(data, 0)):
                return found[1] if found[2] == len(data) else None
            reader = reader or BoxReader(LIMITS.boxes)
            try:
                for box in reader.feed(data):
                    return codec_of(command).read_answer(box) if ANSWER in box else None
            except (FramingError, KvtwistError):
                return None
        return None

    def _unless_broken(self, call: Callable[[Any], Any], argument: object) -> Any:
        """Return ``None`` if the connection has failed. A signal handler may raise an `OSError`
        too, such as a `TimeoutError`, and its program must get that."""
        try:
            return call(argument)
        except ssl.SSLWantReadError:
            if isinstance(argument, int):
                raise
        except (ssl.SSLError, BlockingIOError):
            pass
        except OSError as error:
            has_ended = any(events & ~select.POLLIN for _, events in self._poller.poll(0))
            if not (has_ended or error.errno in (errno.EBADF, errno.ENOBUFS, errno.ENOMEM)):
                raise
        return None


class _Slot:
    """The place for the socket beside one connection.

    :ivar socket: also while a caller has it; ``None`` if there is none.
    :ivar free: has the socket while no caller does. Taking an item from a list needs no lock.
    """

    def __init__(self) -> None:
        self.socket: _Socket | None = None
        self.free: list[_Socket] = []
        self.gets = 0
        self.next_dial_at = 0.0
        self.was_used = self.has_ended = False
        self.idle_check: Any = None

    def exchange(self, request: bytes) -> Values | None:
        try:
            taken = self.free.pop()
        except IndexError:
            return None
        answer = None
        try:
            answer = taken.exchange(Get, request, ANSWER_SECONDS)
        finally:
            if answer is None:
                self._discard(taken)
            else:
                self.put(taken)
        return answer

    def put(self, healthy: _Socket) -> None:
        self.socket, self.was_used = healthy, True
        self.free.append(healthy)
        if self.has_ended:
            self.close_if_free()

    def close_if_free(self) -> None:
        with suppress(IndexError):
            self._discard(self.free.pop())

    def _discard(self, taken: _Socket) -> None:
        self.socket, self.gets, self.next_dial_at = None, 0, real_seconds() + REDIAL_SECONDS
        taken.close()


_slots: dict[Connection, _Slot] = {}
"""By the connection of the I/O thread. Only that thread changes this dictionary."""


def _forked() -> None:
    while _slots:
        if (inherited := _slots.popitem()[1].socket) is not None:
            inherited.close()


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
    slot.gets, slot.next_dial_at = 0, real_seconds() + REFUSED_REDIAL_SECONDS
    is_near = link is route.direct and link.idle_round_trip() < ROUND_TRIP_SECONDS_MAX
    if is_near and hasattr(select, "poll"):  # Windows has none
        slot.next_dial_at, peer = inf, connection.transport.getPeer()
        arguments = slot, connection, (peer.host, peer.port), kv.links.tls_context()
        _thread.start_new_thread(_dial, arguments)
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
    """Give *slot* a socket to the process at the other end of *known*. This has its own thread."""
    connected = None
    try:
        connected = socket.create_connection(address, DIAL_SECONDS)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is not None:
            connected = context.wrap_socket(connected, server_hostname=NODE_HOST)
            if certificate_of(connected.getpeercert()) != known.certificate:
                return
        if _reaches_same_process(dialled := _Socket(connected), known.handshake):
            slot.put(dialled)
            connected = None
    except (OSError, KvtwistError):
        pass
    finally:
        if connected is not None:
            connected.close()
        if slot.next_dial_at == inf:
            slot.next_dial_at = real_seconds() + REFUSED_REDIAL_SECONDS


def _reaches_same_process(dialled: _Socket, known: Handshake | None) -> bool:
    """This end announces no features, so the node sends nothing but answers."""
    assert known is not None
    hello = codec_of(Hello).request(_TAG, Handshake(cluster_id=known.cluster_id).arguments())
    answer = dialled.exchange(Hello, bytes(hello), DIAL_SECONDS)
    names = "cluster_id", "name", "identity", "started_ms"
    return answer is not None and all(answer[each] == getattr(known, each) for each in names)
