"""Gets and puts on the caller's thread are exact, wherever a signal handler interrupts them."""

import contextlib
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client, direct_calls
from kvtwist.errors import OutcomeUnknown, Refused, Unavailable
from kvtwist.kv.loops import thread
from kvtwist.testing.processes import Processes
from tests.chaos.blocking import counting_direct_calls


class Alarm(TimeoutError):
    """An `OSError`, as those of sockets are."""


def alarm():
    raise Alarm


class DirectCallTests(SynchronousTestCase):
    """The node has one partition, so each write takes the next version."""

    skip = None if sys.platform == "linux" else "direct calls need epoll"
    has_tls = False

    def setUp(self):
        processes, cert = self.enterContext(contextlib.closing(Processes(1))), None
        processes.options = ("--partitions=1",)
        if self.has_tls:
            processes.kvcli("cert", "init").check_returncode()
            processes.kvcli("cert", "node", "node-1").check_returncode()
            processes.options += ("--cert=node-1.pem",)
            cert = processes.directory / "admin.pem"
        processes.found()
        self.node, self.counts = processes.nodes[1], {}
        self.kv = self.enterContext(Client(processes.peers, cert=cert, timeout_seconds=20))
        self.enterContext(counting_direct_calls(self.counts))
        self.patch(thread, "_CONTENDED_SECONDS", 0)

    def until(self, how, call):
        """Repeat *call* until it counts as *how*, and return its result."""
        for _ in range(2000):
            before, result = self.counts[how], call()
            if self.counts[how] > before:
                return result
        raise AssertionError(f"no direct call was {how}")

    def direct_put(self):
        return self.until("answered", lambda: self.kv.put("key", "old"))

    def put_with(self, handler, point):
        """Run *handler* at this one of the points of a direct put where a signal's could run."""
        points = count()

        def profile(frame, event, _):
            is_point = event != "c_call" and frame.f_globals is vars(direct_calls)
            if is_point and next(points) == point:
                handler()

        sys.setprofile(profile)
        try:
            return self.kv.put("key", "new")
        finally:
            sys.setprofile(None)
            self.point_count = next(points)

    def points(self):
        self.until("answered", lambda: self.put_with(None, -1))
        self.assertGreater(self.point_count, 30)
        return range(self.point_count)

    def test_results_and_errors(self):
        kv, view = self.kv, self.kv.with_prefix("app:")
        kv.put("first", "")
        descriptors = {*os.listdir("/proc/self/fd")}
        version = self.until("answered", lambda: view.put("é", "", ttl_seconds=500))
        record = self.until("answered", lambda: kv.get("app:é"))
        self.assertEqual((record.value, record.version), (b"", version))
        self.assertTrue(0 < record.ttl_seconds < 501)
        self.assertIsNone(self.until("answered", lambda: view.get("absent")))
        self.assertLessEqual(len(os.listdir("/proc/self/fd")), len(descriptors))
        for value in (os.urandom(70_000), os.urandom(2_000_000)):
            kv.put("large", value)
            self.assertEqual(self.until("taken over", lambda: kv.get("large")).value, value)
        with kv.lock("lock"):
            self.direct_put()
            self.assertRaises(Refused, kv.put, "lock", "")
        with kv.watch("key") as changes:
            versions = [kv.put("key", "") for _ in range(30)]
            self.assertEqual([next(changes).version for _ in versions], versions)
        self.direct_put()
        self.node.signal(signal.SIGSTOP)
        self.assertRaises(OutcomeUnknown, kv.with_timeout(0.7).put, "key", "frozen")
        self.node.signal(signal.SIGCONT)
        self.direct_put()
        kv.close()
        self.assertRaises(Unavailable, kv.put, "key", "closed")

    def test_handler_raises_or_calls(self):
        for point in self.points():
            before, inner = self.direct_put(), []
            outer = self.put_with(lambda to=inner: to.append(self.kv.put("other", "")), point)
            versions = sorted([outer, *inner, self.kv.put("last", "")])
            self.assertEqual(versions, [*range(before + 1, before + len(versions) + 1)])
            self.assertEqual(self.kv.get("key").version, outer)
            before = self.direct_put()
            with contextlib.suppress(Alarm):
                self.put_with(alarm, point)
            version = self.kv.put("last", str(point))
            self.assertIn(version - before, (1, 2))
            self.assertEqual(self.kv.get("last").value, b"%d" % point)
        self.assertGreater(self.counts["taken over"], 5)

    def test_handler_forks(self):
        """The child must neither take the parent's answer, nor say that the put has failed."""
        receive, children = direct_calls.DirectCall._receive, []

        def fork_and_receive(call):
            if not children:
                children.append(os.fork())
                if children[0]:
                    children.append(os.waitpid(children[0], 0)[1])
            return receive(call)

        version = self.direct_put()
        self.patch(direct_calls.DirectCall, "_receive", fork_and_receive)
        for _ in range(200):
            try:
                version += 1
                self.assertEqual(self.kv.put("key", "new"), version)
            finally:
                if children == [0]:
                    os._exit(not isinstance(sys.exception(), OutcomeUnknown))
        self.assertEqual(children[1:], [0])

    def test_threads(self):
        def work(key):
            for number in range(100):
                version = self.kv.put(key, f"{key}{number}")
                self.assertEqual(self.kv.get(key).value.decode(), f"{key}{number}")
                yield version
                time.sleep(number % 7 / 1000)

        first = self.direct_put() + 1
        with ThreadPoolExecutor(3) as pool:
            versions = [each for some in pool.map(list, map(work, "abc")) for each in some]
        self.assertEqual(sorted(versions), [*range(first, first + 300)])


class TlsDirectCallTests(DirectCallTests):
    has_tls = True

    def test_handler_calls_within_ssl(self):
        """The stream is torn while it decrypts the answer, and the put still happens once."""
        step, inner = direct_calls.DirectCall._step, []

        def interrupted(call, results, actions, is_tls=False):
            if results is call._decrypted and not inner:
                read = actions.pop()
                actions.append(lambda: (read(), inner.append(self.kv.put("other", "")))[0])
            return step(call, results, actions, is_tls)

        first = self.direct_put() + 1
        self.patch(direct_calls.DirectCall, "_step", interrupted)
        versions = [self.kv.put("key", "new") for _ in range(200)]
        self.assertEqual(sorted(versions + inner), [*range(first, first + 201)])
