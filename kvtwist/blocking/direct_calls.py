"""Makes a plain get or put on the caller's thread, which saves two trips between threads.

While the I/O thread sleeps, a `DirectCall` borrows its connection and its session, so it needs no
others. It handles only a prompt and ordinary answer. In any other case the I/O thread takes the
attempt over as it stands, as if it had sent the request itself.

A signal handler may raise, block, fork or use the client in the middle of a call. So the caller
holds no lock that the I/O thread needs, and changes shared state only in `DirectCall._step`.
"""

from __future__ import annotations

import select
import sys
import threading
import time
from collections.abc import Callable
from functools import partial, wraps
from operator import call
from ssl import SSLError, SSLWantReadError
from types import BuiltinFunctionType
from typing import Any, Final, TypeVar, cast

from twisted.internet.defer import Deferred

from kvtwist.api.operations import checked_bytes, checked_ttl
from kvtwist.blocking import calls
from kvtwist.client.loop_client import LoopClient
from kvtwist.core.ring import partition_of
from kvtwist.errors import OutcomeUnknown, Unavailable
from kvtwist.kv.kv import KV
from kvtwist.kv.loops.thread import FORKED, LoopThread
from kvtwist.kv.results import result_of
from kvtwist.kv.sending.request import Request
from kvtwist.kv.sending.retries import ATTEMPT_SECONDS, GRACE_SECONDS
from kvtwist.kv.sending.runner import ATTEMPT_MS
from kvtwist.kv.sending.sessions import WriteAttempts
from kvtwist.kv.sending.window import READS, WRITES
from kvtwist.tls_transport import TlsTransport
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.codecs.fast_codec import read_answer, write_request
from kvtwist.wire.commands import Get, Put

WAIT_SECONDS: Final = 0.02
"""The caller waits so long for the answer, and the I/O thread for the caller."""
LENGTH_MAX: Final = 16 << 10
_READ_BYTES: Final = 1 << 16
_STEP_MS_MAX: Final = 5000
_TLS_STEP_MS_MAX: Final = 50
_READABLE: Final = 1  # POLLIN and EPOLLIN, which Windows lacks
_NOT_SENT: Final = object()

_Method = TypeVar("_Method", bound=Callable[..., Any])
_Actions = list[Callable[[], Any]]
_has_gil: Callable[[], bool] = getattr(sys, "_is_gil_enabled", lambda: True)


