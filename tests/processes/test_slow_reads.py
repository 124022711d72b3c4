"""A real node whose reads of files are delayed by strace."""

import asyncio
import json
import os
import random
import shutil
import signal
import subprocess
from collections import Counter

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist import aio
from kvtwist.blocking import Client
from kvtwist.errors import KvtwistError
from tests.processes.nodes import Processes

KEYS = 20_000
READ_MICROSECONDS = 40_000
"""With eight threads, the node reads about 200 records a second."""
CLIENTS = 20


async def offer(peers, *phases, timeout_seconds=1.0):
    """Get random keys, for each pair of a rate and seconds. Returns the outcomes of each."""
    clients = [aio.Client(peers, timeout_seconds=timeout_seconds) for _ in range(CLIENTS)]
    loop, outcomes = asyncio.get_running_loop(), [Counter() for _ in phases]

    async def get(counts):
        try:
            found = await random.choice(clients).get(f"key-{random.randrange(KEYS)}")
            counts["done" if found else "missing"] += 1
        except KvtwistError:
            counts["failed"] += 1

    async with asyncio.TaskGroup() as tasks:
        for (per_second, seconds), counts in zip(phases, outcomes, strict=True):
            began = loop.time()
            for number in range(per_second * seconds):
                await asyncio.sleep(began + number / per_second - loop.time())
                tasks.create_task(get(counts))
    for client in clients:
        await client.close()
    return outcomes


class SlowReadsTests(SynchronousTestCase):
    def setUp(self):
        strace = ("strace", "--seccomp-bpf", "-f", "-o", os.devnull, "-e", "trace=pread64")
        if not shutil.which("strace") or subprocess.call((*strace, "true")):
            raise SkipTest("strace cannot trace here")
        self.cluster = cluster = Processes(1)
        self.addCleanup(cluster.close)
        cluster.options = ("--cache-bytes=64KiB", "--partitions=1")
        cluster.found()
        with Client(cluster.peers, timeout_seconds=60) as kv:
            for first in range(0, KEYS, 1000):
                kv.put_many({f"key-{at}": os.urandom(100) for at in range(first, first + 1000)})
        cluster.nodes[1].signal(signal.SIGTERM)
        cluster.nodes[1].wait()
        tables = [f"--trace-path={each}" for each in cluster.directory.glob("*/*.sst")]
        delay = f"--inject=pread64:delay_enter={READ_MICROSECONDS}"
        node = cluster.run((*strace, *tables, delay, *cluster.command(1)), "slow")
        node.wait_for("listens on")
        # A traced process cannot be frozen while strace is, as the cluster's cleanup would do.
        pid = int((cluster.directory / "node-1.kvtwist/lock").read_text().split()[0])
        self.addCleanup(node.wait)
        self.addCleanup(os.kill, pid, signal.SIGKILL)
        node.wait_for("now leads", 120)

    def test_it_refuses_the_excess_and_recovers(self):
        (during,) = asyncio.run(offer(self.cluster.peers, (600, 5)))
        status = json.loads(self.cluster.kvcli("status", "--json").stdout)
        self.assertIn("because disk reads cannot keep up", status["summary"]["more"])
        self.assertEqual({*during}, {"done", "failed"})
        (after,) = asyncio.run(offer(self.cluster.peers, (10, 2), timeout_seconds=20))
        self.assertEqual(after, {"done": 20})
