"""Locks, waits and watches in asyncio and blocking programs."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from twisted.internet.defer import Deferred

from kvtwist import aio, blocking
from kvtwist.client import HeldLock, Lock
from kvtwist.errors import LockLost, LockTaken
from tests.client.test_forms import NodeCase

KEY = "{report}:lock"


class AioTests(NodeCase):
    def run_test(self, test: Coroutine[Any, Any, None]) -> None:
        asyncio.run(asyncio.wait_for(test, 20))

    def setUp(self) -> None:
        super().setUp()
        self.kv = aio.Client(self.node.peers)

    def test_lock(self) -> None:
        """Only one block at a time has the lock, and its writes are carried out."""

        async def test() -> None:
            async with self.kv.lock(KEY, value="me") as held:
                await self.kv.put("{report}:state", "begun", held=held)
                with self.assertRaisesRegex(LockTaken, "'me'"):
                    async with self.kv.lock(KEY, wait_seconds=0):
                        pass
            self.assertIsNone(await self.kv.get(KEY))
            with self.assertRaises(ValueError):
                async with self.kv.lock(KEY):
                    int("x")
            self.assertIsNone(await self.kv.get(KEY))

        self.run_test(test())

    def test_lost(self) -> None:
        """If the lock is lost, the block is cancelled, and the program can go on after it."""

        async def test() -> None:
            with self.assertRaisesRegex(LockLost, "deleted"):
                async with self.kv.lock(KEY, ttl_seconds=1):
                    await self.kv.delete(KEY)
                    await asyncio.sleep(60)
            task = asyncio.current_task()
            assert task is not None
            self.assertEqual(task.cancelling(), 0)

        self.run_test(test())

    def test_goes_on(self) -> None:
        """With ``cancel=False``, the block goes on to its end."""

        async def test() -> None:
            with self.assertRaisesRegex(LockLost, "deleted"):
                async with self.kv.lock(KEY, ttl_seconds=1, cancel=False) as held:
                    await self.kv.delete(KEY)
                    await asyncio.sleep(0.5)
                    self.assertRaises(LockLost, held.check)
                    seen.append("end")
            self.assertEqual(seen, ["end"])

        seen: list[str] = []
        self.run_test(test())

    def test_own_timeout(self) -> None:
        """A timeout of the program is its own error. The lock is free afterwards."""

        async def test() -> None:
            with self.assertRaises(TimeoutError):
                async with self.kv.lock(KEY), asyncio.timeout(0.01):
                    await asyncio.sleep(60)
            self.assertIsNone(await self.kv.get(KEY))

        self.run_test(test())

    def test_cancelled_at_the_last_moment(self) -> None:
        """If a program is cancelled just when it gets the lock, it gives the lock back."""
        take = Lock.take

        def cancelled(lock: Lock) -> Deferred[HeldLock]:
            def cancel(held: HeldLock) -> HeldLock:
                tasks[0].cancel()
                return held

            return take(lock).addCallback(cancel)

        async def work() -> None:
            async with self.kv.lock(KEY):
                pass

        async def test() -> None:
            self.patch(Lock, "take", cancelled)
            tasks.append(asyncio.create_task(work()))
            with self.assertRaises(asyncio.CancelledError):
                await tasks[0]
            self.assertIsNone(await self.kv.get(KEY))

        tasks: list[asyncio.Task[None]] = []
        self.run_test(test())

    def test_wait_and_watch(self) -> None:
        """A scan and a watch have a cursor, with which another watch goes on."""

        async def test() -> None:
            version = await self.kv.put("config/theme", "dark")
            waiting = asyncio.create_task(self.kv.wait("config/theme", version))
            scan = self.kv.scan("config/")
            self.assertEqual([item.value async for item in scan], [b"dark"])
            for color in ("light", "blue", "red"):
                await self.kv.put("config/theme", color)
            record = await waiting
            assert record is not None
            self.assertGreater(record.version, version)
            watch = self.kv.watch("config/", after=scan.cursor)
            self.assertEqual((await anext(watch)).value, b"light")
            other = self.kv.watch("config/", after=watch.cursor)
            self.assertEqual((await anext(other)).value, b"blue")
            with self.assertRaises(TimeoutError):
                async with asyncio.timeout(0.1):
                    async for change in watch:
                        seen.append(change.value)
            await self.kv.delete("config/theme")
            self.assertEqual((await anext(watch)).kind, "deleted")
            await watch.aclose()
            self.assertEqual([change async for change in watch], [])
            self.assertEqual(seen, [b"blue", b"red"])

        seen: list[bytes] = []
        self.run_test(test())


class BlockingTests(NodeCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv = blocking.Client(self.node.peers)
        self.addCleanup(self.kv.close)

    def test_lock(self) -> None:
        """Only one block at a time has the lock, and its writes are carried out."""
        with self.kv.lock(KEY, value="me") as held:
            self.kv.put("{report}:state", "begun", held=held)
            with (
                self.assertRaisesRegex(LockTaken, "'me'"),
                self.kv.lock(KEY, wait_seconds=0),
            ):
                pass
        self.assertIsNone(self.kv.get(KEY))
        with self.assertRaises(ValueError), self.kv.lock(KEY):
            int("x")
        self.assertIsNone(self.kv.get(KEY))

    def test_lost(self) -> None:
        """The end of the block says that the lock was lost."""
        with self.assertRaisesRegex(LockLost, "deleted"), self.kv.lock(KEY) as held:
            self.kv.delete(KEY)
            with self.assertRaises(LockLost):
                self.kv.put("{report}:state", "begun", held=held)
            self.assertRaises(LockLost, held.check)

    def test_interrupted_at_the_last_moment(self) -> None:
        """If Ctrl-C comes just when a program gets the lock, it gives the lock back."""
        worker = blocking.calls.worker
        call = worker.call

        def interrupted(function: Any) -> Any:
            result = call(function)
            if isinstance(result, HeldLock):
                raise KeyboardInterrupt
            return result

        self.patch(worker, "call", interrupted)
        with self.assertRaises(KeyboardInterrupt), self.kv.lock(KEY):
            pass
        self.assertIsNone(self.kv.get(KEY))

    def test_wait_and_watch(self) -> None:
        """A scan and a watch have a cursor, with which another watch goes on."""
        version = self.kv.put("config/theme", "dark")
        scan = self.kv.scan("config/")
        self.assertEqual([item.value for item in scan], [b"dark"])
        with self.assertRaises(TimeoutError):
            self.kv.wait("config/theme", version, timeout_seconds=0.1)
        for color in ("light", "blue"):
            self.kv.put("config/theme", color)
        record = self.kv.wait("config/theme", version)
        assert record is not None
        self.assertEqual(record.value, b"blue")
        watch = self.kv.watch("config/", after=scan.cursor)
        self.assertEqual(next(watch).value, b"light")
        for change in self.kv.watch("config/", after=watch.cursor):
            self.assertEqual(change.value, b"blue")
            break
        watch.close()
        self.assertEqual([*watch], [])