class DirectCall:
    """The first attempt of one request: a `kvtwist.kv.loops.thread.Borrower`."""

    _is_taken_over = _is_torn = _is_in_tls = False
    _actions: _Actions | None = None  # of the running step
    _error: OSError | None = None
    _request: Request | None = None
    _outgoing = b""

    def __init__(
        self, worker: LoopThread, kv: KV, command: Any, arguments: Values, seconds: float
    ) -> None:
        self._worker, self._kv = worker, kv
        self._command, self._arguments = command, arguments
        self._began, self._seconds = kv.runner.seconds(), seconds
        self._muted: list[None] = []
        self._sent: list[int] = []
        self._received: list[bytes] = []
        self._decrypted: list[Any] = []
        self.busy = threading.Lock()

    # -- on the caller's thread ---------------------------------------------------------------

    def run(self) -> Any:
        """Return the result of the call, or `_NOT_SENT`."""
        worker = self._worker
        try:
            with self.busy:
                if not worker.lend(self):
                    return _NOT_SENT
                if not (worker.is_idle and (box := self._prepare())):
                    self._step([], [worker.borrowers.clear])
                    return _NOT_SENT
                if self._send(box) and (answer := self._receive()) and self._finish():
                    return result_of(self._command, self._arguments, answer)
            return self._hand_over()
        except BaseException:  # Ctrl-C
            if not worker.is_inherited:
                worker.loop.call_soon_threadsafe(self._cancel)
            raise

    def _hand_over(self) -> Any:
        """Wait for the I/O thread. If that is gone, the request may still have had its effect."""
        worker = self._worker
        try:
            return worker.call(self._resume)
        except Unavailable:
            if worker.is_inherited or worker._has_ended:
                raise OutcomeUnknown(FORKED if worker.is_inherited else worker._why_ended) from None
            raise

    def _step(self, results: list[Any], actions: _Actions, is_tls: bool = False) -> bool:
        """Run *actions* unless the call was taken over. Return whether all have their *results*.

        CPython runs signal handlers only at calls and loops in Python code. The ``try`` statement
        must have neither, and each action must be a C function that does not block. Only those of
        `ssl` run handlers themselves. If one raises or blocks there, the stream is *torn*.
        """
        count = len(actions)
        running, expected = map(call, actions), SSLError if is_tls else OSError
        try:
            # This thread sets its flag before it reads the other's, and so does `take_over`.
            self._is_in_tls, self._actions = is_tls, actions
            if self._is_taken_over or self._worker._is_inherited:
                return False
            results += running
        except expected as error:
            self._error = error
            return False
        except BaseException:
            self._is_torn = True
            raise
        finally:
            self._actions = None
        return len(results) == count

    def _prepare(self) -> bytes | None:
        """Return the request, if it would be alone in its window, session and connection.

        This only reads. If the I/O thread runs meanwhile, no step follows.
        """
        kv, arguments, is_put = self._kv, self._arguments, self._command is Put
        runner, key = kv.runner, arguments["key"]
        windows = runner.windows.by_kind[WRITES if is_put else READS]
        if not windows or kv.links.is_stopped or key in kv.protected:
            return None
        self._partition = number = partition_of(key, len(windows))
        self._window = window = windows[number]
        self._route = route = runner.leaders.partitions[number].route
        connection = route.connection
        if connection is None or route.link is not route.direct or not window.is_calm:
            return None
        self._connection, in_flight, transport = connection, connection._calls, connection.transport
        self._tls: Any = transport if isinstance(transport, TlsTransport) else None
        self._tcp = tcp = transport.transport if self._tls else transport
        self._socket: Any = getattr(tcp, "socket", None)
        if self._socket is None or tcp in kv.reactor._writers or tcp not in kv.reactor._readers:
            return None
        parked = in_flight._calls_max - in_flight._limit
        if len(in_flight._calls) > parked or connection._dispatcher.reader.is_inside_box:
            return None
        self._session = session = runner.sessions.by_partition[number].session if is_put else None
        if is_put:
            # Without a session, a put could not be repeated after a torn stream.
            if session is None or session._unanswered or not runner.sessions.is_durable:
                return None
            arguments["request_id"] = session.request_id(session.mark)
        self._tag, self._descriptor = in_flight._last_tag + 1, self._socket.fileno()
        return write_request(self._command.commandName, b"%x" % self._tag, arguments)

    def _send(self, data: bytes) -> bool:
        mute = partial(self._worker.epoll.modify, self._descriptor, 0)
        if not self._step(self._muted, [mute]):  # so that the answer wakes only this thread
            return False
        if tls := self._tls:
            # The records must be noted within the step: the peer can decrypt no others before them.
            note = map(partial(setattr, self, "_outgoing"), map(call, [tls._records.read]))
            if not self._step([], [partial(tls._tls._sslobj.write, data), note.__next__], True):
                return False
        else:
            self._outgoing = data
        self._step(self._sent, [partial(self._socket.send, self._outgoing)])
        return self._sent == [len(self._outgoing)]

    def _receive(self) -> Values | None:
        """Return the answer, if it is a plain success and nothing else has arrived."""
        poll = cast("Any", select).poll()
        poll.register(self._descriptor, _READABLE)
        if poll.poll(1000 * WAIT_SECONDS) != [(self._descriptor, _READABLE)]:
            return None
        if not self._step(self._received, [partial(self._socket.recv, _READ_BYTES)]):
            return None
        data = self._received[0]
        if tls := self._tls:
            feed, read = partial(tls._arrived.write, data), tls._tls._sslobj.read
            is_read = self._step(self._decrypted, [feed, partial(read, _READ_BYTES)], True)
            if not is_read or tls._arrived.pending or tls._records.pending:
                return None
            data = self._decrypted[1]
        if (found := read_answer(data, 0)) is None:
            return None
        tag, answer, end = found
        is_valid = bool(answer["version"]) == (self._command is Put or answer["value"] is not None)
        return answer if is_valid and tag == b"%x" % self._tag and end == len(data) else None

    def _finish(self) -> bool:
        """Leave everything as an answered `Request` does."""
        connection, session = self._connection, self._session
        actions: _Actions = [
            partial(self._worker.epoll.modify, self._descriptor, _READABLE),
            partial(setattr, connection._calls, "_last_tag", self._tag),
            partial(setattr, connection._idle_check, "reads", connection.reads + 1),
            partial(setattr, self._window, "_answered_at", self._began),
        ]
        if session is not None:
            actions.append(partial(setattr, session, "_next_seq", session.mark + 1))
            actions.append(partial(setattr, session, "mark", session.mark + 1))
        return self._step([], [*actions, self._worker.borrowers.clear])

    # -- on the I/O thread --------------------------------------------------------------------

    def take_over(self) -> None:
        """Stop the caller's steps, and go on from the last one."""
        worker = self._worker
        if self.busy.acquire(timeout=WAIT_SECONDS):
            self.busy.release()
        self._is_taken_over, waited_ms = True, 0
        while actions := self._actions:
            time.sleep(0.001)
            waited_ms += 1
            limit_ms = _TLS_STEP_MS_MAX if self._is_in_tls else _STEP_MS_MAX
            if waited_ms > limit_ms and self._actions is actions:
                self._is_torn = True
                actions.clear()
        if worker.borrowers.get(None) is not self:  # it has finished
            return
        worker.borrowers.clear()
        if outgoing := self._outgoing:
            self._request = self._as_request()
        if self._muted:
            worker.epoll.modify(self._descriptor, _READABLE)
        error, self._error = self._error, None
        if self._is_torn:
            self._connection.disconnect("a call was interrupted while it used the connection")
        elif isinstance(error, SSLError) and not isinstance(error, SSLWantReadError):
            self._tls.fail(error)
        elif outgoing:  # the transport finds a broken socket by itself
            self._tcp.write(outgoing[sum(self._sent) :])
            worker.loop.call_soon(self._deliver)  # before the next read

    def _as_request(self) -> Request:
        """Register the attempt. Nothing has run since `_prepare`, so its tag and seq are next."""
        runner, arguments, end = self._kv.runner, self._arguments, self._began + self._seconds
        attempts = WriteAttempts(runner.sessions) if self._session else None
        if attempts is not None:
            attempts.try_begin(Put, self._partition)
            assert attempts.request_id() == arguments["request_id"]
        request = Request(runner, self._command, arguments, end, self._seconds, attempts)
        request.link, request.window = self._route, self._window
        self._window.add(request.weight)
        # A longer time was a pause of the caller, which says nothing about the node.
        request.sent_at = max(self._began, runner.seconds() - 2 * WAIT_SECONDS)
        request.timeout_seconds = ATTEMPT_SECONDS + GRACE_SECONDS
        request.deadline = min(request.sent_at + ATTEMPT_SECONDS, end) + GRACE_SECONDS
        self._connection.calls_in_flight.begin(request, arguments)
        assert request.tag == b"%x" % self._tag
        return request

    def _deliver(self) -> None:
        if self._decrypted:
            if data := b"".join(self._decrypted[1:]):
                self._connection.dataReceived(data)
            self._tls.dataReceived(b"")  # it has the other records already
        elif data := b"".join(self._received):
            (self._tls or self._connection).dataReceived(data)

    def _resume(self) -> Deferred[Any]:
        return self._request or self._kv.runner.request(
            self._command, self._arguments, self._seconds
        )

    def _cancel(self) -> None:
        if self._request is not None:
            self._request.addErrback(lambda _: None).cancel()


