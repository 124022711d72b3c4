"""Real nodes that run for only a few milliseconds in every 100, as under a container's limit."""

import contextlib
import json
import os
import signal
import threading
import time

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from kvtwist.errors import KvtwistError
from tests.processes.nodes import Processes

SECONDS_MAX = 90


@contextlib.contextmanager
def throttled(nodes, run_seconds):
    done = threading.Event()

    def throttle():
        while not done.is_set():
            for number, seconds in (
                (signal.SIGSTOP, 0.1 - run_seconds),
                (signal.SIGCONT, run_seconds),
            ):
                for node in nodes:
                    os.kill(node.pid, number)
                time.sleep(seconds)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


class StarvedNodeTests(SynchronousTestCase):
    def setUp(self):
        self.cluster = Processes()
        self.addCleanup(self.cluster.close)
        self.cluster.options = ("--groups=one",)
        self.cluster.found()
        self.kv = self.enterContext(Client(self.cluster.peers, timeout_seconds=30))
        self.write_until(lambda: self.status()["is_shared"] and self.owner_leads())
        self.owner = max(self.status()["nodes"], key=lambda each: each["leads"])["name"]

    def status(self):
        return json.loads(self.cluster.kvcli("status", "--json").stdout)

    def owner_leads(self):
        status = self.status()
        return status["led_by_owner"] == status["partitions"]

    def write_until(self, condition):
        end = time.monotonic() + SECONDS_MAX
        while not condition():
            self.assertLess(time.monotonic(), end)
            self.kv.put("key", "")
            time.sleep(0.02)

    def assert_nobody_is_starved(self):
        for node in self.cluster.nodes.values():
            self.assertNotIn("of a CPU core", node.output)

    def test_it_hands_over_and_leads_again(self):
        node = self.cluster.nodes[int(self.owner[-1])]
        with throttled([node], 0.005):
            self.write_until(lambda: "of a CPU core" in node.output and not self.owner_leads())
            self.assertIn(f"{self.owner} is starved of CPU time", str(self.status()["summary"]))
        self.write_until(self.owner_leads)

    def test_all_have_the_same_limit(self):
        with throttled([*self.cluster.nodes.values()], 0.02):
            end = time.monotonic() + 8
            self.write_until(lambda: time.monotonic() > end)
        self.assert_nobody_is_starved()
        self.assertTrue(self.owner_leads())

    def test_the_leader_is_merely_the_busiest(self):
        keys, end = [f"key-{at}" for at in range(1000)], time.monotonic() + 6

        def read():
            while time.monotonic() < end:
                with contextlib.suppress(KvtwistError):
                    self.kv.get_many(keys)

        threads = [threading.Thread(target=read) for _ in range(16)]
        for step in (threading.Thread.start, threading.Thread.join):
            for each in threads:
                step(each)
        self.assert_nobody_is_starved()
        self.assertTrue(self.owner_leads())
