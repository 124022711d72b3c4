"""A node in memory that runs on a thread, for clients that need a real event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine

from kvtwist.client.loops.reactor import LoopReactor
from kvtwist.core.address import Address
from kvtwist.service import Node, NodeConfig
from tests.processes.nodes import free_ports


class NodeThread:
    """:ivar peers: the address of the node."""

    def __init__(self, **options: object) -> None:
        (port,) = free_ports(1)
        self.peers = f":{port}"
        self._loop = asyncio.SelectorEventLoop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        config = NodeConfig("node-1", Address("127.0.0.1", port), memory=True, **options)
        self._node = Node(LoopReactor(self._loop), config)
        self._run(self._start())

    def stop(self) -> None:
        self._run(self._stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, work: Coroutine[None, None, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result(10)

    async def _start(self) -> None:
        self._node.privilegedStartService()
        self._node.startService()

    async def _stop(self) -> None:
        await self._node.stopService().asFuture(self._loop)
