"""``repeat`` in the blocking and asyncio clients."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from threading import Event

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import aio, blocking
from tests.client.node_thread import NodeThread


class RepeatTests(SynchronousTestCase):
    def setUp(self):
        self.node = NodeThread()
        self.addCleanup(self.node.stop)

    def test_a_blocking_function_may_use_the_client(self):
        def after(time):
            return time + timedelta(seconds=kv.get_json("pause", 0.05))

        with ThreadPoolExecutor() as pool, blocking.Client(self.node.peers) as kv:
            repeating = pool.submit(kv.queue("q").repeat, "s", after, "v", stop=(stop := Event()))
            with kv.queue("q").take(wait_seconds=30) as job:
                stop.set()
            self.assertEqual((job.value, repeating.result(30)), (b"v", None))

    def test_asyncio_checks_at_once_and_ends_by_a_cancellation(self):
        async def main():
            async with aio.Client(self.node.peers) as kv:
                self.assertRaises(ValueError, kv.queue("q").repeat, "s", "0 3 * * *")
                task = asyncio.create_task(kv.queue("q").repeat("s", 0.1))
                async with kv.queue("q").take(wait_seconds=30) as job:
                    task.cancel()
                await asyncio.wait([task], timeout=30)
                return task.cancelled(), job.due_at.microsecond % 100_000

        self.assertEqual(asyncio.run(main()), (True, 0))
