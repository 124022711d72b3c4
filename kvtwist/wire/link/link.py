"""A connection to one address that this end opens, watches, and opens again when it is lost.

A node has two links to each peer, and a client has one to each node that it uses. A link never
gives up. `Link.problem` says, for people, why there is no connection now.
"""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.internet.error import (
    ConnectionDone,
    ConnectionRefusedError,
    DNSLookupError,
    NoRouteError,
    TimeoutError,
)
from twisted.internet.interfaces import IProtocolFactory, IStreamClientEndpoint
from twisted.logger import Logger
from twisted.protocols import amp
from twisted.python.failure import Failure
from zope.interface import implementer

from kvtwist.core.address import Address
from kvtwist.core.backoff import backoff
from kvtwist.errors import HelloRefused, KvtwistError, NoAnswer, NotSent, Overloaded
from kvtwist.runtime.waiting import Waiters
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.commands import Hello, Ping
from kvtwist.wire.connection.call import Call
from kvtwist.wire.connection.connection import Arguments, Connection
from kvtwist.wire.connection.limits import DEFAULT_LIMITS, ConnectionLimits
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import (
    PROGRESS_NOTICES,
    Handshake,
    incompatibility,
    outdated,
    upgrade_refusal,
)
from kvtwist.wire.link.intervals import DEFAULT_TIMES, LinkTimes
from kvtwist.wire.link.keepalive import RegularPings
from kvtwist.wire.link.redialer import Redialer
from kvtwist.wire.link.second_connection import SecondConnection
from kvtwist.wire.link.secure_endpoint import SecureEndpoint
from kvtwist.wire.link.shared_ticker import SharedTicker
from kvtwist.wire.link.silence import Silence
from kvtwist.wire.net.dns import Names, SlowLookup, Unresolved
from kvtwist.wire.net.endpoint import Dialer, endpoint, is_name
from kvtwist.wire.tls import Tls, check_name
from kvtwist.wire.write_batch import WriteBatch

_log = Logger(namespace="kvtwist.wire")

SECOND_IDLE_SECONDS = 15.0
"""A second connection stays open for so long after its last use. With less, it may close between
two renewals of a lock."""


