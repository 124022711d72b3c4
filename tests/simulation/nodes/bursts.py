"""Accidents of a client process: it pauses for longer than its timeout, and starts thousands of
calls at once.

A burst is too wide for the linearizability checker. So it has counters of its own, and checks them
itself: no two increments return the same number, and each sum fits the outcomes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client import Client
from kvtwist.errors import KvtwistError, ManyFailed, NotDone, OutcomeUnknown
from kvtwist.testing.network import Host
from tests.simulation.nodes.history import History
from tests.simulation.nodes.plan import Plan

SHARES = {"pause": 0.08, "paused burst": 0.12, "burst": 0.03, "nothing": 0.77}
"""Of client processes. A burst without a pause is carried out, which makes its run much longer."""
CALLS = {"paused burst": (2500, 4000), "burst": (1100, 2000)}
"""More than a session or a connection has room for."""


class Accident:
    """At most one accident in the life of one client process.

    :param name: of the process.
    :param deadline: returns the time by which a call that starts now must end.
    """

    def __init__(
        self,
        name: str,
        plan: Plan,
        host: Host,
        client: Client,
        history: History,
        timeout_seconds: float,
        deadline: Callable[[], float],
    ) -> None:
        self._name = name
        self._host = host
        self._client = client
        self._history = history
        self._deadline = deadline
        self._clock = host.network.clock
        self._calm_at = self._clock.now + plan.chaos_seconds
        self._random = random = Random(f"accident {name} {plan.seed}")
        self._ticket: int | None = None
        self._open_count = 0
        self._numbers: dict[bytes, list[int]] = {}
        self._unknown: Counter[bytes] = Counter()
        self._keys = [
            b"burst:%s:%d" % (name.encode(), at) for at in range(random.choice((1, 1, 4)))
        ]
        self._pause_seconds = timeout_seconds * 1.06 + 1.5 * random.random() ** 2
        (self.kind,) = random.choices([*SHARES], [*SHARES.values()])
        if self.kind != "nothing":
            latest_seconds = max(0.5, plan.chaos_seconds - self._pause_seconds)
            host.callLater(random.uniform(0.2, latest_seconds), self._begin)

    def crashed(self) -> None:
        """The process was killed, with all its calls."""
        self._end("killed burst")

    def _begin(self) -> None:
        if self.kind == "pause":
            self._pause()
        else:  # first a session, so that the calls do not just wait for one
            self._client.increment(self._keys[0], 0).addBoth(self._burst).addErrback(
                self._history.is_bug
            )

    def _pause(self) -> None:
        host = self._host
        self._history.ends["pause of its process"] += 1
        host.network.trace.add("pause", self._name, self._pause_seconds)
        host.freeze()
        self._history.put_off(self._name, self._pause_seconds)
        self._clock.after(self._pause_seconds, lambda _: host.thaw())

    def _burst(self, warm_up: Any) -> None:
        if isinstance(warm_up, Failure):
            warm_up.trap(KvtwistError)
        if self._clock.now > self._calm_at:
            return  # the run waits for all clients to rest
        count = self._random.randrange(*CALLS[self.kind])
        self._ticket = self._history.expect(f"{self._name}.burst: {count} calls", self._deadline())
        self._open_count = count
        is_mixed = len(self._keys) > 1
        for _ in range(count):
            call = self._any_call() if is_mixed else self._increment(self._keys[0])
            call.addErrback(self._history.is_bug).addCallback(self._call_ended)
        if self.kind == "paused burst":
            self._host.callLater(self._random.choice((0.0, 0.0, 0.02)), self._pause)

    def _any_call(self) -> Deferred[Any]:
        drawn, key = self._random.random(), self._random.choice(self._keys)
        if drawn < 0.5:
            return self._increment(key)
        call: Deferred[Any]
        if drawn < 0.9:
            call = self._client.get(key)
        else:
            call = self._client.put_many({each + b":put": b"" for each in self._keys[:2]})
        return call.addErrback(lambda failure: failure.trap(NotDone, ManyFailed))

    def _increment(self, key: bytes) -> Deferred[Any]:
        numbers = self._numbers.setdefault(key, [])

        def failed(failure: Failure) -> None:
            self._unknown[key] += failure.trap(NotDone, OutcomeUnknown) is OutcomeUnknown

        return self._client.increment(key).addCallbacks(
            lambda counted: numbers.append(counted.number), failed
        )

    def _call_ended(self, _: object) -> None:
        self._open_count -= 1
        if not self._open_count:
            self._end(self.kind)
            for key in self._numbers:
                checking = self._client.get(key).addCallback(self._check, key)
                checking.addErrback(lambda failure: failure.trap(NotDone))
                checking.addErrback(self._history.is_bug)

    def _end(self, how: str) -> None:
        ticket, self._ticket = self._ticket, None
        if ticket is not None:
            self._history.ended(ticket, how)

    def _check(self, record: Any, key: bytes) -> None:
        numbers, value = self._numbers[key], int(record.value) if record else 0
        assert len({*numbers}) == len(numbers), f"{key!r}: two increments have the same result"
        least, most = max([len(numbers), *numbers]), len(numbers) + self._unknown[key]
        assert least <= value <= most, f"{key!r} is {value}, and should be from {least} to {most}"
