"""The state machine of a job, from a worker's claim to the end of that attempt. It is pure.

`step` says what an event does in each state, and `next_move` what an action stores. `after_crash`
judges an attempt whose worker has stored nothing. `claiming.attempt` is the shell.

::

    CLAIMING -> CLAIMED -> RUNNING ----- the program ends -----> CLOSING -> CLOSED
                              |                                   ^    |
                 done, retry, release, fail                       |    |
                              v                                   |    v
                           WRITING <--> UNFINISHED, OVERTAKEN ----+   LEFT
                              +----------------------------------------^

Rule 1: a job is removed without `Event.DONE` only if its program returns from `State.RUNNING`.
    After a call that has failed, that would drop the operations of the call.
Rule 2: a run is free only if ``release``, a stop of ``work``, or an outage ends it. The number of
    all other runs is bounded by `Policy.is_spent`.
Rule 3: under strict counting, only a run that ``release`` ends is free.
Rule 4: nothing interrupts a program that waits for its own write, because an outage is not the
    job's fault, and the write may yet succeed.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple, TypeAlias

from kvtwist.client.queues.model.metadata import LOST, JobMetadata
from kvtwist.client.queues.model.policy import OUTAGE_PAUSE_SECONDS, SUSPECT_LOST, Policy


class State(Enum):
    """How far one attempt has come. Its *program* is a handler, or the block of ``take``."""

    CLAIMING = auto()  # the claim is being written
    CLAIMED = auto()  # the program has not got the job yet
    RUNNING = auto()
    WRITING = auto()  # the program's done, retry, release or fail is in flight
    UNFINISHED = auto()  # such a call has raised, or was not awaited
    OVERTAKEN = auto()  # such a call has found the job claimed again, or cancelled
    CLOSING = auto()  # the program has ended, and the last write is in flight
    CLOSED = auto()  # the worker has given up, and lets its claim expire
    LEFT = auto()  # this worker has removed the job, or put it back


class Event(Enum):
    """What can happen to an attempt."""

    CLAIM = auto()  # the claim is stored
    BEGIN = auto()  # the program gets the job

    CALL = auto()  # one of the next four is called, but not yet checked or awaited
    DONE = auto()
    RETRY = auto()
    RELEASE = auto()
    FAIL = auto()

    RETURN = auto()  # the program ends without an exception,
    FAILURE = auto()  # with an exception, by its time limit, or by give_back,
    MISUSE = auto()  # by returning operations, which nothing commits,
    INTERRUPT = auto()  # by Ctrl-C, a cancellation, a clean exit, or a crash that is free,
    STOP = auto()  # because work stops,
    LOSS = auto()  # because work has lost the claim although the cluster answers,
    OUTAGE = auto()  # or with errors that an outage of the queue's cluster has caused

    WRITTEN = auto()
    WRITE_FAILED = auto()
    FENCED = auto()  # a write has found the job claimed again, or cancelled
    GIVE_UP = auto()  # the claim or the last write has failed

    LEASE_OVER = auto()  # the claim may have expired
    CLAIM_GONE = auto()  # the cluster says that it is no longer this worker's
    TIME_LIMIT = auto()


class Action(Enum):
    """What the shell must do after a step."""

    NOTHING = auto()
    REMOVE = auto()
    COUNT = auto()  # put the job back, and count the attempt
    DEAD_LETTER = auto()  # count the attempt, and make the job a dead letter at once
    RECORD = auto()  # put it back, and record an interruption
    COUNT_AS_CRASH = auto()  # put it back, and count the attempt if it ran alone or is strict
    RELEASE = auto()  # put it back as if the attempt had not begun
    POSTPONE = auto()  # the same with a pause, and record the error
    REJECT = auto()  # the program's call raises
    REPORT_LOSS = auto()  # call on_lost, if the claim is lost
    END_HANDLER = auto()  # of work


_Row: TypeAlias = dict[Event, tuple[State, Action]]

_ENDINGS: Final[_Row] = {
    Event.RETURN: (State.CLOSING, Action.COUNT),  # rule 1
    Event.FAILURE: (State.CLOSING, Action.COUNT),
    Event.MISUSE: (
        State.CLOSING,
        Action.DEAD_LETTER,
    ),  # a retry would only repeat its other effects
    Event.INTERRUPT: (State.CLOSING, Action.RECORD),
    Event.STOP: (State.CLOSING, Action.RELEASE),
    Event.LOSS: (State.CLOSING, Action.COUNT_AS_CRASH),
    Event.OUTAGE: (State.CLOSING, Action.POSTPONE),
}


def _calls(then: State) -> _Row:
    """The job's fence lets only one write succeed, so a call is harmless beside another write."""
    return {
        Event.DONE: (then, Action.REMOVE),
        Event.RETRY: (then, Action.COUNT),
        Event.RELEASE: (then, Action.RELEASE),
        Event.FAIL: (then, Action.DEAD_LETTER),
        Event.WRITTEN: (State.LEFT, Action.NOTHING),
    }


def _interruptions(state: State) -> _Row:
    return {
        Event.LEASE_OVER: (state, Action.REPORT_LOSS),
        Event.CLAIM_GONE: (state, Action.END_HANDLER),
        Event.TIME_LIMIT: (state, Action.END_HANDLER),
    }


