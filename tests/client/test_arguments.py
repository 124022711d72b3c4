"""Timeouts of single calls, durations, `update` under a lock, and arguments of the wrong kind."""

from datetime import timedelta
from itertools import count
from math import nan

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import blocking
from kvtwist.client import Client, Condition, Delete, Get, Put
from kvtwist.errors import ConfigurationError, LockLost, ManyFailed, OutcomeUnknown, Unavailable
from kvtwist.testing import SimulatedCluster


class ClusterCase(SynchronousTestCase):
    def setUp(self):
        self.cluster = self.enterContext(SimulatedCluster(groups="each"))
        self.kv, self.result = self.cluster.client(), self.cluster.run


class TimeoutTests(ClusterCase):
    def test_every_method(self):
        """Calls with different timeouts run side by side. Each ends at its own, and names it."""
        held = self.result(self.kv.lock("{a}lock", ttl_seconds=100).take())
        for node in self.cluster.nodes:
            node.kill()
        self.cluster.advance(1)
        numbers = count()
        calls = [
            lambda kv: kv.get("a"),
            lambda kv: kv.put("b", ""),
            lambda kv: kv.put("{a}", "", held=held),
            lambda kv: kv.batch(Get("a")),
            lambda kv: kv.transaction(Get("a"), Get("b")),
            lambda kv: kv.update_many(["a", f"{next(numbers)}"], dict),
            lambda kv: kv.update_json("a", str),
            lambda kv: kv.get_many(["a"]),
            lambda kv: kv.put_many({"c": ""}),
            lambda kv: kv.mirror("a"),
            lambda kv: kv.wait("a", 0),
            lambda kv: kv.lock("b").take(),
            lambda kv: kv.topology(),
        ]
        clock, ended = self.cluster.reactor.seconds, []
        began = clock()
        for kv in (self.kv, self.cluster.client()):  # with and without a partition map
            for seconds in (12, 5, 0.7):
                for call in calls:
                    call(kv if seconds == 5 else kv.with_timeout(seconds)).addErrback(
                        lambda failure, *more: ended.append((failure.value, clock(), *more)),
                        seconds,
                        call is calls[-2],
                    )
        self.cluster.advance(20)
        # A client that has known its cluster goes on with `wait` and `lock`.
        self.assertEqual(len(ended), 6 * len(calls) - 3 * 2)
        for error, at, seconds, is_lock in ended:
            (error,) = error.errors.values() if isinstance(error, ManyFailed) else [error]
            self.assertIsInstance(error, Unavailable)
            if "was not sent, because earlier ones" not in str(error):
                self.assertIn(f" {seconds:g} s", str(error))
            # A lock makes two requests.
            self.assertTrue(
                seconds / 2 <= at - began <= seconds + 0.15 + is_lock, (error, at - began)
            )

    def test_unknown_outcome(self):
        """A write that was sent is never called "not done": this one arrives later."""
        self.result(self.kv.put("a", "old"))
        self.cluster.cut("client")
        with self.assertRaisesRegex(OutcomeUnknown, r"timeout: 0\.3 s"):
            self.result(self.kv.with_timeout(timedelta(seconds=0.3)).put("a", "new"))
        self.cluster.mend()
        self.cluster.advance(1)
        self.assertEqual(self.result(self.kv.get("a")).value, b"new")

    def test_no_quorum(self):
        self.cluster.nodes[0].kill()
        self.cluster.nodes[1].kill()
        self.cluster.advance(3)
        with self.assertRaisesRegex(Unavailable, r"\b2 s"):
            self.result(self.kv.with_timeout(2).get("a"))

    def test_wait(self):
        with self.assertRaisesRegex(TimeoutError, "within 0 s"):
            self.result(self.kv.wait("a", 0, timeout_seconds=0))
        began = self.cluster.reactor.seconds()
        with self.assertRaises(TimeoutError):
            self.result(self.kv.wait("a", 0, timeout_seconds=timedelta(seconds=7)))
        self.assertTrue(7 <= self.cluster.reactor.seconds() - began < 7.15)


