"""One command on one key, from the caller's method to the result.

::

        KV.put --> Request --> Window --> RequestRunner --> Connection --> a node
                      |                        ^                             |
                      |                        +-- failed: another attempt? -+
                      +<-- answered: the result -----------------------------+

A `Request` is the Deferred that the caller gets, and also the call on the wire. One object does
both jobs for all attempts, because a coroutine for each request would cost more time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol, TypeAlias

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.connections.route import Route
from kvtwist.client.operations import over_every_limit
from kvtwist.client.sending.results import result_of
from kvtwist.client.sending.retries import work_seconds
from kvtwist.client.sending.sessions import ClientSessions, WriteAttempts
from kvtwist.client.sending.window import (
    READS,
    STALE_READS,
    WRITES,
    Window,
    weight_of,
)
from kvtwist.core.state.fields import KEY_BYTES_MAX
from kvtwist.core.state.steps import size_bytes
from kvtwist.errors import KvtwistError, TooLarge
from kvtwist.wire.amp.codec import Values, codec_of
from kvtwist.wire.commands import STALE, Batch, Get
from kvtwist.wire.connection.call import Call
from kvtwist.wire.connection.limits import MEMBER_BOXES, VALUE_BYTES_MAX_MAX
from kvtwist.wire.request_kinds import BYTES_PER_WEIGHT

Outcome: TypeAlias = Values | KvtwistError | None
"""The answer or the error of an attempt; ``None`` if it was cancelled or not made."""
_VALUE_LIMIT = "value", VALUE_BYTES_MAX_MAX
_BATCH_LIMIT = "box", MEMBER_BOXES.box_bytes_max


class FailedAttempt(NamedTuple):
    """The node at which an attempt has failed, and the text of its error."""

    route: Route | None
    reason: str


class Runner(Protocol):
    """Makes the attempts: `kvtwist.client.sending.runner.RequestRunner`."""

    sessions: ClientSessions

    def explained(self, request: Request, error: BaseException) -> BaseException:
        """Return the error that the caller of *request* gets."""

    def start(self, request: Request) -> None:
        """The request has its place in a window: make the first attempt."""

    def failed(self, request: Request, error: KvtwistError) -> None:
        """An attempt has failed: make another one, or fail the request."""

    def send_again(self, request: Request) -> None:
        """The connection may have room for the request now."""

    def set_leader(self, key: bytes, leader: str, is_stale: bool) -> None:
        """A node has forwarded a request for *key* to *leader*."""


class Request(Call):
    """One request.

    :param command: a `kvtwist.wire.commands.DataCommand`.
    :param end_seconds: when its time is up, on the client's clock.
    :param allowed_seconds: the timeout of the caller's method, for errors.
    :param write_attempts: the write's place in a session; ``None`` for other commands.

    :ivar all_keys: of a transaction with several hash tags; empty for other requests.
    :ivar is_stale: whether any replica may answer it.
    :ivar link: to the node that got the last attempt.
    :ivar last_error: the error of the last failed attempt.
    :ivar refusals: how many of the failed attempts have not doubled the timeout.
    :ivar has_waited_for_abort: whether an abandoned write of one of its keys has delayed it.
    :ivar too_large: the error of a request that no node could accept, whatever its settings.
    :ivar preparing: runs while the client prepares the next attempt.
    :ivar work_seconds: each attempt gets so much more time. 0 for a small request.
    :ivar kind: of its window; an index of `kvtwist.client.sending.window.Windows.by_kind`.
    :ivar window: counts this request: in flight until an attempt has failed, then as retrying.
    :ivar sent_at: when the wait for the answer has begun. Its window learns the latency from it.
    :ivar turn: its position in the order of the requests that wait for busy nodes.
    :ivar on_attempt_end: set while the attempt has a place in the limit of an overloaded node.
    """

    is_stale = is_out_of_time = is_cancelled = False
    all_keys: Sequence[bytes] = ()
    first_failure: FailedAttempt | None = None
    link: Route | None = None
    last_error: KvtwistError | None = None
    too_large: TooLarge | None = None
    preparing: Deferred[Any] | None = None
    refusals = turn = 0
    is_retrying = has_waited_for_abort = False
    weight = 1
    work_seconds = 0.0
    kind = WRITES
    window: Window | None = None
    sent_at = 0.0
    on_attempt_end: Callable[[Request, Outcome], None] | None = None

    def __init__(
        self,
        runner: Runner,
        command: Any,
        arguments: Values,
        end_seconds: float,
        allowed_seconds: float,
        write_attempts: WriteAttempts | None = None,
    ) -> None:
        Call.__init__(self, codec_of(command), end_seconds, 0.0)  # super() costs more
        self.runner = runner
        self.command = command
        self.arguments = arguments
        self.key: bytes = arguments["key"]
        self.end_seconds = end_seconds
        self.allowed_seconds = allowed_seconds
        self.write_attempts = write_attempts
        if len(self.key) > KEY_BYTES_MAX:
            self.too_large = over_every_limit("key", len(self.key), KEY_BYTES_MAX)
        elif command is not Get:
            if command is Batch:
                size = size_bytes((), arguments["operations"])
            else:
                size = len(arguments.get("value") or b"")
            if size >= BYTES_PER_WEIGHT:
                self.work_seconds, self.weight = work_seconds(0, size), weight_of(1, size)
                what, limit = _BATCH_LIMIT if command is Batch else _VALUE_LIMIT
                if size > limit:
                    self.too_large = over_every_limit(what, size, limit)
        elif arguments.get("consistency") == STALE:
            self.kind, self.is_stale = STALE_READS, True
        else:
            self.kind = READS

    @property
    def is_unknown(self) -> bool:
        """Whether it is a write that an earlier attempt may have carried out."""
        return self.write_attempts is not None and self.write_attempts.is_unknown

    def free_place(self, outcome: Outcome = None) -> None:
        """Give up the attempt's place at an overloaded node, if it has one."""
        ended, self.on_attempt_end = self.on_attempt_end, None
        if ended is not None:
            ended(self, outcome)

    def admitted(self, window: Window) -> None:
        self.window = window
        self.runner.start(self)

    def answered(self, answer: Values) -> None:
        if self.on_attempt_end is not None:
            self.free_place(answer)
        window = self.window
        if window is not None:
            window.answered(self.sent_at, self.weight, self.link)
        if answer["leader"]:
            self.runner.set_leader(self.key, answer["leader"], self.is_stale)
        try:
            result = result_of(self.command, self.arguments, answer)
        except KvtwistError as error:
            self.runner.failed(self, error)
            return
        if self.write_attempts is not None:
            self.write_attempts.succeed()
        window = self.window  # a write that got its seq may have cancelled this one
        if window is None or self.is_retrying:
            self.release()
        else:  # the same without a call, for nearly all requests
            self.window = None
            window.leave(self.weight)
        if not self.called:
            self.callback(result)

    def failed(self, error: KvtwistError) -> None:
        """One attempt has failed. The runner decides whether there is another one."""
        self.runner.failed(self, error)

    def wait_for_room(self) -> bool:
        """Wait until this client has fewer requests in flight, as long as there is time."""
        self.deadline = self.end_seconds
        return True

    def has_room(self) -> None:
        self.runner.send_again(self)

    def end(self, error: BaseException) -> None:
        """Fail the request: there is no other attempt."""
        self.release()
        if not self.called:
            self.errback(Failure(self.runner.explained(self, error)))

    def begin_retries(self) -> None:
        """An attempt has failed, and there will be another one."""
        if self.window is not None and not self.is_retrying:
            self.is_retrying = True
            self.window.begin_retries(self.weight)

    def move_to(self, window: Window) -> None:
        """Count this request in *window* instead of its own, even if that is full."""
        left, self.window = self.window, window
        assert left is not None
        if self.is_retrying:
            window.retrying += self.weight
            left.end_retries(self.weight)
        else:
            window.add(self.weight)
            left.leave(self.weight)

    def cancelled(self) -> None:
        self.is_cancelled = True  # `called` is set only afterwards
        super().cancelled()
        preparing, self.preparing = self.preparing, None
        if preparing is not None:
            preparing.cancel()
        self.release()

    def release(self) -> None:
        """Free the request's places in its session and in its window.

        Other requests take them at once. Their callbacks may even cancel this one.
        """
        self.free_place()
        if self.write_attempts is not None:
            self.write_attempts.end()
        window, self.window = self.window, None
        if window is None:
            return
        if self.is_retrying:
            window.end_retries(self.weight)
        else:
            window.leave(self.weight)