TRANSITIONS: Final[dict[State, _Row]] = {
    State.CLAIMING: {
        Event.CLAIM: (State.CLAIMED, Action.NOTHING),
        Event.GIVE_UP: (State.CLOSED, Action.NOTHING),
    },
    State.CLAIMED: {
        Event.BEGIN: (State.RUNNING, Action.NOTHING),
        Event.STOP: (State.CLOSING, Action.RELEASE),
    },
    State.RUNNING: {
        **_ENDINGS,
        **_calls(State.WRITING),
        **_interruptions(State.RUNNING),
        Event.RETURN: (State.CLOSING, Action.REMOVE),
        Event.CALL: (State.UNFINISHED, Action.NOTHING),
    },
    State.WRITING: {  # rule 4
        **_ENDINGS,
        **_calls(State.WRITING),
        Event.WRITE_FAILED: (State.UNFINISHED, Action.REPORT_LOSS),
        Event.FENCED: (State.OVERTAKEN, Action.REPORT_LOSS),
    },
    State.UNFINISHED: {
        **_ENDINGS,
        **_calls(State.WRITING),
        **_interruptions(State.UNFINISHED),
    },
    State.OVERTAKEN: {
        **dict.fromkeys(_ENDINGS, (State.CLOSED, Action.NOTHING)),
        **_calls(State.WRITING),
        **_interruptions(State.OVERTAKEN),
    },
    State.CLOSING: {
        **_calls(State.CLOSING),
        Event.GIVE_UP: (State.CLOSED, Action.REPORT_LOSS),
    },
    State.CLOSED: {
        **_calls(State.CLOSED),
        Event.TIME_LIMIT: (State.CLOSED, Action.END_HANDLER),
    },
    State.LEFT: {
        **dict.fromkeys(
            (Event.DONE, Event.RETRY, Event.RELEASE, Event.FAIL), (State.LEFT, Action.REJECT)
        ),
        Event.TIME_LIMIT: (State.LEFT, Action.END_HANDLER),
    },
}
"""An event that a state does not list changes nothing."""

ENDED: Final = (State.CLOSED, State.LEFT)
"""In these states the worker has no claim any more."""


def step(state: State, event: Event, policy: Policy) -> tuple[State, Action]:
    """Return the state after *event*, and what to do."""
    is_uncounted = event in (Event.INTERRUPT, Event.STOP, Event.OUTAGE)
    if is_uncounted and policy.is_strict and state is not State.CLAIMED:  # rule 3
        event = Event.FAILURE
    return TRANSITIONS[state].get(event, (state, Action.NOTHING))


def child_crash_event(metadata: JobMetadata) -> Event:
    """Return the event of a job whose child process has died. It had that process to itself, so
    it needs no isolation, and each crash after the free ones is a failure."""
    return Event.INTERRUPT if metadata.lost + metadata.interrupted < SUSPECT_LOST else Event.FAILURE


class Move(NamedTuple):
    """Where a job goes that is not done: to the dead letters, or back after a pause."""

    metadata: JobMetadata
    pause_seconds: float
    is_dead: bool


def next_move(
    action: Action,
    metadata: JobMetadata,
    policy: Policy,
    error: str,
    now_seconds: float,
    stored_id: bytes = b"",
) -> Move:
    """Return the move of an *action* that puts back the running job with this *metadata*.

    :param stored_id: the job's id, from which its jitter is derived.
    """
    # A dead letter keeps the cause of its death when somebody who looks at it presses Ctrl-C.
    if action is not Action.RELEASE and not (action is Action.RECORD and metadata.buried_after):
        metadata = metadata.with_error(error, now_seconds)
    match action:
        case Action.COUNT | Action.DEAD_LETTER:
            metadata = metadata.ended()._replace(counted=metadata.counted + 1, lost=0)
            seconds = policy.failure_pause_seconds(metadata, stored_id)
        case Action.RECORD:
            metadata = metadata.ended()._replace(interrupted=metadata.interrupted + 1)
            seconds = policy.interruption_pause_seconds(metadata)
        case Action.COUNT_AS_CRASH:
            metadata, seconds = after_crash(metadata, metadata.attempt, policy, now_seconds), 0.0
        case Action.POSTPONE:
            metadata, seconds = metadata.released(), OUTAGE_PAUSE_SECONDS
        case _:
            assert action is Action.RELEASE
            metadata, seconds = metadata.released(), 0.0
    is_dead_lettered = (
        action is Action.DEAD_LETTER and not metadata.buried_after
    )  # or it is a dead letter already
    return Move(metadata, seconds, is_dead_lettered or policy.is_spent(metadata))


def after_crash(
    metadata: JobMetadata, attempts: int, policy: Policy, now_seconds: float
) -> JobMetadata:
    """Return the metadata of a job without a claim, with the attempts that no worker has recorded.

    :param attempts: the value of its ``job`` key.
    """
    ended = metadata.ended()._replace(attempt=attempts)
    if attempts != metadata.attempt:  # a stored job may have attempts that no metadata records
        return ended._replace(counted=max(0, metadata.counted + attempts - metadata.attempt))
    if not metadata.is_running:
        return ended
    counted = metadata.counted + (metadata.is_alone or policy.is_strict)
    return ended._replace(counted=counted, lost=metadata.lost + 1).with_error(LOST, now_seconds)