def _try(
    client: LoopClient, command: Any, key: Any, value: Any = b"", ttl_seconds: Any = None
) -> Any:
    root, worker, seconds = client._origin or client, calls.worker, client._timeout_seconds
    made, redirect = root._made, client._redirect()
    if (
        made is None
        or root._loop is not worker._loop
        or made._kv.links.on_call is not None
        or made._kv.links.named != (redirect.peers if redirect else client._peers)
        or seconds <= ATTEMPT_SECONDS
        or (command is Get and client._consistency != "linearizable")
        or not (isinstance(key, (bytes, str)) and isinstance(value, (bytes, str)))
        or len(key) + len(value) > LENGTH_MAX
        or not _are_steps_atomic()
    ):
        return _NOT_SENT
    arguments: Values = {"key": client._prefix + checked_bytes("key", key)}
    arguments["timeout_ms"] = ATTEMPT_MS
    if command is Put:
        arguments["value"] = checked_bytes("value", value)
        if ttl_seconds is not None:
            arguments["ttl_ms"] = checked_ttl(ttl_seconds)
    return DirectCall(worker, made._kv, command, arguments, seconds).run()


def _are_steps_atomic() -> bool:
    """They are not under a debugger, or once gevent has replaced C functions."""
    poll = getattr(select, "poll", None)
    is_native = isinstance(poll, BuiltinFunctionType) and type(threading.get_ident) is type(poll)
    return is_native and sys.gettrace() is None and _has_gil() and not sys.is_finalizing()


def direct(ordinary: _Method) -> _Method:
    """Let the blocking `get` or `put` try a direct call first."""
    is_put = ordinary.__name__ == "put"
    command, count, keywords = (Put, 2, {"ttl_seconds"}) if is_put else (Get, 1, set())

    @wraps(ordinary)
    def method(self: LoopClient, /, *args: Any, **kwargs: Any) -> Any:
        if calls.worker.is_lending and len(args) == count and kwargs.keys() <= keywords:
            result = _try(self, command, *args, **kwargs)
            if result is not _NOT_SENT:
                return result
        return ordinary(self, *args, **kwargs)

    return cast("_Method", method)
