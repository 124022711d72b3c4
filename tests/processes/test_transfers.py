"""Contended transfers on real nodes."""

import asyncio

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.aio import Client
from tests.client.test_transactions import transfer
from tests.processes.nodes import Processes


class TransferTests(SynchronousTestCase):
    def test_fifty_at_once(self):
        """All finish within the default timeout, from fifty clients and from one."""
        processes = Processes()
        self.addCleanup(processes.close)
        processes.found()
        text = b"put alice 100\nput bob 0"
        done = processes.kvcli("--timeout=30", "transaction", stdin=text)
        self.assertEqual(done.returncode, 0, done.stderr)

        async def run():
            clients = [Client(processes.peers) for _ in range(50)]
            try:
                for each in (clients, clients[:1] * 50):
                    await asyncio.gather(
                        *[kv.update_many(["alice", "bob"], transfer) for kv in each]
                    )
                return await clients[0].update_many(["alice", "bob"], lambda _: {})
            finally:
                for kv in clients:
                    await kv.close()

        self.assertEqual(asyncio.run(run()), {"alice": b"0", "bob": b"100"})
