"""The asyncio client on an event loop without ``add_reader``."""

from __future__ import annotations

import asyncio
import threading

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.aio import Client
from kvtwist.errors import NotDone
from tests.client.node_thread import NodeThread
from tests.platforms import ProactorLikeLoop


class ProactorTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.node = NodeThread()
        self.addCleanup(self.node.stop)

    def run_to_end(self, work) -> None:
        """Run *work*, and check that no thread outlives its loop."""
        with asyncio.Runner(loop_factory=ProactorLikeLoop) as runner:
            runner.run(work)
        for thread in threading.enumerate():
            if thread.name == "kvtwist-select":
                thread.join(10)
                self.assertFalse(thread.is_alive())

    def test_requests(self) -> None:
        """Many requests at once, and more bytes than a socket takes."""

        async def work() -> None:
            async with Client(self.node.peers) as kv:
                await asyncio.gather(*(kv.increment("n") for _ in range(200)))
                self.assertEqual((await kv.increment("n")).number, 201)
                values = {f"{number}": bytes([number]) * 500_000 for number in range(20)}
                await asyncio.gather(*(kv.put(*each) for each in values.items()))
                for key, value in values.items():
                    record = await kv.get(key)
                    self.assertTrue(record is not None and record.value == value)

        self.run_to_end(work())

    def test_never_closed(self) -> None:
        """A client that was left open works on the next loop."""
        kv = Client(self.node.peers)

        async def work(expected: int) -> None:
            self.assertEqual((await kv.increment("n")).number, expected)

        self.run_to_end(work(1))
        self.run_to_end(work(2))
        self.run_to_end(kv.close())

    def test_refused(self) -> None:
        gone = NodeThread()
        gone.stop()

        async def work() -> None:
            async with Client(gone.peers, timeout_seconds=0.5) as kv:
                await kv.get("a")

        self.assertIn("refused", str(self.assertRaises(NotDone, self.run_to_end, work())))