class Link:
    """A permanent connection to one address.

    :param address: if it has a host name, each attempt resolves the name again (T12).
    :param make_handshake: makes this end's handshake for each new connection.
    :param random: returns a new random number from 0 to 1 at each call; for the jitter.
    :param timeouts: ends the requests whose time is up.
    :param write_batch: shared by the connections of one client or node.
    :param check_peer: checks the peer's handshake. It returns the reason to refuse the peer, or
        ``None``. Nodes check the name and identity of other members.
    :param tls: the certificate of this process; ``None`` to connect without TLS.
    :param ticker: the timer for pings, if several links share one. It has the interval of *times*.
    :param make_endpoint: for a link that does not dial *address* itself. The endpoint adds TLS.
    :param on_ping: called in each ping interval, even without a ping, and when `is_quiet` changes.
    :param on_silence: called again and again while `silence` is noted.
    :param schedule: decides when to ping.

    :ivar connection: the connection, from the end of its handshake until it is lost.
    :ivar problem: why there is no connection, in a few words; empty if there is one.
    :ivar refused: the refusal, if the last handshake ended with one.
    :ivar refusal_reason: the `HelloRefused.reason` that has ended the last attempt, also in TLS.
    :ivar round_trips: the seconds of the last few pings, also of earlier connections.
    :ivar needs_round_trip: asks for one ping, even while answers arrive.
    :ivar hello_seconds: how long the last `Hello` with an answer has taken.
    :ivar step_began: when the latest step of connecting began: the dial, TLS or `Hello`.
    :ivar step_seconds: how long the slowest finished step of that attempt has taken.
    :ivar is_first_attempt: whether the first attempt has not ended yet.
    :ivar is_resolving: whether no attempt has got past the lookup of the name yet.
    :ivar was_connected: whether it has ever had a connection, with or without a handshake.
    :ivar was_accepted: whether a TCP connection to *address* was ever made.
    :ivar is_mute: whether the last attempt has ended because `Hello` got no answer in time.
    :ivar is_turned_away: whether the node was at a limit of connections in the last attempt.
    :ivar is_quiet: whether nothing came for an interval after a ping. It outlasts the connection.
    :ivar is_in_doubt: whether the next tick ignores `has_rare_pings`.
    :ivar has_rare_pings: whether it pings rarely while idle, as a node with many clients wants.
    """

    def __init__(
        self,
        reactor: Any,
        address: Address,
        make_handshake: Callable[[], Handshake],
        random: Callable[[], float],
        timeouts: Timeouts,
        times: LinkTimes = DEFAULT_TIMES,
        limits: ConnectionLimits = DEFAULT_LIMITS,
        write_batch: WriteBatch | None = None,
        check_peer: Callable[[Handshake], HelloRefused | None] = lambda _: None,
        tls: Tls | None = None,
        ticker: SharedTicker | None = None,
        make_endpoint: Callable[[Dialer], IStreamClientEndpoint] | None = None,
        on_ping: Callable[[Link], None] = lambda _: None,
        on_silence: Callable[[Link], None] | None = None,
        schedule: type[RegularPings] = RegularPings,
    ) -> None:
        self.address = address
        self.connection: Connection | None = None
        self.problem = "not tried yet"
        self.refused: HelloRefused | None = None
        self.refusal_reason = ""
        report = None if on_silence is None else partial(on_silence, self)
        self.silence = Silence(reactor, self._send_ping, report)
        self.is_first_attempt = True
        self.is_resolving = is_name(address.host)
        self.was_connected = self.was_accepted = self.is_turned_away = self.is_mute = False
        self.is_quiet = self.has_rare_pings = self.is_in_doubt = False
        self.hello_seconds = self.step_began = self.step_seconds = 0.0
        self._on_ping = on_ping
        self._open_pings: list[float] = []  # when each was sent
        # With fewer samples, a short congestion passes for distance. With more, a route that has
        # become longer is noticed later.
        self.round_trips: deque[float] = deque(maxlen=8)
        self.needs_round_trip = False
        self._reactor = reactor
        self._tls = tls
        self._timeouts, self._seconds = timeouts, timeouts.seconds
        self._make_handshake = make_handshake
        self._check_peer = check_peer
        self._times = times
        self._schedule = schedule
        tick_seconds = times.ping_interval_seconds / schedule.ticks_per_interval
        self._ticker = ticker or SharedTicker(reactor, tick_seconds, write_batch)
        self._failures = 0
        self._random = random
        self._waiting_for_attempt: Waiters[None] = Waiters()
        self._listeners: list[Callable[[Link], None]] = []
        self._dialer = Dialer(reactor)
        self._second: SecondConnection | None = None
        self._is_tunnel = make_endpoint is not None
        self._has_timed_out = False
        self._dialed_at = self._second_until = 0.0
        self._make_endpoint = make_endpoint or self._direct_endpoint

        def make_connection() -> Connection:
            connection = Connection(timeouts, limits=limits, write_batch=write_batch)
            connection.when_made(self._begin_handshake)
            return connection

        there = self._make_endpoint(self._dialer)
        self._redialer = Redialer(
            reactor, there, make_connection, self._delay_seconds, self._connect_failed
        )

    @property
    def handshake(self) -> Handshake | None:
        """The peer's; ``None`` without a connection."""
        return self.connection.handshake if self.connection is not None else None

    @property
    def is_busy(self) -> bool:
        """Whether the peer has lately refused a request for lack of CPU time."""
        return self.connection is not None and self.connection.calls_in_flight.is_peer_busy

    @property
    def is_transferring(self) -> bool:
        """Whether a long box is on its way, and makes progress."""
        return self.connection is not None and self.connection.calls_in_flight.is_transferring

    @property
    def round_trip_seconds(self) -> float | None:
        """How long the last ping took; ``None`` without a connection."""
        return self.round_trips[-1] if self.round_trips and self.connection is not None else None

    @property
    def ping_seconds(self) -> float:
        """`round_trip_seconds`, or the age of the oldest open ping, if that is longer."""
        open_seconds = self._seconds() - self._open_pings[0] if self._open_pings else 0.0
        return max(self.round_trip_seconds or 0.0, open_seconds)

    @property
    def resolved(self) -> Address:
        """`address`, with the IP address that the connection has, if there is one."""
        if self.connection is None or not is_name(self.address.host):
            return self.address
        return Address(self.connection.transport.getPeer().host, self.address.port)

    def on_change(self, notify: Callable[[Link], None]) -> None:
        """Call *notify* whenever `connection` or `problem` has changed."""
        self._listeners.append(notify)

    def start(self) -> None:
        """Start to connect."""
        self.problem = "no answer yet"
        self._redialer.start()

    def stop(self) -> Deferred[None]:
        """Close the connection for good. Fires when it is closed."""
        self.connection, self.is_resolving = None, False
        self.silence.watch(None)
        self._close_second()
        self._waiting_for_attempt.wake(None)
        return self._redialer.stop()

    def release(self, is_inherited: bool) -> None:
        """End the link without its reactor, which has ended or belongs to the parent process."""
        self.connection = None
        self.silence.release()
        self._dialer.release(is_inherited)
        if self._second is not None:
            self._second.dialer.release(is_inherited)

    def disconnect(self, why: str) -> None:
        """Close the connection, if there is one, and connect again."""
        connection = self.connection
        if connection is not None:
            self._changed(None, why)
            connection.disconnect(why)

    def check(self) -> None:
        """Close the connection if the peer is refused now."""
        connection = self.connection
        if connection is None or connection.handshake is None:
            return
        try:
            self._check(connection, connection.handshake)
        except HelloRefused as error:
            self.disconnect(str(error))

    def when_attempt_ended(self, timeout_seconds: float) -> Deferred[None]:
        """Fires when the running or the next attempt has ended, or after *timeout_seconds*."""
        waiting = self._waiting_for_attempt.wait()
        return waiting.addTimeout(timeout_seconds, self._reactor).addErrback(_timed_out)

    def call(
        self, command: type[amp.Command], arguments: Arguments, timeout_seconds: float
    ) -> Deferred[Arguments]:
        """Send *command*. Without a connection it fails with `NotSent`."""
        if self.connection is None:
            return fail(self._not_sent())
        return self.connection.call(command, arguments, timeout_seconds)

    def send(self, call: Call, arguments: Arguments) -> None:
        """Send the command of *call*. Without a connection it fails with `NotSent`."""
        if self.connection is None:
            call.failed(self._not_sent())
        else:
            self.connection.send(call, arguments)

    def send_one_way(self, command: type[amp.Command], arguments: Arguments) -> bool:
        """Send a *command* that has no answer, as `Connection.send_one_way` does."""
        return self.connection is not None and self.connection.send_one_way(command, arguments)

    def open_second_connection(self) -> None:
        """Prepare for `connection_beside_transfer`, because a transfer has delayed a renewal."""
        self._second_until = self._seconds() + SECOND_IDLE_SECONDS
        if self._second is None or self._second.has_failed:
            self._open_second(is_test=False)

    def connection_beside_transfer(self) -> Connection | None:
        """Return the second connection, if there is one, and the first is in a long transfer."""
        if self._second is None or not self.is_transferring:
            return None
        self._second_until = self._seconds() + SECOND_IDLE_SECONDS
        return self._second.for_request()

    def calls(self) -> list[Call]:
        """The requests in flight."""
        return [] if self.connection is None else self.connection.calls_in_flight.all()

    def reroute(self, call: Call, error: KvtwistError) -> None:
        """Fail the attempt of *call*, if it is still in flight here."""
        if self.connection is not None:
            self.connection.calls_in_flight.reroute(call, error)

    def _not_sent(self) -> NotSent:
        why = self.problem or "connection lost"
        kind = Unresolved if self.is_resolving else NotSent
        return kind(f"{self.address} cannot be reached: {why}", without_address=why)

    # -- connect and make the handshake -------------------------------------------------------

    def _direct_endpoint(self, dialer: Dialer) -> IStreamClientEndpoint:
        def tcp() -> IStreamClientEndpoint:
            self._dialed_at, times = self._seconds(), self._times
            self.step_began, self.step_seconds = self._dialed_at, 0.0
            factor = (
                times.hello_retry_factor if self._has_timed_out and not self.hello_seconds else 1
            )
            # A connect takes one round trip. With a smaller factor, jitter would fail the dial to a
            # distant peer; with a larger one, a lost attempt is repeated later.
            seconds = max(factor * times.connect_timeout_seconds, 2 * self.idle_round_trip())
            return endpoint(dialer, self.address, seconds)

        there = _ReportingEndpoint(tcp, self._accepted)
        return there if self._tls is None else SecureEndpoint(self._reactor, there, self._tls)

    def _accepted(self) -> None:
        self.was_accepted = True
        self._end_step()

    def _end_step(self) -> None:
        began, self.step_began = self.step_began, self._seconds()
        self.step_seconds = max(self.step_seconds, self.step_began - began)

    def idle_round_trip(self) -> float:
        """Return the shortest recent round trip. A single one may have met a pause."""
        is_full = len(self.round_trips) == self.round_trips.maxlen
        return min(self.round_trips if is_full else (self.hello_seconds, *self.round_trips))

    def _delay_seconds(self) -> float:
        """It grows with the attempts that have ended without a handshake."""
        least, most = self._times.reconnect_min_seconds, self._times.reconnect_max_seconds
        # A larger factor notices a quick restart later; a smaller one dials a dead peer more often.
        return backoff(self._failures, least, most, factor=1.5) + self._random() * least

    def _connect_failed(self, failure: Failure) -> None:
        self._failures += 1
        self.is_turned_away = self.is_mute = False
        self._has_timed_out = bool(failure.check(TimeoutError))
        is_resolving = bool(failure.check(SlowLookup))
        self._changed(None, _describe(failure), is_resolving=is_resolving, cause=failure.value)

    def _begin_handshake(self, connection: Connection) -> None:
        self.was_connected = True
        self._end_step()
        mine = self._make_handshake()
        connection.when_down(lambda reason: self._lost(connection, reason))
        ends: list[Failure | None] = []
        connection.when_down(ends.append)
        factor = self._times.hello_retry_factor if self.is_mute else 1.0
        connect_seconds = 0.0 if self._is_tunnel else self._seconds() - self._dialed_at
        # `Hello` needs a round trip, as the connect did. With a smaller factor, it would time out
        # at a distant peer; with a larger one, a frozen peer is noticed later.
        seconds = max(factor * self._times.hello_timeout_seconds, 1.5 * connect_seconds)
        hello = connection.call(Hello, mine.arguments(), seconds)
        hello.addCallback(self._handshake_done, mine, connection, self._seconds())
        hello.addErrback(self._handshake_failed, connection, ends)

    def _handshake_done(
        self, answer: Arguments, mine: Handshake, connection: Connection, began: float
    ) -> None:
        self.hello_seconds = self._seconds() - began
        theirs = Handshake.from_arguments(answer)
        if refusal := incompatibility(mine, theirs):
            raise refusal
        if PROGRESS_NOTICES in mine.features and (refusal := outdated(theirs)):
            raise refusal
        self._check(connection, theirs)
        connection.handshake = theirs
        connection.calls_in_flight.round_trip_seconds = self.idle_round_trip()
        self.has_rare_pings = theirs.wants_rare_pings
        self._failures = 0
        self.is_turned_away = self.is_mute = self.is_quiet = False
        self._watch(connection)
        self._changed(connection, "")

    def _check(self, connection: Connection, theirs: Handshake) -> None:
        """:raises HelloRefused: when the peer may not be at the other end."""
        if self._tls is not None and connection.certificate is not None:
            self._tls.check(connection.certificate)
        refusal = check_name(connection.principal, theirs.name) or self._check_peer(theirs)
        if refusal is not None:
            raise refusal

    def _handshake_failed(
        self, failure: Failure, connection: Connection, ends: list[Failure | None]
    ) -> None:
        """Choose the `problem` that explains a failed handshake, report it, and close the
        connection.

        The first that applies is chosen: a refusal by TLS, a peer that hung up without a byte, a
        node too old to read `Hello`, or else the error itself.

        :param ends: why the connection is down, if it is.
        """
        self._failures += 1
        error = failure.value
        # A node at a limit of connections refuses `Hello` with `Overloaded`.
        self.is_turned_away = isinstance(error, Overloaded)
        # `NoAnswer` is also the error of a lost connection. Only an open one means a timeout.
        self.is_mute = isinstance(error, NoAnswer) and bool(connection.connected)
        problem, cause = _describe(failure), error
        if refusals := [end for end in ends if end and end.check(HelloRefused)]:
            # TLS 1.3 refuses a client after the TLS handshake, so `Hello` sees only a lost
            # connection. The reason for that loss says more.
            problem, cause = _describe(refusals[0]), refusals[0].value
        # The peer has closed the connection, not this end, and has sent no reason.
        elif not (connection.connected or connection.reads or connection.drop_reason):
            problem = _HUNG_UP
        elif problem.endswith("expected_identity is missing"):
            problem = str(upgrade_refusal("it", "0.0", is_node=True))
        # Whatever the peer or the network does leads to a `KvtwistError`.
        if not isinstance(error, KvtwistError):
            _log.failure(
                "a bug: the handshake with {address} failed", failure, address=self.address
            )
        self._changed(
            None, problem, error if isinstance(error, HelloRefused) else None, cause=cause
        )
        connection.abort()

    # -- watch --------------------------------------------------------------------------------

    def _watch(self, connection: Connection) -> None:
        ping = partial(self._ping, connection, self._schedule(connection, self._seconds))
        connection.when_lost(lambda _: self._ticker.remove(ping))
        connection.when_lost(lambda _: self._close_second())
        self._ticker.add(ping)

    def _ping(self, connection: Connection, pings: RegularPings) -> None:
        """At each tick, judge the silence of the peer, and send a ping if one is due.

        1. If the peer has just become quiet, look up its host name again.
        2. After ``pings_unheard_max`` unheard pings, close the connection.
        3. If distance does not explain the silence, test the peer on a second connection. Otherwise
           close a second connection that is no longer needed.
        4. Call *on_ping*, and then ask the schedule whether to ping.
        """
        unheard = pings.tick()
        was_quiet, self.is_quiet = self.is_quiet, unheard > 0
        if self.is_quiet and not was_quiet and is_name(self.address.host):
            # The peer may have moved, and the lookup may take as long as this wait.
            Names.of(self._reactor).refresh(self._reactor, self.address.host)
        if unheard >= self._times.pings_unheard_max:
            connection.disconnect("it does not answer any more")
            return
        connection.calls_in_flight.round_trip_seconds = round_trip = self.idle_round_trip()
        # A NAT may have forgotten this connection. With a smaller factor, distant peers would be
        # tested in vain; with a larger one, the link would reconnect later.
        if unheard * self._times.ping_interval_seconds > 2 * round_trip:
            self._test_silence()
        # A test ends with the silence. A connection for renewals ends when it has been idle.
        elif self._second and (self._second.is_test or self._seconds() > self._second_until):
            self._close_second()
        # An interval can have several ticks, but a change of `is_quiet` is reported at once.
        if pings.has_interval_ended or self.is_quiet != was_quiet:
            self._on_ping(self)  # first, because a request from there can save the ping
        # Only an answer ends a noted silence, or measures a round trip.
        needs_answer = self.silence.is_noted or not self.round_trips or self.needs_round_trip
        # A doubt about the peer suspends rare pings for this one tick.
        is_rare, self.is_in_doubt = self.has_rare_pings and not self.is_in_doubt, False
        if pings.take_ping(needs_answer, is_rare):
            self._send_ping()

    def _test_silence(self) -> None:
        """At most once in a silence, and not at a busy node: a TLS handshake costs much."""
        if (self._second and self._second.is_test) or self._is_tunnel or self.is_busy:
            return
        self._open_second(is_test=True)

    def _open_second(self, is_test: bool) -> None:
        self._close_second()
        if (first := self.connection) is not None:
            self._second = SecondConnection(
                self._reactor, self._timeouts, self._make_endpoint, self._check, first, is_test
            )

    def _close_second(self) -> None:
        second, self._second = self._second, None
        if second is not None:
            second.close()

    def _send_ping(self) -> None:
        timeout_seconds = self._times.pings_unheard_max * self._times.ping_interval_seconds
        ping = _PingCall(codec_of(Ping), self._seconds() + timeout_seconds, timeout_seconds)
        self.silence.pinged(self.idle_round_trip())
        self.send(ping, {})
        self._open_pings.append(began := self._seconds())
        ping.addCallbacks(self._pinged, _ignore_errors, callbackArgs=(began,))
        ping.addCallback(lambda _: self._open_pings.remove(began))

    def _pinged(self, _: Arguments, began: float) -> None:
        self.silence.answered()
        self.round_trips.append(self._seconds() - began)
        self.needs_round_trip = False

    def _lost(self, connection: Connection, reason: Failure | None) -> None:
        if self.connection is connection:
            self._changed(None, connection.drop_reason or (_describe(reason) if reason else ""))

    def _changed(
        self,
        connection: Connection | None,
        problem: str,
        refused: HelloRefused | None = None,
        is_resolving: bool = False,
        cause: BaseException | None = None,
    ) -> None:
        self.is_resolving = is_resolving
        self.connection = connection
        self.silence.watch(connection)
        self.problem = problem
        self.refused = refused
        self.refusal_reason = cause.reason if isinstance(cause, HelloRefused) else ""
        self.is_first_attempt = False
        for notify in self._listeners:
            notify(self)
        self._waiting_for_attempt.wake(None)


