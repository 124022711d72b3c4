"""A blocking watch or mirror passes a backlog between the threads in runs."""

import threading
from itertools import islice
from math import inf
from unittest import mock

from kvtwist import blocking
from kvtwist.blocking import calls
from kvtwist.client.loops.thread import LoopThread
from tests.client.test_forms import NodeCase

KEYS = [b"k/%03d" % number for number in range(300)]
SECONDS_MAX = 60


class BacklogCase(NodeCase):
    def setUp(self):
        super().setUp()
        self.kv = self.enterContext(blocking.Client(self.node.peers, timeout_seconds=SECONDS_MAX))

    def spy(self, owner, name):
        method = getattr(owner, name)
        return self.enterContext(mock.patch.object(owner, name, autospec=True, side_effect=method))


class WatchTests(BacklogCase):
    def setUp(self):
        super().setUp()
        with self.kv.watch("k/") as watch:
            start = watch.cursor
        self.kv.put_many(dict.fromkeys(KEYS, ""))
        self.watch = self.watch_after(start)

    def watch_after(self, cursor):
        return self.enterContext(self.kv.watch("k/", after=cursor, timeout_seconds=SECONDS_MAX))

    def keys(self, watch, count):
        return [change.key for change in islice(watch, count)]

    def assert_resumes(self, cursor, received):
        rest = self.keys(self.watch_after(cursor), len(KEYS) - len(received))
        self.assertEqual(sorted(received + rest), KEYS)

    def test_few_calls_cross_the_threads(self):
        hops = self.spy(LoopThread, "call")
        self.assertEqual(sorted(self.keys(self.watch, len(KEYS))), KEYS)
        self.assertLess(hops.call_count, len(KEYS) / 10)

    def test_the_cursor_is_after_the_last_received_change(self):
        received = []
        for count in (1, 1, 100):
            received += self.keys(self.watch, count)
            self.assert_resumes(self.watch.cursor, received)

    def test_a_closed_watch_ends_at_once_and_keeps_its_cursor(self):
        received = self.keys(self.watch, 1)
        self.watch.close()
        self.assertEqual([*self.watch], [])
        self.assert_resumes(self.watch.cursor, received)

    def test_an_interrupted_call_drops_no_change(self):
        call = LoopThread.call

        def interrupted(thread, function):
            call(thread, function)
            raise KeyboardInterrupt

        with mock.patch.object(LoopThread, "call", interrupted):
            self.assertRaises(KeyboardInterrupt, next, self.watch)
        self.assert_resumes(self.watch.cursor, [])
        self.assertEqual(sorted(self.keys(self.watch, len(KEYS))), KEYS)


class MirrorTests(BacklogCase):
    def setUp(self):
        super().setUp()
        self.patch(calls, "_TURN_SECONDS", inf)
        self.hops = self.spy(calls._MirrorThread, "call")

    def test_the_initial_keys_are_one_run(self):
        self.kv.put_many(dict.fromkeys(KEYS, ""))
        told = []
        self.enterContext(self.kv.mirror("k/", on_change=told.append))
        self.assertEqual(([change.key for change in told], self.hops.call_count), (KEYS, 1))

    def test_a_long_turn_makes_room_for_other_mirrors(self):
        self.patch(calls, "_TURN_SECONDS", 0)
        self.kv.put_many(dict.fromkeys(KEYS[:5], ""))
        told = []
        self.enterContext(self.kv.mirror("k/", on_change=told.append))
        self.assertEqual(([change.key for change in told], self.hops.call_count), (KEYS[:5], 5))

    def test_the_mirror_is_never_ahead_of_on_change(self):
        """Nor does an exception lose the rest of a run."""
        sizes, is_done = [], threading.Event()

        def on_change(_):
            sizes.append(len(mirror))
            if len(sizes) == len(KEYS):
                is_done.set()
            if len(sizes) == 2:
                raise ValueError("the second")

        mirror = self.enterContext(self.kv.mirror("k/{one}", on_change=on_change))
        failed = self.enterContext(mock.patch.object(self.kv._log, "callback_failed"))
        self.kv.put_many({b"k/{one}" + key: "" for key in KEYS})
        self.assertTrue(is_done.wait(SECONDS_MAX))
        self.assertEqual((sizes, failed.call_count), ([*range(1, len(KEYS) + 1)], 1))
        self.assertLess(self.hops.call_count, len(KEYS) / 10)
