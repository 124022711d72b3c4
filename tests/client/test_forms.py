"""The same client in three forms: for Twisted, asyncio and blocking programs."""

from __future__ import annotations

import asyncio
import os
import pydoc
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from datetime import timedelta
from typing import TYPE_CHECKING, Any
from unittest import mock

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import aio, blocking
from kvtwist.client import Client, Condition, Delete, Put
from kvtwist.client.kv.watching.watch_polls import Polls
from kvtwist.client.loops.reactor import LoopReactor
from kvtwist.errors import (
    ConfigurationError,
    NotANumber,
    Unavailable,
    VersionMismatch,
)
from kvtwist.node.limits import Limits
from kvtwist.testing.processes import prepare
from tests.client.node_thread import NodeThread
from tests.processes.nodes import free_ports

Test = Callable[[Any], Coroutine[Any, Any, None]]


class NodeCase(SynchronousTestCase):
    """Starts a node for each test."""

    def setUp(self) -> None:
        self.node = NodeThread()
        self.addCleanup(self.node.stop)


class Suite(NodeCase if TYPE_CHECKING else object):  # type: ignore[misc]
    """What all three forms do."""

    def run_with_client(self, test: Test) -> None:
        """Run *test* with a client, whose methods it can await."""
        raise NotImplementedError

    def test_single_keys(self) -> None:
        """Each method of a single key returns what `kvtwist.client.Client` documents."""

        async def test(kv: Any) -> None:
            version = await kv.put("fig", "green")
            record = await kv.get("fig")
            self.assertEqual((record.value, record.version), (b"green", version))
            self.assertEqual(await kv.get("kiwi"), None)
            self.assertEqual(await kv.add("fig", "blue"), None)
            await kv.compare_and_set("fig", "ripe", version=version)
            self.assertEqual((await kv.increment("count", 5)).number, 5)
            self.assertEqual(await kv.touch("fig", 60), True)
            record = await kv.update("fig", lambda record: record.value + b"!")
            self.assertEqual((await kv.get("fig")).value, b"ripe!")
            await kv.update("fig", lambda record: record.value, ttl_seconds=60)
            self.assertLess((await kv.get("fig")).ttl_seconds, 61)
            self.assertEqual(await kv.delete("fig"), True)
            self.assertEqual(await kv.delete("fig"), False)

        self.run_with_client(test)

    def test_many_keys(self) -> None:
        """Requests for many keys, batches and scans."""

        async def test(kv: Any) -> None:
            keys = [f"fruit:{number:04}" for number in range(1200)]
            await kv.put_many(dict.fromkeys(keys, "ripe"))
            found = await kv.get_many([keys[3], "kiwi"])
            self.assertEqual([found[keys[3]].value, found["kiwi"]], [b"ripe", None])
            self.assertEqual([item.key.decode() async for item in kv.scan("fruit:")], keys)
            await kv.batch(Put("{a}1", "x"), Delete("{a}2"), when=[Condition("{a}1", 0)])
            self.assertEqual(await kv.delete_many(["{a}1", "{a}2"]), {"{a}1": True, "{a}2": False})

        self.run_with_client(test)

    def test_transactions(self) -> None:
        async def test(kv: Any) -> None:
            self.assertEqual(await kv.transaction(Put("{a}1", "x"), Delete("{a}2")), (None, False))
            moved = await kv.update_many(
                ["{a}1", "{a}2"], lambda found: {"{a}1": None, "{a}2": found["{a}1"].value}
            )
            self.assertEqual(moved, {"{a}1": None, "{a}2": b"x"})

        self.run_with_client(test)

    def test_scan_that_ends_early(self) -> None:
        """A program can leave the loop at any item. The client stays usable."""

        async def test(kv: Any) -> None:
            await kv.put_many({f"fruit:{number}": "" for number in range(9)})
            async for item in kv.scan("fruit:"):
                self.assertEqual(item.key, b"fruit:0")
                break
            self.assertEqual((await kv.get("fruit:1")).value, b"")

        self.run_with_client(test)

    def test_json(self):
        async def test(kv):
            await kv.put_json("cart", {"é": [1, None]}, ttl_seconds=timedelta(minutes=1))
            self.assertEqual((await kv.get("cart")).value, '{"é":[1,null]}'.encode())
            changed = await kv.update_json("cart", lambda cart: cart | {"n": 2})
            self.assertEqual([changed, await kv.get_json("cart")], [{"é": [1, None], "n": 2}] * 2)
            self.assertTrue(50 < (await kv.get("cart")).ttl_seconds <= 60.1)
            self.assertEqual(await kv.get_json("absent", 7), 7)
            self.assertEqual(await kv.update_json("count", lambda number: number + 1, 4), 5)
            self.assertEqual((await kv.increment("count")).number, 6)
            with self.assertRaisesRegex(TypeError, "must return"):
                await kv.update_json("cart", lambda cart: cart.clear())
            await kv.put("text", "green")
            with self.assertRaisesRegex(ValueError, "text.* is not JSON"):
                await kv.get_json("text")

        self.run_with_client(test)

    def test_mirror(self):
        """It has the keys at once, and ends with its client."""
        mirrors = []

        async def test(kv):
            await kv.put_many({"config/a": "1", "other": "2"})
            changes = []
            mirrors.append(await kv.mirror("config/", on_change=changes.append))
            self.assertEqual((mirrors[0], mirrors[0].is_in_sync), ({b"config/a": b"1"}, True))
            await kv.delete("config/a")
            end = time.monotonic() + 10
            while len(changes) < 2 and time.monotonic() < end:
                await kv.get("other")
            self.assertEqual(
                ([each.kind for each in changes], mirrors[0]), (["put", "deleted"], {})
            )

        self.run_with_client(test)
        self.assertFalse(mirrors[0].is_in_sync)

    def test_errors(self) -> None:
        """Errors of the cluster and errors of the program arrive as they are."""

        async def test(kv: Any) -> None:
            await kv.put("fig", "green")
            for error, call in [
                (VersionMismatch, lambda: kv.compare_and_set("fig", "", version=1)),
                (NotANumber, lambda: kv.increment("fig", 1)),
                (TypeError, lambda: kv.put("fig", 5)),
                (TypeError, lambda: kv.put(None, "")),
            ]:
                with self.assertRaises(error):
                    await call()
            with self.assertRaises(TypeError):
                [item async for item in kv.scan(5)]

        self.run_with_client(test)