class _PingCall(Call):
    """Needs no room: if a full connection sent no pings, its peer would seem dead."""

    may_be_parked = True


@implementer(IStreamClientEndpoint)
class _ReportingEndpoint:
    """Makes a new endpoint for each attempt, and reports when that has connected."""

    def __init__(
        self, make_endpoint: Callable[[], IStreamClientEndpoint], connected: Callable[[], None]
    ) -> None:
        self._make_endpoint = make_endpoint
        self._connected = connected

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[Any]:
        def connected(protocol: Any) -> Any:
            self._connected()
            return protocol

        return self._make_endpoint().connect(protocolFactory).addCallback(connected)


def _timed_out(failure: Failure) -> None:
    failure.trap(DeferredTimeoutError)


def _ignore_errors(failure: Failure) -> None:
    failure.trap(KvtwistError)


_HUNG_UP = (
    "it closed the connection at once; a node does that at its limits "
    "connections_per_address_max and connections_max, and a port forwarder if its node is down"
)

_DESCRIPTIONS: tuple[tuple[type[Exception], str], ...] = (
    (ConnectionRefusedError, "connection refused"),
    (TimeoutError, "the connection attempt timed out"),
    (DNSLookupError, "its name cannot be resolved"),
    (SlowLookup, "DNS has not answered for its name yet"),
    (NoRouteError, "no route to it"),
    (ConnectionDone, "it closed the connection"),
)


def _describe(failure: Failure) -> str:
    if getattr(failure.value, "osError", None) in (errno.EMFILE, errno.ENFILE):
        return "this process cannot open another socket: too many open files (ulimit -n)"
    for kind, words in _DESCRIPTIONS:
        if failure.check(kind):
            return words
    return str(failure.value) or type(failure.value).__name__
