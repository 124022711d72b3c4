"""Runs command lines beside a queue."""

import contextlib
import io
import json
import sys

from twisted.internet.defer import Deferred

from kvtwist.cli.program import Invocation
from kvtwist.cli.shell import Shell
from kvtwist.cli.show import Printer
from tests.cli.test_show import Console
from tests.durable import DurableCase


class QueueCommandCase(DurableCase):
    partitions = 4

    def setUp(self):
        super().setUp()
        self.jobs = self.client.queue("q", attempts_max=1)

    def wait(self, work):
        return self.cluster.network.result_of(Deferred.fromCoroutine(work), 60)

    def kvcli(self, *words, as_json=False, stdin=b""):
        """The exit code, standard output and standard error of ``kvcli queue``."""
        console = Console(self)
        self.patch(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        shell = Shell(Invocation("", 5.0, Printer(as_json)), [], self.client, self.wait)
        self.patch(shell, "_start_process", self.fail)
        return shell._carry_out(["queue", *words]), console.out, console.err

    def objects(self, *words, code=0):
        seen, out, _ = self.kvcli(*words, "--json")
        self.assertEqual(seen, code)
        return [json.loads(line, parse_constant=self.fail) for line in out.splitlines()]

    def dead_letter(self, job_id, value="v", error="no"):
        async def fail():
            await self.jobs.put(value, id=job_id)
            with contextlib.suppress(ValueError):
                async with self.jobs.take():
                    raise ValueError(error)

        self.wait(fail())

    def fill(self):
        """Each job is called as its state."""
        self.dead_letter("dead")
        self.result(self.jobs.put("v", id="running"))
        self.result(self.jobs.take().take())
        self.result(self.jobs.put("v", id="delayed", delay_seconds=100))
        self.result(self.jobs.put("v", id="waiting"))
        self.cluster.run(3)

    def versions(self):
        async def scan():
            return {each.key: each.version async for each in self.client.scan()}

        return self.wait(scan())
