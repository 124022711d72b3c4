"""The thread that waits for the disk."""

from __future__ import annotations

import threading
from functools import partial
from queue import Queue
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.storage.disk_threads import AGAIN, Thread


class Reactor:
    """Collects calls from threads, and makes them when the test says so."""

    def __init__(self) -> None:
        self.calls: Queue[tuple[Any, tuple[Any, ...]]] = Queue()

    def callFromThread(self, function: Any, *arguments: Any) -> None:
        self.calls.put((function, arguments))

    def make_one(self) -> None:
        function, arguments = self.calls.get(timeout=10)
        function(*arguments)


class ThreadTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = Reactor()
        self.thread = Thread(self.reactor, "test")

    def stop(self) -> None:
        stopped = self.thread.stop()
        self.reactor.make_one()
        self.successResultOf(stopped)

    def test_a_job_that_runs_again_lets_others_pass(self) -> None:
        """It also ends before the thread stops."""
        order: list[str] = []
        may_begin = threading.Event()

        def long_job() -> object:
            may_begin.wait(10)
            order.append("step")
            return AGAIN if order.count("step") < 3 else "end"

        long, short = self.thread.do(long_job), self.thread.do(lambda: order.append("short"))
        stopped = self.thread.stop()
        may_begin.set()
        for _ in range(3):
            self.reactor.make_one()
        self.assertEqual(order, ["step", "short", "step", "step"])
        self.assertEqual([*map(self.successResultOf, (long, short, stopped))], ["end", None, None])

    def test_jobs_are_done_elsewhere(self) -> None:
        """Jobs run on another thread."""
        done = self.thread.do(threading.get_ident)
        self.assertNoResult(done)
        self.reactor.make_one()
        self.assertNotEqual(self.successResultOf(done), threading.get_ident())
        self.stop()

    def test_what_a_job_raises_is_its_result(self) -> None:
        """An exception in a job is its result, and the next job still runs."""
        failing, following = self.thread.do(lambda: 1 // 0), self.thread.do(lambda: "done")
        self.reactor.make_one()
        self.failureResultOf(failing, ZeroDivisionError)
        self.reactor.make_one()
        self.assertEqual(self.successResultOf(following), "done")
        self.stop()

    def test_one_after_the_other(self) -> None:
        """Jobs run one after the other, in order."""
        order: list[int] = []
        for number in range(20):
            self.thread.do(partial(order.append, number))
        for _ in range(20):
            self.reactor.make_one()
        self.assertEqual(order, list(range(20)))
        self.stop()

    def test_what_was_given_is_finished(self) -> None:
        """`stop` finishes all jobs, and ends the thread."""
        done = self.thread.do(lambda: "done")
        stopped = self.thread.stop()
        self.reactor.make_one()
        self.assertEqual(self.successResultOf(done), "done")
        self.reactor.make_one()
        self.successResultOf(stopped)
        self.assertNotIn("test", [thread.name for thread in threading.enumerate()])

    def test_a_thread_that_was_never_needed(self) -> None:
        """A worker without jobs stops at once."""
        self.successResultOf(self.thread.stop())