class TimeoutTests(NodeCase):
    def test_connections_are_shared(self):
        with blocking.Client(self.node.peers) as kv:
            with kv.with_timeout(timedelta(seconds=9)).with_timeout(8) as other:
                version = other.put("fig", "green")
            self.assertRaisesRegex(Unavailable, "within 0 s", kv.with_timeout(0).get, "fig")
            for seconds in (1e30, 1e308, 10**300, float("inf"), timedelta.max):
                self.assertEqual(kv.with_timeout(seconds).get_many(["fig"])["fig"].version, version)
                kv.with_timeout(seconds).put("kiwi", "")
                self.assertEqual(len([*kv.with_timeout(seconds).scan()]), 2)
                self.assertEqual(kv.wait("fig", 0, timeout_seconds=seconds).version, version)
        self.assertRaisesRegex(Unavailable, "closed", other.get, "fig")

    def test_asyncio(self):
        async def test():
            async with aio.Client(self.node.peers) as kv:
                with self.assertRaisesRegex(Unavailable, "within 0 s"):
                    await kv.with_timeout(0).get("fig")
                self.assertIsNone(await kv.get("fig"))

        asyncio.run(test())


class MethodTests(SynchronousTestCase):
    def test_all_forms_have_all_methods(self) -> None:
        """Each method for programs exists in all forms. The others are for kvcli."""
        for form in (aio.Client, blocking.Client):
            self.assertEqual({*_public(Client)} - {*_public(form)}, FOR_KVCLI | FOR_PROXIES, form)

    def test_help(self) -> None:
        """The help for a form has nothing that its programs do not know."""
        self.assertNotIn("Deferred", pydoc.render_doc(aio.Client))
        for word in ("Deferred", "await ", "async "):
            self.assertNotIn(word, pydoc.render_doc(blocking.Client))


FOR_KVCLI = {"ask", "ask_leader", "change_map", "is_inherited", "scan_sizes", "status", "topology"}
FOR_PROXIES = {"get_available", "observe", "range_copy", "change_probe"}


def _public(form: type) -> Iterator[str]:
    return (name for name in dir(form) if not name.startswith("_"))


class DeferredTests(Suite, NodeCase):
    """`kvtwist.client.Client`."""

    def run_with_client(self, test: Test) -> None:
        async def run() -> None:
            loop = asyncio.get_running_loop()
            client = Client(LoopReactor(loop), self.node.peers)
            await Deferred.fromCoroutine(test(client)).asFuture(loop)
            await client.close().asFuture(loop)

        asyncio.run(run())


