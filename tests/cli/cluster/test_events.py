"""``kvcli events``, with a simulated cluster."""

from __future__ import annotations

import json
import os
import re
from typing import Any

from twisted.internet.defer import Deferred

from kvtwist.cli.cluster.events import events
from kvtwist.cli.show import Printer
from kvtwist.errors import Unavailable
from tests.cli.test_commands import PEERS, CommandTestCase
from tests.cli.test_show import Console
from tests.cluster import CLIENT_IP, MemoryCluster
from tests.durable import DurableCluster

WALL_SECONDS = 1_800_000_000.0


class EventsTests(CommandTestCase):
    cluster: DurableCluster

    def make_cluster(self) -> MemoryCluster:
        return DurableCluster(self.size, 8)

    def options(self, follow: bool = False, details: bool = False) -> tuple[Any, ...]:
        host = self.cluster.network.host(CLIENT_IP)
        return (PEERS, follow, details, host, lambda: WALL_SECONDS + host.seconds())

    def texts(self, console: Console) -> list[str]:
        """The lines without their times."""
        return [
            re.sub(r"^\d+-\d+-\d+ \d+:\d+:\d+  ", "", line) for line in console.out.splitlines()
        ]

    def test_a_lost_node(self) -> None:
        """The timeline of all nodes, with the times of the wall clock."""
        self.cluster.run(6.0)
        self.cluster.crash(3)
        self.cluster.run(5.0)
        code, console = self.run_command(events, *self.options())
        self.assertEqual(code, 0)
        self.assertIn("kvcli: the events of node-3 are missing: 10.0.0.3:8001", console.err)
        texts = self.texts(console)
        self.assertEqual(texts[0], "The cluster was bootstrapped.")
        self.assertEqual(texts[2], "node-3 is silent.")
        self.assertRegex(texts[3], r"^node-1 now leads partitions 0 and 4, and node-2 leads 1\.")

    def test_json(self) -> None:
        """One object on each line, with its details."""
        self.cluster.run(6.0)
        _, console = self.run_command(events, *self.options(), as_json=True)
        bootstrap, election = map(json.loads, console.out.splitlines())
        self.assertEqual(bootstrap["text"], "The cluster was bootstrapped.")
        self.assertEqual((election["kind"], len(election["details"])), ("election", 8))
        self.assertRegex(election["time"], r"^2027-01-1\dT\d\d:\d\d:\d\d\.\d{3}[+-]\d\d:\d\d$")

    def test_follow(self) -> None:
        """New lines come as things happen."""
        self.cluster.run(6.0)
        console = Console(self)
        work = events(self.client, Printer(False), *self.options(follow=True))
        following = Deferred.fromCoroutine(work)
        self.cluster.run(2.0)
        before = self.texts(console)
        self.cluster.crash(3)
        self.cluster.run(5.0)
        news = self.texts(console)[len(before) :]
        self.assertEqual(news[0], "node-3 is silent. It led partitions 0, 1 and 4.")
        self.assertRegex(news[1], r"^node-1 now leads partitions 0 and 4, and node-2 leads 1\.")
        self.assertEqual(news[2:], ["node-3 is suspect, according to node-1 and node-2."])
        following.cancel()
        self.failureResultOf(following)

    def test_reader_ends(self) -> None:
        """``kvcli events --follow | head -1`` ends, although nothing more happens."""
        self.cluster.run(6.0)
        Console(self)
        reader, writer = os.pipe()
        output = os.dup(1)
        os.dup2(writer, 1)
        os.close(writer)
        try:
            work = events(self.client, Printer(False), *self.options(follow=True))
            following = Deferred.fromCoroutine(work)
            self.cluster.run(2.0)
            was_waiting = not following.called
            os.close(reader)
            self.cluster.run(1.0)
        finally:
            os.dup2(output, 1)
            os.close(output)
        self.assertTrue(was_waiting)
        self.failureResultOf(following, BrokenPipeError)

    def test_no_cluster(self) -> None:
        """The error says why no node answers."""
        for number in (1, 2, 3):
            self.cluster.crash(number)
        with self.assertRaisesRegex(Unavailable, r"no node can be reached: 10\.0\.0\.1:8001 \("):
            self.run_command(events, *self.options())
