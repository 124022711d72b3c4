"""Slots of the process pool in virtual time, with real guards, and a script as the child."""

import asyncio
import contextlib
import multiprocessing
import os
import signal
import socket
import sys
from math import inf
from pathlib import Path
from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import __version__
from kvtwist.errors import LockLost
from kvtwist.workers import child_invocation
from kvtwist.workers.pool import parent
from kvtwist.workers.pool.remote_attempt import WorkerConnection
from tests.processes.nodes import SECONDS_MAX

CHILD = f"""
import os, subprocess
worker = int(os.environ["{child_invocation.CHILD_VARIABLE}"].split()[0])
subprocess.Popen(("sleep", "99"), process_group=0, env={{}})
subprocess.Popen(("sleep", "99"), start_new_session=True)
os.write(worker, b'["tuple", "ready", "{__version__}", %d]\\n' % os.getpid())
while os.read(worker, 999):
    pass
"""


def children(pid):
    return [*map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]


def runs(pid):
    with contextlib.suppress(OSError):
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()
    return False


class SlotTests(SynchronousTestCase):
    def setUp(self):
        self.loop, self.clock, source = asyncio.new_event_loop(), Clock(), Mock()
        self.addCleanup(self.loop.close)
        source.kv.reactor, source.whole.sort_keys, self.log = self.clock, b"q", source.kv.links.log
        self.patch(parent, "STARTING_MAX", 1)
        self.pool = parent.ProcessPool(source, 30, inf)
        claim = Mock(fence=None, token=1, seconds_left=30)
        self.attempt = Mock(claim=claim, is_worker_stopping=lambda: False)

    def on_loop(self, function, *arguments):
        async def call():
            return function(*arguments)

        return self.loop.run_until_complete(call())

    def wait(self, work):
        return self.loop.run_until_complete(asyncio.wait_for(work.asFuture(self.loop), SECONDS_MAX))

    def prepare(self, command=(sys.executable, "-IS", "-c", CHILD)):
        self.patch(child_invocation, "COMMAND", command)
        slot = self.pool.slot()
        self.addCleanup(lambda: self.wait(Deferred.fromCoroutine(slot.close())))
        preparing = self.on_loop(Deferred.fromCoroutine, slot.prepare())
        self.addCleanup(preparing.cancel)  # or it could start the real COMMAND: these tests
        return slot, preparing

    def start_job(self):
        slot, preparing = self.prepare()
        self.wait(preparing)
        return slot, slot.start(Mock(_attempt=self.attempt)), slot._child._guard

    def abandon_a_survivor(self):
        """To the worker, a stopped guard looks like one whose SIGKILL has no effect."""
        slot, running, guard = self.start_job()
        guard.send_signal(signal.SIGSTOP)
        self.addCleanup(guard.send_signal, signal.SIGCONT)
        running.interrupt()
        returned = running.result.addErrback(lambda failure: failure.trap(ChildProcessError))
        abandoning = Deferred.fromCoroutine(slot.abandon(returned, inf))
        self.clock.pump([parent.KILL_SECONDS] * 20)
        self.assertNoResult(abandoning)
        self.log.error.assert_called_once()
        return guard, abandoning

    def test_a_job_is_kept_until_its_last_process_ends(self):
        guard, abandoning = self.abandon_a_survivor()
        guard.send_signal(signal.SIGCONT)
        self.assertIsNone(self.wait(abandoning))

    def test_a_survivor_does_not_keep_the_worker_from_stopping(self):
        _, abandoning = self.abandon_a_survivor()
        self.attempt.is_worker_stopping = lambda: True
        self.clock.advance(parent.KILL_SECONDS)
        self.successResultOf(abandoning)

    def test_after_a_kill_of_the_guard_the_job_ends_with_its_processes(self):
        _, running, guard = self.start_job()
        (child,) = children(guard.pid)
        pids = [child, *children(child)]
        self.assertEqual([*map(runs, pids)], [True, True, True])
        guard.kill()
        self.assertEqual(self.wait(running.result.addErrback(lambda _: [*filter(runs, pids)])), [])

    def test_a_fork_of_the_worker_does_not_prevent_a_kill(self):
        _, running, _ = self.start_job()
        fork = multiprocessing.get_context("fork").Process(target=signal.pause)
        fork.start()
        self.addCleanup(fork.join)
        self.addCleanup(fork.kill)
        running.interrupt()
        self.assertRaises(ChildProcessError, self.wait, running.result)

    def test_a_slow_import_is_logged_and_lets_others_start(self):
        _, slow = self.prepare(("sleep", "99"))
        other, preparing = self.prepare()
        self.on_loop(self.clock.advance, 29)
        self.assertIsNone(other._child)
        self.on_loop(self.clock.advance, 1)
        self.assertIn("still imports", str(self.log.report.call_args))
        self.wait(preparing)
        self.assertTrue(other.is_ready)
        self.clock.advance(3600)
        self.assertNoResult(slow)
        slow.cancel()
        self.failureResultOf(slow)

    def test_a_start_that_fails_gives_the_reason(self):
        for command, reason in (
            (("/no/python",), "/no/python: No such file"),
            ((sys.executable, "-ISc", CHILD.replace(__version__, "99")), "99 is installed now"),
            (("sh", "-c", "kill $$"), "killed by SIGTERM before it was ready"),
        ):
            with self.assertRaisesRegex(ChildProcessError, reason):
                self.wait(self.prepare(command)[1])


class ConnectionTests(SynchronousTestCase):
    def test_calls_fail_when_the_worker_closes_the_socket(self):
        worker, child = map(self.enterContext, socket.socketpair())
        connection = WorkerConnection(os.dup(child.fileno()), child.fileno())
        self.addCleanup(lambda: connection._socket.close())  # its thread makes the socket
        _, early = connection.call(1, "check")
        worker.shutdown(socket.SHUT_WR)
        self.assertIsNone(connection.jobs.get(SECONDS_MAX))
        self.assertIsInstance(early.exception(0), LockLost)
        self.assertIsInstance(connection.call(1, "check")[1].exception(0), LockLost)