class AioTests(Suite, NodeCase):
    """`kvtwist.aio.Client`."""

    def run_with_client(self, test: Test) -> None:
        async def run() -> None:
            async with aio.Client(self.node.peers) as kv:
                await test(kv)

        asyncio.run(run())

    def test_other_loop(self) -> None:
        """A client that was used in a loop that has ended connects again. pytest gives each test a
        loop of its own. In two loops at the same time, it says what is wrong."""
        kv = aio.Client(self.node.peers)

        async def put(value: str) -> None:
            await kv.put("fig", value)

        async def put_elsewhere() -> None:
            await put("three")
            with self.assertRaisesRegex(RuntimeError, "one client for each loop"):
                await asyncio.to_thread(asyncio.run, put("four"))
            await kv.close()

        asyncio.run(put("one"))
        asyncio.run(put("two"))
        asyncio.run(put_elsewhere())

    def test_cancelled(self) -> None:
        """A call can be cancelled, also by ``asyncio.timeout``."""
        (port,) = free_ports(1)

        async def test() -> None:
            async with aio.Client(f":{port}") as kv:
                with self.assertRaises(TimeoutError):
                    async with asyncio.timeout(0.05):
                        await kv.get("fig")

        asyncio.run(test())

    def test_timeout(self) -> None:
        """Without a node, a request ends after the client's timeout."""
        (port,) = free_ports(1)

        async def test() -> None:
            async with aio.Client(f":{port}", timeout_seconds=0.1) as kv:
                with self.assertRaisesRegex(Unavailable, "connection refused"):
                    await kv.get("fig")

        asyncio.run(test())


class _Awaitable:
    """A blocking client whose methods can be awaited, for the tests of `Suite`."""

    def __init__(self, client: blocking.Client) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any] | AsyncIterator[Any]]:
        method = getattr(self._client, name)
        if name == "scan":
            return lambda *arguments: _items(method, *arguments)

        async def call(*arguments: Any, **options: Any) -> Any:
            return method(*arguments, **options)

        return call


async def _items(method: Callable[..., Iterator[Any]], *arguments: Any) -> AsyncIterator[Any]:
    for item in method(*arguments):
        yield item


