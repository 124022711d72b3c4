"""One AMP connection, for either end: it sends and receives typed commands.

It replaces ``twisted.protocols.amp.AMP``, and uses the same format. The differences protect a
server:

* After an exception in a responder, a malformed argument or an unknown command, the peer gets an
  error and the connection stays open. In stock AMP all requests in flight would be lost.
* A peer cannot start TLS.
* Each request has a timeout.
* The `ConnectionLimits` bound the memory that a peer can occupy.

A request ends in exactly one of these ways:

* its answer;
* an error from the peer, as the same exception that was raised there;
* `Overloaded`: too many requests are in flight, and this one was not sent;
* `NotSent`: there was no connection, or the request never left the send queue;
* `NoAnswer`: the request was sent. Then its time was up, or the connection was lost.

**Flow control.** The connection is a push producer of its transport. Boxes that the transport does
not accept wait in a `SendQueue`. An end with responders reads no more requests while its peer does
not read the answers. An end without responders always reads. So two ends never wait for each other.
The limit of requests in flight also limits what such an end has to send.

Each part of a connection has its own module: `CallsInFlight` (requests of this end),
`IncomingRequests` (requests of the peer), `ConnectionWriter`, `BoxDispatcher` (what was read) and
`IdleCheck`. This module joins them to a transport.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IHalfCloseableProtocol, IPushProducer, ITCPTransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.protocols import amp
from twisted.python.failure import Failure
from zope.interface import implementer

from kvtwist.core.rights import ANY_CALLER, Certificate
from kvtwist.errors import NotSent, Overloaded
from kvtwist.wire.amp.boxes import BoxLimits
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.codecs import fast_codec
from kvtwist.wire.connection.call import Call
from kvtwist.wire.connection.calls import CallsInFlight
from kvtwist.wire.connection.http_hint import http_hint
from kvtwist.wire.connection.idle_check import IdleCheck
from kvtwist.wire.connection.limits import DEFAULT_LIMITS, ConnectionLimits
from kvtwist.wire.connection.reader import BoxDispatcher
from kvtwist.wire.connection.requests import (
    Arguments,
    IncomingRequests,
    Parked,
    PendingRequest,
    Responder,
    Responders,
    responders,
)
from kvtwist.wire.connection.secure_transport import SecureTransport
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.connection.writer import ConnectionWriter
from kvtwist.wire.handshake import PROGRESS_NOTICES, Handshake
from kvtwist.wire.overload.admission_control import AdmissionControl
from kvtwist.wire.overload.run_queue import RunQueue
from kvtwist.wire.rate_limited_log import RateLimitedLog
from kvtwist.wire.write_batch import WriteBatch

__all__ = [
    "Arguments",
    "Connection",
    "Parked",
    "PendingRequest",
    "Responder",
    "Responders",
    "responders",
]

_log = Logger(namespace="kvtwist.wire")


class _Diversion:
    """Takes all bytes in the place of the fast codec, so other connections pay nothing for it."""

    def __init__(self, sink: Callable[[bytes], None]) -> None:
        self._sink = sink

    def take_fast(self, stream: bytes, box_bytes_max: int) -> int:
        self._sink(stream)
        return len(stream)


@implementer(IPushProducer, IHalfCloseableProtocol)
class Connection(Protocol):
    """The protocol object of a connection.

    :param timeouts: ends the requests whose time is up.
    :param table: made by `responders`. Leave it out for an end that only sends requests.
    :param on_held_bytes: called with the number of bytes that this end holds for the peer, whenever
        it changes. These are unfinished boxes, requests, and answers that the peer has not read.
    :param write_batch: shared by the connections of one client or node.
    :param run_queue: the connection waits here if its requests take long.
    :param on_refused: called when a request is over a limit, with the name of the setting.
    :param on_forbidden: called with the name of a command that the peer's rights do not allow.
    :param admission: shared by the connections of one node.

    :ivar calls_in_flight: the requests of this end that wait for their answers.
    :ivar certificate: the peer's; ``None`` without TLS.
    :ivar principal: the holder of that certificate. Its rights apply to each request.
    :ivar handshake: the peer's handshake; ``None`` before its `Hello`.
    :ivar on_drained: called when a full transport has sent all that it had.
    :ivar drop_reason: why this end has dropped the connection; empty if it has not.
    :ivar drop_cause: the same in one of a few texts, so that drops can be counted.
    """

    transport: Any
    """An `ITCPTransport`; ``None`` before the connection is made."""
    connected: int
    """Whether the connection is made. Twisted sets it."""

    def __init__(
        self,
        timeouts: Timeouts,
        table: Responders | None = None,
        limits: ConnectionLimits = DEFAULT_LIMITS,
        rate_limited_log: RateLimitedLog | None = None,
        on_held_bytes: Callable[[int], None] | None = None,
        write_batch: WriteBatch | None = None,
        run_queue: RunQueue | None = None,
        on_refused: Callable[[str], None] = lambda setting: None,
        on_forbidden: Callable[[str], None] = lambda command: None,
        admission: AdmissionControl | None = None,
    ) -> None:
        self._on_forbidden = on_forbidden
        self._limits = limits
        self._has_responders = bool(table)
        self._timeouts = timeouts
        self._write_batch = write_batch or WriteBatch()
        self._writer = ConnectionWriter(
            self._write_batch,
            self._peer_joins_fragments,
            limits.answer_bytes_unread_max if self._has_responders else None,
            self._overrun,
            self._report_held_bytes,
        )
        self._send_queue = self._writer.send_queue
        self._calls = CallsInFlight(timeouts, limits, self._send_queue.withdraw)
        self.calls_in_flight = self._calls
        self._rate_limited_log = rate_limited_log or RateLimitedLog(_log, timeouts.seconds)
        self._requests = IncomingRequests(
            self,
            table or {},
            timeouts,
            limits,
            self._writer,
            self._request_done,
            self._request_failed,
            on_refused,
            self.report_forbidden,
        )
        self._requests.admission = admission
        self._receiver: IncomingRequests | CallsInFlight | _Diversion = (
            self._requests if self._has_responders else self._calls
        )
        self._dispatcher = BoxDispatcher(
            limits.boxes,
            self._calls,
            self._requests,
            self._writer,
            self._has_responders,
            self._continue_from_run_queue,
            self.drop,
            self._drop_foreign,
        )
        self._dispatcher.run_queue = run_queue
        self._idle_check = IdleCheck(limits)
        self._on_held_bytes = on_held_bytes
        self._held_bytes = 0
        # If a box for the fast codec could exceed the limits, the normal reader has to check each.
        is_fast = limits.boxes.box_pairs_max >= fast_codec.PAIRS_MAX
        self._fast_box_bytes_max = limits.boxes.box_bytes_max if is_fast else 0
        self._is_read_lost = False
        self._when_made: list[Callable[[Connection], None]] = []
        self._when_down: list[Callable[[Failure | None], None]] = []
        self._when_lost: list[Callable[[Failure], None]] = []
        self.certificate: Certificate | None = None
        self.principal = ANY_CALLER
        self.handshake: Handshake | None = None
        self.drop_reason = self.drop_cause = ""
        self.on_drained: Callable[[], None] | None = None

    # -- sending ------------------------------------------------------------------------------

    def call(
        self, command: type[amp.Command], arguments: Arguments, timeout_seconds: float
    ) -> Deferred[Arguments]:
        """Send *command*. The module's docstring lists the possible results.

        :raises ValueError, TypeError: at once, when the arguments do not fit the command.
        """
        deadline = self._timeouts.seconds() + timeout_seconds
        call = Call(codec_of(command), deadline, timeout_seconds)
        self.send(call, arguments)
        return call

    def send(self, call: Call, arguments: Arguments) -> None:
        """Send the command of *call*, which gets the result.

        :raises ValueError, TypeError: when the arguments do not fit the command.
        """
        if not self.connected:
            call.failed(NotSent("the connection is down"))
            return
        try:
            data = self._calls.begin(call, arguments)
        except Overloaded as error:
            call.failed(error)
            return
        if data is not None:
            self._writer.write(data)

    def send_one_way(self, command: type[amp.Command], arguments: Arguments) -> bool:
        """Send a *command* that has no answer. Returns whether it was accepted for sending.

        It is not accepted if there is no connection, or if more than ``tell_bytes_unsent_max``
        waits already. The sender never learns whether the command arrives.

        :raises ValueError, TypeError: when the arguments do not fit the command.
        """
        if not self.connected:
            return False
        notice = codec_of(command).one_way_request(arguments)
        return self._writer.send_one_way(notice, self._limits.tell_bytes_unsent_max)

    def has_one_way_room(self, size_bytes: int) -> bool:
        """Whether a box of this size stays within ``tell_bytes_unsent_max``."""
        return self._writer.has_one_way_room(size_bytes, self._limits.tell_bytes_unsent_max)

    @property
    def sends_large_one_way(self) -> bool:
        """Whether a small box could overtake a large one of `send_one_way`."""
        return self._writer.sends_large_one_way

    # -- receiving ----------------------------------------------------------------------------

    def set_box_limits(self, limits: BoxLimits | None) -> None:
        """Change the limits for incoming boxes; ``None``: back to the connection's own."""
        self._dispatcher.set_limits(limits or self._limits.boxes)

    def dataReceived(self, data: bytes) -> None:
        """Take in bytes. All answers that are ready at the end leave in one write."""
        idle_check = self._idle_check
        idle_check.reads += 1
        idle_check.read_bytes += len(data)
        if self.drop_reason:
            return
        queue = self._dispatcher.run_queue
        if self._dispatcher.unparsed or (queue is not None and queue.is_exhausted):
            self._dispatcher.postpone(data)
            self.send_busy_notice(self._timeouts.seconds())
            self._report_held_bytes()
        else:
            self._parse(data)

    def _parse(self, data: bytes) -> None:
        queue = self._dispatcher.run_queue
        if queue is not None:
            queue.begin()
        is_opener = self._write_batch.open()  # `run` would cost each read two more calls
        try:
            at = 0
            if not self._dispatcher.reader.is_inside_box:
                at = self._receiver.take_fast(data, self._fast_box_bytes_max)
            if at < len(data) and not self.drop_reason:
                self._dispatcher.read(data[at:] if at else data)
                self._report_held_bytes()
            elif self._requests.unanswered:
                self._report_held_bytes()
        finally:
            if is_opener:
                self._write_batch.close()
            if queue is not None:
                queue.end()

    def divert(self, sink: Callable[[bytes], None]) -> bool:
        """Stop being an AMP connection: all bytes go to *sink*, and the caller writes to the
        transport, as its producer.

        Returns ``False``, and does nothing, if a box is on its way in either direction.
        """
        self._writer.flush()
        dispatcher = self._dispatcher
        is_busy = self._requests.held_bytes or dispatcher.held_bytes or self._writer.is_full
        if is_busy or dispatcher.reader.is_inside_box or self._send_queue.is_paused:
            return False
        self._receiver = _Diversion(sink)
        self.skip_run_queue()  # the caller pauses and resumes the transport from now on
        self.transport.unregisterProducer()
        return True

    def _peer_joins_fragments(self) -> bool:
        return self.handshake is not None and self.handshake.joins_fragments

    # -- flow control: the transport's side ---------------------------------------------------

    def pauseProducing(self) -> None:
        """The transport accepts no more bytes for now."""
        self._writer.pause()

    def resumeProducing(self) -> None:
        """The transport has sent everything.

        Send what waits, then handle the requests that were read before, then read new ones.
        """
        self._idle_check.has_taken = True
        if self._writer.resume():
            self._resume_reading()
        if not self._send_queue.is_paused and getattr(self.transport, "disconnecting", False):
            self.transport.unregisterProducer()  # the transport closes when it has no producer
        self._report_held_bytes()
        if self.on_drained is not None:
            self.on_drained()

    def skip_run_queue(self) -> None:
        """Handle all requests of this peer at once, without waiting for other connections."""
        self._dispatcher.run_queue = None

    def drop_when_overdue(self) -> None:
        """Close this connection if a flood keeps the node from reading it for a second.

        Without busy notices, a client retries faster than the node can read its expired attempts.
        """
        queue, resume = self._dispatcher.run_queue, self._continue_from_run_queue
        if queue is not None and resume not in queue.on_overdue:
            queue.on_overdue[resume] = lambda: self.drop("this node is too overloaded to read it")
            self.when_lost(lambda _: self._leave_run_queue(queue))

    def _leave_run_queue(self, queue: RunQueue) -> None:
        queue.on_overdue.pop(self._continue_from_run_queue, None)

    def _continue_from_run_queue(self) -> None:
        """The run queue has reached this connection."""
        if self._writer.resume_reading():
            self._resume_reading()
            self._report_held_bytes()

    def _resume_reading(self) -> None:
        dispatcher, writer = self._dispatcher, self._writer
        self._requests.resume()
        while dispatcher.has_waiting and not writer.is_full:
            self._write_batch.run(dispatcher.take_waiting)
        if dispatcher.unparsed and not writer.is_full:
            data, dispatcher.unparsed = dispatcher.unparsed, b""
            self._parse(data)
        if not writer.is_full and self.transport is not None:
            self.transport.resumeProducing()
            self._close_if_done()

    def stopProducing(self) -> None:
        """Twisted calls this before `connectionLost`."""

    def _overrun(self) -> None:
        limit = self._limits.answer_bytes_unread_max
        self.drop(f"over answer_bytes_unread_max={limit}", "it does not read its answers")

    # -- start and end ------------------------------------------------------------------------

    def when_made(self, notify: Callable[[Connection], None]) -> None:
        self._when_made.append(notify)

    def when_down(self, notify: Callable[[Failure | None], None]) -> None:
        """Have *notify* called when the connection becomes unusable.

        It gets the reason if the connection was lost, or ``None`` if this end has dropped it. It is
        called before the requests in flight fail. So their callers no longer find this connection.
        """
        self._when_down.append(notify)

    def when_lost(self, notify: Callable[[Failure], None]) -> None:
        self._when_lost.append(notify)

    def connectionMade(self) -> None:
        """Start to send and receive.

        A `WriteBatch` already joins small boxes, so the kernel must not delay them to join more
        (RFC 896). Such a delay can last 40 ms, until the peer acknowledges the last packet.
        """
        if self.transport is not None:
            if isinstance(self.transport, SecureTransport):
                self.certificate = self.transport.certificate
                self.principal = self.certificate.principal
            if ITCPTransport.providedBy(self.transport):
                self.transport.setTcpNoDelay(True)
            self._writer.begin(self.transport)
            self.transport.registerProducer(self, True)
        for notify in self._when_made:
            notify(self)

    @property
    def reads(self) -> int:
        """How often bytes have arrived. It does not change while the peer sends nothing."""
        return self._idle_check.reads

    @property
    def has_progress_notices(self) -> bool:
        """Whether the node reports uploads. Without that, a slow one looks like silence."""
        return self.handshake is not None and PROGRESS_NOTICES in self.handshake.features

    @property
    def unanswered(self) -> int:
        """How many requests of the peer have no answer yet, without those that are parked."""
        return self._requests.unanswered

    def send_busy_notice(self, now: float) -> None:
        """Tell a client that this node lacks CPU time, if it waits for an answer."""
        if self._requests.unanswered or self._dispatcher.unparsed:
            self._requests.send_busy_notice(now)

    def unpark(self, tag: bytes) -> None:
        """Send the empty answer to the parked request with this tag, if there is one."""
        self._requests.unpark(tag)

    def stop_parking(self) -> None:
        """Send the empty answer to all parked requests, and refuse others."""
        self._requests.stop_parking()

    def check_idle(self, interval_seconds: float, is_lost: bool = False) -> None:
        """Drop the connection if the peer is idle or too slow. Call it every *interval_seconds*.

        :param is_lost: the log already says that the peer is lost, so do not log it again.
        """
        is_busy = self._requests.unanswered > len(self._requests.stalled)
        why = self._idle_check.reason_to_close(
            interval_seconds, self._dispatcher, is_busy, self._writer.is_full
        )
        if why and is_lost:
            self.disconnect(why)
        elif why:
            self.drop(why)

    def readConnectionLost(self) -> None:
        """The peer sends nothing more, but may still read: send all answers, then close.

        An end without responders has nothing to answer, so it closes at once.
        """
        self._is_read_lost = True
        if self._has_responders:
            self._close_if_done()
            return
        end = self.abort if self._send_queue.is_paused else self.close
        self._down(Failure(ConnectionDone()))
        end()

    def writeConnectionLost(self) -> None:
        """Part of `IHalfCloseableProtocol`. This end never closes only its own direction."""

    def _request_done(self) -> None:
        self._report_held_bytes()
        self._close_if_done()

    def report_forbidden(self, command: str) -> None:
        """The peer's rights do not allow a request, or a part of it. No key is named."""
        self._request_failed(f"{command!r} is forbidden")
        self._on_forbidden(command)

    def _request_failed(self, why: str) -> None:
        """Log a request that has failed."""
        self._rate_limited_log.warn(f"{self._peer()}: {why}")

    def _close_if_done(self) -> None:
        if (
            self._is_read_lost
            and not self._requests.unanswered
            and not (self._dispatcher.has_waiting or self._dispatcher.unparsed)
        ):
            self.close()

    def close(self) -> None:
        """Close the connection when everything written has been sent.

        A transport waits for its producer before it closes, so the producer is removed first.
        """
        if self.transport is not None:
            self._writer.flush_all()
            self.transport.unregisterProducer()
            self.transport.loseConnection()

    def abort(self) -> None:
        """Close the connection at once. All requests in flight fail."""
        if self.transport is not None:
            abort = getattr(self.transport, "abortConnection", self.transport.loseConnection)
            abort()

    def disconnect(self, why: str, reply: bytes = b"") -> None:
        """Close the connection at once. All requests in flight fail with *why*.

        :param reply: is sent before that. It must fit into the socket's buffer.
        """
        if not self.drop_reason:
            self.drop_reason = why
            self.drop_cause = self.drop_cause or why
            self._down(None)
            if reply:
                self.transport.write(reply)
                self.close()
            else:
                self.abort()

    def _drop_foreign(self, data: bytes, logged: str) -> None:
        # After the first read there may be unread answers, which would keep the connection open.
        reply = http_hint(data) if self._has_responders and self.reads == 1 else b""
        logged = "it speaks HTTP, which is served at --http" if reply else logged
        self.drop("it does not speak our protocol", "is it a kvtwist node?", logged, reply)

    def drop(self, cause: str, more: str = "", logged: str = "", reply: bytes = b"") -> None:
        """Close the connection at once because the peer breaks a rule, and log that.

        :param more: follows *cause* in the errors of the requests in flight, and in the log.
        :param logged: takes the place of both in the log.
        :param reply: as for `disconnect`.
        """
        if not self.drop_reason:
            why = f"{cause}: {more}" if more else cause
            self._rate_limited_log.warn(f"{self._peer()}: connection dropped: {logged or why}")
            self.drop_cause = cause
            self.disconnect(why, reply)

    def _down(self, reason: Failure | None) -> None:
        """From now on nothing is sent or read."""
        if not self.connected:
            return
        self.connected = 0
        self._calls.close(self._writer.end())
        self._dispatcher.clear()
        for notify in self._when_down:
            notify(reason)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        try:
            self._down(reason)
            self._requests.cancel()
            lost = f"the connection was lost: {reason.getErrorMessage()}"
            self._calls.lost(self.drop_reason or lost)
        finally:  # a link dials again whatever its listeners raise
            for notify in self._when_lost:
                notify(reason)

    def _report_held_bytes(self) -> None:
        if self._on_held_bytes is None or not self.connected:
            return
        held_bytes = (
            self._dispatcher.held_bytes + self._requests.held_bytes + self._send_queue.unread_bytes
        )
        if held_bytes != self._held_bytes:
            self._held_bytes = held_bytes
            self._on_held_bytes(held_bytes)

    def _peer(self) -> str:
        if self.handshake is not None and self.handshake.name:
            return self.handshake.display_name
        peer = self.transport.getPeer() if self.transport is not None else None
        host, port = getattr(peer, "host", None), getattr(peer, "port", None)
        address = f"{host}:{port}" if host else "a peer"
        return address if self.certificate is None else f"{self.principal} at {address}"