class UpdateTests(ClusterCase):
    def test_held(self):
        kv, minute = self.kv, timedelta(minutes=1)
        held = self.result(kv.lock("{a}lock", ttl_seconds=minute, wait_seconds=minute).take())
        self.result(kv.update("{a}", lambda _: "1", ttl_seconds=minute, held=held))
        updates = [kv.update_json("{a}", lambda number: number + 1, held=held) for _ in range(3)]
        self.assertEqual(sorted(map(self.result, updates)), [2, 3, 4])
        self.assertTrue(50 < self.result(kv.get("{a}")).ttl_seconds < 61)
        self.result(kv.update("{a}", lambda _: Delete("{a}"), held=held))
        self.assertIsNone(self.result(kv.get("{a}")))
        self.result(kv.delete("{a}lock"))
        self.assertRaises(LockLost, self.result, kv.update("{a}", lambda _: "late", held=held))
        self.assertRaises(
            LockLost, self.result, kv.update("{a}", lambda _: Delete("{a}"), held=held)
        )
        self.assertIsNone(self.result(kv.get("{a}")))

    def test_nan_is_not_json(self):
        self.result(self.kv.put("a", "[NaN]"))
        self.assertRaises(ValueError, self.result, self.kv.get_json("a"))

    def test_default_is_copied(self):
        """A function that modifies its argument may run again."""
        default = []
        updates = [self.kv.update_json("a", lambda x: x.append(1) or x, default) for _ in range(2)]
        self.assertEqual((sorted(map(self.result, updates)), default), ([[1], [1, 1]], []))


class WrongArgumentTests(ClusterCase):
    def test_peers_in_place_of_the_reactor(self):
        for peers in (":1", [":1"]):
            error = self.assertRaises(ConfigurationError, Client, peers)
            self.assertIn("kvtwist.blocking", str(error))

    def test_put_suggests_put_json(self):
        for value in ({"x": 1}, [1], 1):
            self.assertIn("put_json", str(self.assertRaises(TypeError, self.kv.put, "a", value)))
        self.assertNotIn("json", str(self.assertRaises(TypeError, self.kv.put, "a", bytearray())))

    def test_the_argument_is_named(self):
        kv, text = self.kv, ("a", "b")
        wrong = [
            ("held", lambda: kv.put(*text, held=5)),
            ("held", lambda: kv.delete("a", held=kv.lock("a"))),
            ("held", lambda: kv.batch(Get("a"), held=5)),
            ("held", lambda: kv.transaction(Get("a"), held=5)),
            ("held", lambda: kv.update_many(["a"], dict, held=5)),
            ("function", lambda: kv.update_many(["a"], {})),
            ("keys", lambda: kv.update_many("ab", dict)),
            ("held", lambda: kv.update("a", str, held=5)),
            ("mapping", lambda: kv.put_many([])),
            ("keys", lambda: kv.get_many(5)),
            ("key", lambda: kv.delete_many([[]])),
            ("key", lambda: kv.get("\ud800")),
            ("when", lambda: kv.batch(Put(*text), when=Condition("a", 0))),
            ("change", lambda: kv.update("a", "b")),
            ("on_change", lambda: kv.mirror("a", on_change=5)),
            ("version", lambda: kv.compare_and_set(*text, None)),
            ("delta", lambda: kv.increment("a", "1")),
            ("consistency", lambda: kv.get("a", consistency=[])),
            ("limit", lambda: kv.scan(limit="5")),
            ("limit", lambda: kv.scan(limit=nan)),
            ("value", lambda: kv.put_json("a", {1})),
            ("value", lambda: kv.put_json("a", nan)),
            ("peers", lambda: blocking.Client(8001)),
            ("peers", lambda: blocking.Client([8001])),
            ("cert", lambda: self.cluster.client(cert=5)),
            ("timeout_seconds", lambda: kv.with_timeout(None)),
        ]
        for name, call in wrong:
            self.assertRaisesRegex((TypeError, ValueError), rf"\b{name}\b", call)

    def test_durations(self):
        kv = self.kv
        calls = [
            ("timeout_seconds", lambda bad: blocking.Client(":1", timeout_seconds=bad)),
            ("timeout_seconds", lambda bad: self.cluster.client(timeout_seconds=bad)),
            ("timeout_seconds", kv.with_timeout),
            ("timeout_seconds", lambda bad: kv.wait("a", 0, timeout_seconds=bad)),
            ("wait_seconds", lambda bad: kv.lock("a", wait_seconds=bad)),
            ("ttl_seconds|time to live", lambda bad: kv.lock("a", ttl_seconds=bad)),
            ("ttl_seconds|time to live", lambda bad: kv.touch("a", bad)),
        ]
        for name, call in calls:
            for bad in ("5", True, nan, 10**400, [5]):
                self.assertRaisesRegex((TypeError, ValueError), name, call, bad)
