"""The shell of `model.lifecycle`: it feeds in events, and carries out actions."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any, Final

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.python.failure import Failure

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import Put
from kvtwist.client.queues.claiming.claims import Claim
from kvtwist.client.queues.claiming.crash_isolation import running_jobs
from kvtwist.client.queues.claiming.job_writes import JobWrites, Removal
from kvtwist.client.queues.claiming.progress import PROGRESS_PAUSE_SECONDS, ProgressWriter
from kvtwist.client.queues.model.failures import (
    error_text,
    event_of,
    is_exit,
    traceback_text,
    type_name,
)
from kvtwist.client.queues.model.layout import METADATA, id_of, shown
from kvtwist.client.queues.model.lifecycle import (
    ENDED,
    Action,
    Event,
    Move,
    State,
    next_move,
    step,
)
from kvtwist.client.queues.model.metadata import JobMetadata
from kvtwist.client.queues.model.spans import JobSpan, JobTracer, begin_span
from kvtwist.client.queues.source import Source
from kvtwist.client.recipes.acquisition import unheard
from kvtwist.client.recipes.renewal import GIVEN_BACK
from kvtwist.errors import ConditionsFailed, KvtwistError, LockLost
from kvtwist.runtime.waiting import shielded

STOP_SECONDS: Final = 1.5
"""A stop waits so long for the release of a job, which then goes on without it."""
IS_DONE: Final = "it is done"


class Attempt:
    """One attempt of one job. Only `fire` changes its state.

    :ivar metadata: as the claim stores it.
    :ivar first_put: what its claim has committed for `Source.first_write`.
    :ivar is_dead: whether this attempt has made the job a dead letter.
    :ivar end_handler: is called with the event that ends a handler of ``work``.
    :ivar error_type: the class of the exception, or the name of the event, that it has failed by.
    """

    # These exist from `claimed` on.
    value: bytes
    claim: Claim
    writes: JobWrites

    span: JobSpan | None = None
    first_put: Put | None = None
    error_type = ""
    is_put_back = False
    _progress: ProgressWriter | None = None
    _is_span_over = _is_given_up = False

    def __init__(self, source: Source, sort_key: bytes, metadata: JobMetadata) -> None:
        self.source = source
        self.sort_key = sort_key
        self.id = shown(id_of(sort_key))
        self.metadata = metadata
        self.policy = source.policy_of(metadata)
        self.state = State.CLAIMING
        self.is_dead = False
        self.end_handler: Callable[[Event], None] = lambda _: None
        self.is_worker_stopping: Callable[[], bool] = lambda: False
        self._on_lost: Callable[[], None] = unheard
        self._write_error: KvtwistError | None = None
        self._announcers: list[str] = []

    def fire(self, event: Event) -> Action:
        """Make one step. An action that writes is left to the caller."""
        before = self.state
        self.state, action = step(before, event, self.policy)
        if action is Action.REJECT:
            raise RuntimeError(f"the job {self.id!r} is done or given back already")
        if action is Action.END_HANDLER:
            self.end_handler(event)
        elif action is Action.REPORT_LOSS and self.claim.why_over:
            on_lost, self._on_lost = self._on_lost, unheard
            on_lost()
        if self.state in ENDED and before not in ENDED:
            running_jobs(self.source.kv, self.policy).remove(self.source.kv, self)
            if before is not State.CLAIMING:
                self.claim.stop()
            if self._progress is not None:
                self._progress.stop()
        return action

    def claimed(self, claim: Claim, value: bytes) -> None:
        self.claim, self.value = claim, value
        self.writes = JobWrites(self.source, self.source.layout, self.sort_key, claim)
        self.fire(Event.CLAIM)

    def begin(self) -> None:
        """Note that the program gets the job."""
        self.fire(Event.BEGIN)
        if isinstance(tracer := self.source.kv.links.on_call, JobTracer):
            queue, sender = self.source.whole, (self.metadata.traceparent, self.metadata.tracestate)
            self.span = begin_span(
                self.source.kv.links.log,
                tracer._process_span,
                queue,
                self.id,
                self.metadata.attempt,
                sender,
            )

    def end_span(self) -> None:
        if self.span is not None and not self._is_span_over:
            self._is_span_over = True
            self.span.end(self.source.kv.links.log, self.error_type)

    def progress(self, text: str) -> Deferred[None]:
        """An outage is no error, and holds up the program only for a moment."""
        if self.state is State.LEFT and not self._is_given_up:
            return succeed(None)  # the program has finished the job itself
        if self._progress is None:
            key = self.source.layout.progress(id_of(self.sort_key))
            self._progress = ProgressWriter(self.claim, key, self._progress_refused)
            self.writes.has_progress = True
        report = self._progress.report
        writing = maybeDeferred(self._check_claim).addCallback(lambda _: report(text))
        writing = wait_at_most(self.source.kv, PROGRESS_PAUSE_SECONDS, writing)
        return writing.addCallback(lambda _: self._check_claim())

    def _check_claim(self) -> None:
        if self.claim.is_gone or self.state in ENDED:
            raise self.claim.loss()

    def _progress_refused(self, error: ConditionsFailed) -> None:
        """The fence also fails if the attempt's own last write has come first."""
        if self.state in (State.RUNNING, State.UNFINISHED):
            self.claim.overtaken(error)

    def listen(self, on_lost: Callable[[], None]) -> None:
        """Call *on_lost* when the claim is lost. That makes the end of its lease a loss."""
        self._on_lost = on_lost
        self.claim.when_lost().addCallback(lambda _: self.fire(Event.LEASE_OVER))

    def done(self, removal: Removal, limit_seconds: float) -> Deferred[tuple[Any, ...]]:
        self.fire(Event.DONE)
        return self._write(removal, limit_seconds)

    def put_back(self, event: Event, delay_seconds: float, limit_seconds: float) -> Deferred[None]:
        """Carry out the program's ``retry`` or ``release``."""
        move = self._move(self.fire(event), "its worker has called retry")
        self.error_type = "retry" if event is Event.RETRY else ""
        writing = self._write(move._replace(pause_seconds=delay_seconds), limit_seconds)
        return writing.addCallback(lambda _: None)

    def fail(self, cause: BaseException | str, limit_seconds: float) -> Deferred[None]:
        move = self._move(self.fire(Event.FAIL), cause)
        self.error_type = _error_type(Event.FAIL, cause)
        return self._write(move, limit_seconds).addCallback(lambda _: None)

    def end(
        self, event: Event, cause: BaseException | str = "", limit_seconds: float = inf
    ) -> Deferred[None]:
        """Make the last write, because the program has ended. It goes on when it is cancelled.

        If it fails, the claim expires. Only the removal of a job then raises.
        """

        def failed(failure: Failure) -> Failure | None:
            self.fire(Event.GIVE_UP)
            return failure if action is Action.REMOVE or not failure.check(KvtwistError) else None

        self._is_given_up = True
        if event is not Event.RETURN:
            self.error_type = self.error_type or _error_type(event, cause)
        self.end_span()
        action = self.fire(event)
        if action is Action.NOTHING:
            return succeed(None)
        if action is Action.REMOVE:
            writing = self._write(Removal(), limit_seconds)
        else:
            running_jobs(self.source.kv, self.policy).remove(self.source.kv, self)
            writing = self._write(self._move(action, cause), limit_seconds)
        return shielded(writing.addCallbacks(lambda _: None, failed))

    def written(self, reason: str) -> None:
        """Note that the job has left. Its fenced writes then fail with *reason*."""
        self.claim.stop(reason)
        self.fire(Event.WRITTEN)

    def event_of(self, error: BaseException) -> Event:
        return event_of(error, self.source.kv.links.is_foreign)

    def ignored_error(self) -> Exception | None:
        """The error that a program has ignored, if it returns now."""
        if self.state not in (State.WRITING, State.UNFINISHED, State.OVERTAKEN):
            return None
        return self._write_error or RuntimeError(
            "done, retry or release has raised, or was not awaited (this includes fail)"
        )

    def foreseen_move(self, event: Event) -> Move | None:
        """The move that `end` would make, for the log."""
        _, action = step(self.state, event, self.policy)
        return None if action in (Action.NOTHING, Action.REMOVE) else self._move(action, "")

    def is_last_failure(self, error: BaseException) -> bool:
        """Whether the job becomes a dead letter if its handler in ``work`` raises *error* now.

        A handler that hears yes announces that itself, so the worker then does not.
        """
        if self.writes.unanswered:
            return False  # the job may be done
        event = Event.FAILURE if is_exit(error) else self.event_of(error)
        move = self.foreseen_move(Event.STOP if self.is_worker_stopping() else event)
        return move is not None and move.is_dead and self.may_announce("handler")

    def may_announce(self, party: str) -> bool:
        """Whether *party* may announce the dead letter. The first to ask may, on any thread."""
        self._announcers.append(party)
        return self._announcers[0] == party

    async def set_alone(self, is_alone: bool) -> None:
        """Store whether the job runs alone. Under strict counting, its metadata always says so."""
        is_fixed = self.state is State.CLAIMING or self.policy.is_strict
        if is_fixed or self.metadata.is_alone == is_alone:
            return
        self.metadata = self.metadata._replace(is_alone=is_alone)
        put = Put(self.writes.layout.key(self.sort_key, METADATA), self.metadata.encoded())
        writing = self.source.kv.batch(put, when=[self.claim.fence])
        writing.addErrback(_ignore, KvtwistError)
        # The job's own write may be a transaction in doubt, which must not hold up another job.
        if self.state not in (State.WRITING, State.CLOSING):
            await writing

    def _move(self, action: Action, cause: BaseException | str) -> Move:
        text = cause if isinstance(cause, str) else error_text(cause)
        policy, now_seconds = self.policy, self.source.seconds()
        move = next_move(action, self.metadata, policy, text, now_seconds, id_of(self.sort_key))
        is_dead = move.is_dead or self.metadata.buried_after
        if is_dead and not move.metadata.traceback and not isinstance(cause, str):
            return move._replace(metadata=move.metadata._replace(traceback=traceback_text(cause)))
        return move

    def _write(self, write: Removal | Move, limit_seconds: float) -> Deferred[tuple[Any, ...]]:
        def written(results: tuple[Any, ...]) -> tuple[Any, ...]:
            self.is_put_back = isinstance(write, Move)
            self.is_dead = isinstance(write, Move) and write.is_dead
            self.written(IS_DONE if isinstance(write, Removal) else GIVEN_BACK)
            return results

        def failed(failure: Failure) -> Failure:
            if isinstance(failure.value, KvtwistError):
                self._write_error = failure.value
            self.fire(Event.FENCED if failure.check(LockLost) else Event.WRITE_FAILED)
            return failure

        return self.writes.send(write, limit_seconds).addCallbacks(written, failed)


def _error_type(event: Event, cause: BaseException | str) -> str:
    return event.name.lower() if isinstance(cause, str) else type_name(cause)


def wait_at_most(kv: KV, seconds: float, work: Deferred[None]) -> Deferred[None]:
    """Cancel *work* after *seconds*, which is no error."""
    if seconds == inf:
        return work
    return work.addTimeout(seconds, kv.reactor).addErrback(_ignore, TimedOut)


def _ignore(failure: Failure, kind: type[Exception]) -> None:
    failure.trap(kind)
