"""Real nodes of the last release are upgraded one by one, and rolled back, under load."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random
from threading import Event
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import __version__, client
from kvtwist.blocking import Client
from kvtwist.client.loops.reactor import LoopReactor
from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION
from tests.chaos.load import History, Keys, Worker
from tests.interop.servers import eventually
from tests.linearizability.judge import assert_linearizable
from tests.processes.nodes import SECONDS_MAX, TWISTD, Processes, Program
from tests.releases import LAST, RELEASES, git, of_last
from tests.serializability.banks import Banks
from tests.serializability.teller import Teller

PARTITIONS = 4
ACCOUNTS = [f"account:{number}" for number in range(12)]
OLD_TRANSACTIONS = f"""
import logging, os, sys, time
from kvtwist.blocking import Client, Increment

logging.basicConfig(filename="program.log")  # the test counts the words of the output
with Client(sys.argv[1], timeout_seconds=15) as kv:
    count = 0
    while not os.path.exists("enough"):
        count += 1
        assert {{*kv.transaction(*map(Increment, {ACCOUNTS}))}} == {{count}}
        versions = kv.put_many({{"{{old}}%d" % at: "" for at in range(50)}})
        assert len({{*versions.values()}}) == 50
        print(count)
        time.sleep(0.02)
"""


@contextmanager
def load(peers: str, banks: Banks) -> Iterator[History]:
    """Clients of today's release work on a thread: on a history, in bulk, and on *banks*."""
    history, is_over = History(time.monotonic), Event()

    async def transact(reactor: LoopReactor, banks: Banks, number: int) -> None:
        kv, random = client.Client(reactor, peers, timeout_seconds=15), Random(number)
        teller = Teller(f"t{number}", kv, banks, random)
        while not is_over.is_set():
            await teller.act(0)
            await deferLater(reactor, 0.25 * random.random())
        for bank in banks.all:
            await teller.read_all(bank)
        await kv.close()

    async def write_in_bulk(reactor: LoopReactor) -> None:
        """The keys are in one partition. A key that is deleted twice would be missing."""
        kv = client.Client(reactor, peers, timeout_seconds=15)
        keys = [f"{{bulk}}{number}" for number in range(200)]
        while not is_over.is_set():
            versions = await kv.put_many(dict.fromkeys(keys, "value"))
            found = await kv.get_many(keys)
            assert {key: each.version for key, each in found.items()} == versions
            assert await kv.delete_many(keys) == dict.fromkeys(keys, True)
            await deferLater(reactor, 0.25)
        await kv.close()

    async def work() -> None:
        loop, keys = asyncio.get_running_loop(), Keys.of(PARTITIONS, 2)
        reactor, addresses = LoopReactor(loop), [f"127.0.0.1{each}" for each in peers.split(",")]
        workers = [
            Worker(reactor, f"c{at}", addresses, keys, history, Random(at), 15) for at in (1, 2)
        ]
        programs = [write_in_bulk(reactor), *(each.run() for each in workers)]
        programs += [transact(reactor, banks, number) for number in range(3)]
        runs = [Deferred.fromCoroutine(each).asFuture(loop) for each in programs]
        await asyncio.to_thread(is_over.wait)
        for each in workers:
            each.end()
        await asyncio.gather(*runs)

    with ThreadPoolExecutor(1) as thread:
        working = thread.submit(asyncio.run, work())
        try:
            yield history
        finally:
            is_over.set()
        working.result()


def last_cluster_version() -> str:
    """The highest one of the last release, as its manual has it."""
    page = git("show", f"{RELEASES[LAST]}:docs/operations/upgrades.md").decode()
    (number,) = re.findall(r"the version of this manual \| 1 to (\d+)", page)
    return str(number)


class UpgradeCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.processes = Processes()
        self.addCleanup(self.processes.close)
        self.old = of_last("twistd")

    def start(self, number: int, twistd: tuple[str, ...], *more: str) -> Program:
        processes = self.processes
        own = (f"--id=node-{number}", f"--addr=:{processes.ports[number - 1]}", *more)
        shared = (f"--peers={processes.peers}", f"--partitions={PARTITIONS}")
        node = processes.run((*twistd, "-n", "kvnode", *own, *shared), f"node-{number}")
        processes.nodes[number] = node
        return node

    def stop(self, number: int) -> None:
        node = self.processes.nodes[number]
        node.signal(signal.SIGTERM)
        node.wait()
        self.assertNotIn("Traceback", node.output)

    def restart(self, number: int, twistd: tuple[str, ...], *more: str) -> dict[str, Any]:
        self.stop(number)
        self.start(number, twistd, *more).wait_for("is back in cluster")
        return self.status()

    def status(self) -> dict[str, Any]:
        done = self.processes.kvcli("--json", "status", "--wait")
        self.assertEqual(done.returncode, 0, done.stderr)
        status: dict[str, Any] = json.loads(done.stdout)
        return status

    def wait_for_the_rise(self) -> None:
        end = time.monotonic() + 2 * SECONDS_MAX
        while {each["cluster_version"] for each in self.status()["nodes"]} != {CLUSTER_VERSION}:
            self.assertLess(time.monotonic(), end, "the cluster version does not rise")
            time.sleep(1)


class UpgradeTests(UpgradeCase):
    @contextmanager
    def working(self, banks: Banks) -> Iterator[tuple[Program, History]]:
        """No request fails meanwhile: none of today's clients, and none of a program with the old
        client."""
        python, peers = of_last("python"), self.processes.peers
        program = self.processes.run((*python, "-c", OLD_TRANSACTIONS, peers), "program")
        with load(peers, banks) as history:
            yield program, history
            operations = history.recorder.operations
            eventually("300 changes", lambda: sum(each.is_change for each in operations()) > 300)
        (self.processes.directory / "enough").touch()
        self.assertEqual(program.wait(), 0, program.output)
        self.assertEqual(history.errors, {}, history.examples)

    def test_roll_and_roll_back(self) -> None:
        """Transactions span nodes of both releases, and the rise of the cluster version. While that
        is held, the old release still opens a directory when all nodes were upgraded."""
        cluster_version = last_cluster_version()
        for node in [self.start(number, self.old) for number in (1, 2, 3)]:
            node.wait_for(f"cluster version is {cluster_version}")
        releases = dict.fromkeys(("node-1", "node-2", "node-3"), LAST)
        banks = Banks(time.monotonic)
        there_and_back = (
            (1, TWISTD, f"--cluster-version-max={cluster_version}"),
            (2, TWISTD),
            (3, TWISTD),
            (2, self.old),
        )
        with self.working(banks) as (program, history):
            program.wait_for("(?m:^1$)")
            for number, twistd, *more in (*there_and_back, (1, TWISTD), (2, TWISTD)):
                nodes = self.restart(number, twistd, *more)["nodes"]
                releases[f"node-{number}"] = __version__ if twistd is TWISTD else LAST
                self.assertEqual({each["name"]: each["software"] for each in nodes}, releases)
                program.wait_for(f"(?m:^{len(program.output.split()) + 5}$)")
            eventually("50 transactions", lambda: banks.counts["transaction: done"] > 50)
            self.wait_for_the_rise()
            before = banks.counts["transaction: done"]
            program.wait_for(f"(?m:^{len(program.output.split()) + 40}$)")
            eventually("one more", lambda: banks.counts["transaction: done"] > before)
        self.assertEqual(banks.violations(), [])
        self.assertEqual([each for each in banks.counts if re.search("not done|unknown", each)], [])
        for node in self.processes.nodes.values():
            self.assertNotIn("Traceback", node.output)
        self.assertGreater(assert_linearizable(history.recorder.operations()).changes, 300)
        with Client(self.processes.peers) as kv:
            totals = {int(record.value) for record in kv.get_many(ACCOUNTS).values()}
        self.assertEqual(totals, {len(program.output.split())})
