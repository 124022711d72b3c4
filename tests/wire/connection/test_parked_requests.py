"""Requests that wait for a later event are parked. They keep nobody busy."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import Overloaded, Unavailable
from kvtwist.wire.commands import REQUEST_TIMEOUT_MS_MAX, CompareAndSet, Ping, Put
from kvtwist.wire.connection.connection import Arguments, Connection, Parked, responders
from kvtwist.wire.connection.limits import ConnectionLimits
from kvtwist.wire.connection.timeouts import TICK_SECONDS, Timeouts
from tests.wire.loopback import Loopback, Outcome

NOTHING = {"version": 0}
EVENT = {"version": 7}


class ParkedTests(SynchronousTestCase):
    """A server that parks each `Put`, and answers a `CompareAndSet` later."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.parked: list[Deferred[Arguments]] = []
        self.cancelled = 0
        limits = ConnectionLimits(parked_requests_max=2, requests_in_flight_max=1)
        self.held_bytes: list[int] = []
        table = responders(
            {Put: self.park, CompareAndSet: lambda _, __: Deferred(), Ping: lambda _, __: {}}
        )
        self.server = Connection(
            Timeouts(self.clock), table, limits, on_held_bytes=self.held_bytes.append
        )
        self.client = Connection(Timeouts(self.clock))
        self.wire = Loopback(self.client, self.server)

    def park(self, _: Any, __: Arguments) -> Parked:
        self.parked.append(Deferred(self.cancel))
        return Parked(self.parked[-1])

    def cancel(self, answer: Deferred[Arguments]) -> None:
        self.cancelled += 1
        answer.callback(NOTHING)

    def put(self, timeout_ms: int | None = None) -> Outcome:
        arguments = {"key": b"k", "value": b"v", "timeout_ms": timeout_ms}
        outcome = Outcome(self.client.call(Put, arguments, 1000.0))
        self.wire.pump()
        return outcome

    def run_for(self, seconds: float) -> None:
        self.clock.pump([TICK_SECONDS] * round(seconds / TICK_SECONDS))
        self.wire.pump()

    def test_event(self) -> None:
        """The answer comes after the event."""
        one, other = self.put(), self.put()
        self.parked[1].callback(EVENT)
        self.wire.pump()
        self.assertEqual((one.ends, other.answer["version"]), (0, 7))

    def test_timeout(self) -> None:
        """When its time is up, a parked request gets the answer that nothing has happened. No timer
        is left."""
        short, default, longest = self.put(1000), self.put(), None
        self.run_for(1.1)
        self.assertEqual((short.answer["version"], default.ends), (0, 0))
        longest = self.put(10 * REQUEST_TIMEOUT_MS_MAX)
        self.run_for(4.0)
        self.assertEqual((default.answer["version"], longest.ends), (0, 0))
        self.run_for(REQUEST_TIMEOUT_MS_MAX / 1000)
        self.assertEqual(longest.answer["version"], 0)
        self.assertEqual(self.cancelled, 3)

    def test_is_not_in_flight(self) -> None:
        """Parked requests have their own limit, and do not count for `requests_in_flight_max`."""
        self.put()
        self.put()
        self.assertEqual(self.server.unanswered, 0)
        error = self.put().error
        self.assertIsInstance(error, Overloaded)
        self.assertEqual((error.setting, error.limit), ("parked_requests_max", 2))
        self.assertEqual(self.cancelled, 1, "its event is forgotten")
        arguments = {"key": b"k", "value": b"v", "version": 1}
        answer = Outcome(self.client.call(CompareAndSet, arguments, 1.0))
        self.wire.pump()
        self.assertEqual((self.server.unanswered, answer.ends), (1, 0))

    def test_memory(self) -> None:
        """The memory of parked requests is counted until they end."""
        self.put()
        self.assertGreater(self.held_bytes[-1], 0)
        self.parked[0].callback(EVENT)
        self.assertEqual(self.held_bytes[-1], 0)

    def test_hang_up(self) -> None:
        """When the client hangs up, the event is forgotten."""
        one = self.put()
        self.wire.lose()
        self.assertEqual(self.cancelled, 1)
        self.assertEqual(one.ends, 1)
        self.clock.advance(TICK_SECONDS)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_stop(self) -> None:
        """A node that stops answers its parked requests, and parks no others."""
        one = self.put()
        self.server.stop_parking()
        self.wire.pump()
        self.assertEqual(one.answer["version"], 0)
        self.assertIsInstance(self.put().error, Unavailable)
        self.assertEqual(self.cancelled, 2)