class BlockingTests(Suite, NodeCase):
    """`kvtwist.blocking.Client`."""

    def run_with_client(self, test: Test) -> None:
        with blocking.Client(self.node.peers) as kv:
            asyncio.run(test(_Awaitable(kv)))

    def test_threads(self) -> None:
        """Threads share one client."""
        kv = blocking.Client(self.node.peers)
        threads = [
            threading.Thread(target=lambda: [kv.increment("count", 1) for _ in range(50)])
            for _ in range(8)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(kv.increment("count", 0).number, 400)
        kv.close()

    def test_fork_between_writes(self) -> None:
        """After a fork, the client works in both processes. No write is lost or done twice: the
        child does not go on with the session of its parent."""
        kv = blocking.Client(self.node.peers)
        is_done = threading.Event()

        def count() -> None:
            while not is_done.is_set():
                kv.increment("thread", 1)
                done.append(1)

        done: list[int] = []
        thread = threading.Thread(target=count)
        thread.start()
        children = []
        for _ in range(5):
            kv.increment("count", 1)
            child = os.fork()
            if not child:
                status = 1
                try:
                    for _ in range(20):
                        kv.increment("count", 1)
                    kv.close()
                    status = 0
                except Exception:
                    traceback.print_exc()
                finally:
                    os._exit(status)  # without the end of the test run
            children.append(child)
            kv.increment("count", 1)
        for child in children:
            self.assertEqual(os.waitpid(child, 0)[1], 0)
        is_done.set()
        thread.join()
        self.assertEqual(kv.increment("count", 0).number, 5 * 22)
        self.assertEqual(kv.increment("thread", 0).number, len(done))
        kv.close()

    def test_callback_calls(self) -> None:
        """The function of an update runs on the caller's thread, and can use the client."""
        with blocking.Client(self.node.peers) as kv:
            self.assertEqual(kv.update("fig", lambda _: str(kv.get("kiwi"))).value, b"None")

    def test_repr(self) -> None:
        """It has the peers and the prefix, and not the certificate."""
        for form in (aio, blocking):
            kv = form.Client("127.0.0.1:1,db:2", cert="secret.pem")
            begin = f"<{form.__name__}.Client peers='127.0.0.1:1,db:2'"
            self.assertEqual(repr(kv), f"{begin}>")
            self.assertEqual(repr(kv.with_prefix("a/")), f"{begin} prefix=b'a/'>")

    def test_peers_of_the_environment(self) -> None:
        """``KVTWIST_PEERS`` names the nodes, as for kvcli."""
        with mock.patch.dict("os.environ", KVTWIST_PEERS=self.node.peers), blocking.Client() as kv:
            kv.put("fig", "green")
        with mock.patch.dict("os.environ"):
            os.environ.pop("KVTWIST_PEERS", None)
            self.assertRaisesRegex(ConfigurationError, "name some nodes", aio.Client)

    def test_bad_peers(self) -> None:
        """Wrong arguments are errors at once, not at the first call."""
        for form in (blocking.Client, aio.Client):
            with self.assertRaisesRegex(ConfigurationError, "it has no port"):
                form("localhost")
            with self.assertRaises((TypeError, ValueError, ConfigurationError)):
                form(":8001", consistency="no")  # type: ignore[arg-type]


PROGRAMS = {
    "aio": """
import asyncio, signal, sys
from kvtwist.aio import Client
before = signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)
async def main():
    async with Client(sys.argv[1]) as kv:
        await kv.put("fig", "green")
        async for item in kv.scan("f"):
            print(item.value)
asyncio.run(main())
assert (signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)) == before
assert "twisted.internet.reactor" not in sys.modules
""",
    "blocking": """
import sys
from kvtwist.blocking import Client
kv = Client(sys.argv[1])
kv.put("fig", "green")
for item in kv.scan("f"):
    print(item.value)
assert "twisted.internet.reactor" not in sys.modules
""",
}


class DroppedWatchTests(SynchronousTestCase):
    """A program leaves more loops than the node has places."""

    def setUp(self) -> None:
        self.node = NodeThread(limits=Limits(parked_requests_max=2))
        self.addCleanup(self.node.stop)

    def test_asyncio(self) -> None:
        async def leave() -> None:
            async with aio.Client(self.node.peers) as kv:
                for _ in range(5):
                    with self.assertRaises(TimeoutError):
                        await asyncio.wait_for(anext(kv.watch("k")), 0.03)

        asyncio.run(leave())

    def test_twisted(self) -> None:
        async def leave() -> None:
            loop = asyncio.get_running_loop()
            kv = Client(LoopReactor(loop), self.node.peers)
            for number in range(5):
                watch = await Deferred.fromCoroutine(kv.watch("k").__aenter__()).asFuture(loop)
                await kv.put("k", f"{number}").asFuture(loop)
                await Deferred.fromCoroutine(anext(watch)).asFuture(loop)
                await kv.get("k").asFuture(loop)
            await kv.close().asFuture(loop)

        asyncio.run(leave())

    def test_blocking(self) -> None:
        with blocking.Client(self.node.peers) as kv, mock.patch.object(Polls, "close") as close:
            closed = threading.Event()
            close.side_effect = closed.set
            kv.watch("k")
            self.assertTrue(closed.wait(20))


class BusyProgramTests(SynchronousTestCase):
    """Between two changes, a program writes many times what the history holds."""

    def setUp(self) -> None:
        self.node = NodeThread(limits=Limits(watch_bytes_max=256_000))
        self.addCleanup(self.node.stop)

    def test_asyncio(self) -> None:
        async def work() -> None:
            async with aio.Client(self.node.peers) as kv, kv.watch("config/") as watch:
                for _ in range(200):
                    await kv.put("session/1", bytes(4000))
                await kv.put("config/theme", "dark")
                self.assertEqual((await anext(watch)).value, b"dark")

        asyncio.run(work())

    def test_blocking(self) -> None:
        with blocking.Client(self.node.peers) as kv, kv.watch("config/") as watch:
            for _ in range(200):
                kv.put("session/1", bytes(4000))
            kv.put("config/theme", "dark")
            self.assertEqual(next(watch).value, b"dark")


class ProgramTests(NodeCase):
    """Whole programs, which know nothing about Twisted."""

    def test_no_reactor(self) -> None:
        """The client installs no reactor and takes no signals. A program ends without `close`."""
        for name, program in PROGRAMS.items():
            command = (sys.executable, "-c", program, self.node.peers)
            ended = subprocess.run(command, capture_output=True, text=True, timeout=20, check=False)
            self.assertEqual((ended.stdout, ended.stderr), ("b'green'\n", ""), name)

    def test_ctrl_c(self) -> None:
        """Ctrl-C ends a blocking call at once."""
        (port,) = free_ports(1)
        program = f"""
from kvtwist.blocking import Client
kv = Client(":{port}", timeout_seconds=60)
print("begins", flush=True)
try:
    kv.get("fig")
except KeyboardInterrupt:
    print("ended")
"""
        with subprocess.Popen(
            (sys.executable, "-c", program), stdout=subprocess.PIPE, text=True, preexec_fn=prepare
        ) as process:
            assert process.stdout is not None
            self.assertEqual(process.stdout.readline(), "begins\n")
            time.sleep(0.1)  # it may not be in the call yet: then it ends with a traceback
            process.send_signal(signal.SIGINT)
            self.assertEqual(process.communicate(timeout=10)[0], "ended\n")
