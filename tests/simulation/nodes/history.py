"""Records the requests and answers of all clients."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

from twisted.python.failure import Failure

from kvtwist.errors import KvtwistError, NotDone, OutcomeUnknown, VersionMismatch
from kvtwist.testing.clock import Clock
from kvtwist.testing.trace import Trace
from tests.linearizability.history import ABSENT, Answer, Kind, Operation, Outcome, Recorder

GRACE_SECONDS = 1.0
"""A request of a helper program, or of stock AMP, can end this much after its deadline."""
LATE_SECONDS = 0.2
"""The same for a call of a `ClientProcess`, on its own clock. The client waits 0.1 s for the node's
own error, and looks for overdue requests every 0.05 s."""


class History:
    """The requests and answers of all clients.

    :ivar ends: how requests have ended.
    :ivar acknowledged: called for each successful write.
    :ivar bugs: errors that no caller expects.
    :ivar changes: those that a watch has seen. Each counts as a read of its key.
    """

    def __init__(self, clock: Clock, trace: Trace) -> None:
        self.recorder = Recorder()
        self.ends: Counter[str] = Counter()
        self.acknowledged: Callable[[bytes, int], None] = lambda key, version: None
        self.bugs: list[str] = []
        self._clock = clock
        self._trace = trace
        self._events = 0
        self._versions: dict[bytes, int] = {}
        self._values = 0
        self._begun: dict[int, tuple[float, str]] = {}
        self._late: list[str] = []
        self._expiries: list[int] = []
        self._stale: set[int] = set()
        self.changes: list[Operation] = []

    def is_bug(self, failure: Failure) -> None:
        """Whether this error is a bug."""
        self.bugs.append(failure.getTraceback())

    def _event(self) -> int:
        """The number of the next event, because several can have the same time."""
        self._events += 1
        return self._events

    def begin(
        self,
        client: str,
        kind: Kind,
        key: bytes,
        deadline: float,
        is_stale: bool = False,
        **asked: Any,
    ) -> int:
        """A request is about to be sent. It must end by *deadline*."""
        ticket = self.recorder.begin(client, kind, key, at=self._event(), **asked)
        if is_stale:
            self._stale.add(ticket)
        self._begun[ticket] = deadline, f"{client}: {kind.value} {key!r}"
        self._trace.add("invoke", client, f"#{ticket} {kind.value} {key!r} {_shown(asked)}")
        return ticket

    def expect(self, who: str, deadline: float) -> int:
        """Calls begin that are not part of the history. `ended` must follow by *deadline*."""
        ticket = -self._event()
        self._begun[ticket] = deadline, who
        self._trace.add("invoke", who, f"#{ticket}")
        return ticket

    def answered(self, ticket: int, operation: Kind, key: bytes, **answer: Any) -> None:
        self.ended(ticket, "answered", _shown(answer))
        self.recorder.answered(ticket, at=self._event(), **answer)
        version = answer.get("version")
        if version is not None:
            self._versions[key] = version
        if operation is not Kind.GET and answer.get("done", True) and version:
            self.acknowledged(key, version)

    def watched(self, key: bytes, version: int, value: bytes | None) -> None:
        """A watch has seen this change. *value* is ``None`` if the key is gone."""
        at, answer = self._event(), Answer(True, version, value)
        self.changes.append(Operation("watcher", key, Kind.GET, at, at, Outcome.ANSWERED, answer))

    def failed(self, ticket: int, key: bytes, error: KvtwistError) -> None:
        """The request has failed with an expected error."""
        if isinstance(error, VersionMismatch):
            self.answered(
                ticket,
                Kind.COMPARE_AND_SET,
                key,
                done=False,
                version=error.version,
                value=error.value,
            )
        elif isinstance(error, NotDone):
            self.ended(ticket, "not done", str(error))
            self.recorder.not_done(ticket, at=self._event())
        elif isinstance(error, OutcomeUnknown):
            self.unknown(ticket, str(error))
        else:
            raise error

    def may_expire(self, which: tuple[bytes, bytes]) -> None:
        """From now on, this key may lose this value."""
        key, value = which
        ticket = self.recorder.begin("log time", Kind.EXPIRY, key, at=self._event(), value=value)
        self._expiries.append(ticket)

    def must_have_expired(self) -> None:
        """From now on, no read may find a value that was allowed to expire."""
        for ticket in self._expiries:
            self.recorder.unknown(ticket, at=self._event())
        self._expiries.clear()

    def unknown(self, ticket: int, why: str) -> None:
        """The outcome of the request is unknown."""
        self.ended(ticket, "unknown", why)
        self.recorder.unknown(ticket, at=self._event())

    def ended(self, ticket: int, how: str, what: str = "") -> None:
        self.ends[how] += 1
        deadline, who = self._begun.pop(ticket)
        if deadline < self._clock.now:
            self._late.append(f"#{ticket} {who}, until {self._clock.now - deadline:.3f} s too late")
        self._trace.add(how, who.partition(":")[0], f"#{ticket} {what}")

    @property
    def open_count(self) -> int:
        """The number of requests that have not ended."""
        return len(self._begun)

    def is_open(self, ticket: int) -> bool:
        """Whether the request has not ended."""
        return ticket in self._begun

    def put_off(self, clients: str, seconds: float) -> None:
        """Requests of a frozen process get more time."""
        for ticket, (deadline, who) in self._begun.items():
            if who.startswith(f"{clients}."):
                self._begun[ticket] = deadline + seconds, who

    def overdue(self) -> list[str]:
        """The requests that have ended too late, or should have ended by now."""
        now = self._clock.now
        return self._late + [f"#{at} {who}" for at, (end, who) in self._begun.items() if end < now]

    def version_of(self, key: bytes) -> int:
        """The latest version of *key* that any client has seen."""
        return self._versions.get(key, ABSENT)

    def new_value(self, random: Random, bytes_max: int) -> bytes:
        """A value that was never written before."""
        self._values += 1
        value = b"v%d" % self._values
        return value + b"." * (int(random.random() ** 3 * bytes_max))

    def operations(self) -> tuple[Operation, ...]:
        """All requests but the stale reads."""
        every = enumerate(self.recorder.operations())
        return tuple(each for ticket, each in every if ticket not in self._stale)

    def stale_reads(self) -> tuple[Operation, ...]:
        every = self.recorder.operations()
        return tuple(every[ticket] for ticket in sorted(self._stale))


def _shown(said: dict[str, Any]) -> str:
    return " ".join(
        f"{name}={value[:24] if isinstance(value, bytes) else value!r}"
        for name, value in said.items()
    )
