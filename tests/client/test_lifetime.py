"""Forks at any moment, and clients that a program drops. Each test is a program of its own."""

from __future__ import annotations

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import Unavailable
from kvtwist.node.limits import Limits
from tests.client.test_forms import NodeCase
from tests.cluster import MemoryCluster

START = """
import asyncio, gc, os, socket, stat, sys, threading, time, warnings
from kvtwist import aio, blocking
from kvtwist.errors import KvtwistError, Unavailable
warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
peers = sys.argv[1]

def in_child(work):
    if not (child := os.fork()):
        work()
        sys.exit()  # with all clean-ups of an ordinary exit
    assert os.waitpid(child, 0)[1] == 0

def tcp_sockets():
    count = 0
    for number in range(3, 200):
        try:
            if stat.S_ISSOCK(os.fstat(number).st_mode):
                with socket.socket(fileno=os.dup(number)) as one:
                    count += one.family == socket.AF_INET
        except OSError:
            pass
    return count

def until(holds):
    end = time.monotonic() + 10
    while not holds():
        assert time.monotonic() < end
        time.sleep(0.01)

def fails(error, work):
    try:
        work()
    except error as raised:
        return str(raised)
    raise AssertionError("no error")
"""


class ProgramCase(NodeCase):
    def assert_prints(self, program, expected):
        command = sys.executable, "-c", START + program, self.node.peers
        ended = subprocess.run(command, capture_output=True, text=True, timeout=40, check=False)
        self.assertEqual((ended.stdout, ended.stderr, ended.returncode), (expected, "", 0))


class ForkTests(ProgramCase):
    def test_outage(self):
        """The parent cannot reach the node at the fork. Later both processes can."""
        program = """
real, down = socket.socket.connect_ex, [True]
socket.socket.connect_ex = lambda *arguments: 111 if down else real(*arguments)
kv = blocking.Client(peers, timeout_seconds=2)
fails(Unavailable, lambda: kv.get("count"))
in_child(lambda: (down.clear(), kv.increment("count"), kv.close()))
down.clear()
print(kv.increment("count").number)
"""
        self.assert_prints(program, "2\n")

    def test_handshake(self):
        """A child keeps no socket whose handshake was under way, and closes at once."""
        program = """
with socket.create_server(("127.0.0.1", 0)) as silent:
    kv = blocking.Client(f":{silent.getsockname()[1]}")
    threading.Thread(target=fails, args=(Unavailable, lambda: kv.get("key")), daemon=True).start()
    with silent.accept()[0]:
        in_child(lambda: (kv.close(), print(tcp_sockets(), flush=True)))
"""
        self.assert_prints(program, "2\n")  # those of the server

        """In a child they fail at once, and ending them leaves those of the parent alone."""
        program = """
kv = blocking.Client(peers)
kv.put("key", "old")
scan = kv.scan()
[*scan]
scan, watch = kv.scan(), kv.watch("key", after=scan.cursor)

def child():
    for each in (scan, watch):
        assert "parent process" in fails(Unavailable, lambda: next(each))
        each.close()
    kv.put("key", "new")

with kv.lock("lock"):
    in_child(child)
    print(kv.get("lock") is not None, next(scan).key, next(watch).value)
"""
        self.assert_prints(program, "True b'key' b'new'\n")

    def test_mirror(self):
        """A child must not read contents that never change again."""
        program = """
kv = blocking.Client(peers)
mirror = kv.mirror()

def child():
    print(mirror.is_in_sync, "parent process" in fails(Unavailable, mirror.copy), flush=True)
    mirror.close()
    kv.put("key", "new")
    assert kv.mirror()["key"] == b"new"

in_child(child)
until(lambda: "key" in mirror)
"""
        self.assert_prints(program, "False True\n")

    def test_asyncio(self):
        """A child uses the client in an event loop of its own, while the parent has requests in
        flight. None is lost or done twice."""
        program = """
kv = aio.Client(peers)

async def count():
    await asyncio.gather(*[kv.increment("count") for _ in range(300)])

async def main():
    for _ in range(3):  # before the first connection, and later
        counting = asyncio.create_task(count())
        for _ in range(2):
            await asyncio.sleep(0)
        if not (child := os.fork()):
            asyncio.run(count())
            os._exit(0)
        await counting
        assert await asyncio.to_thread(os.waitpid, child, 0) == (child, 0)
    print((await kv.increment("count", 0)).number)

asyncio.run(main())
"""
        self.assert_prints(program, "1800\n")

    def test_twisted_during_an_outage(self):
        """A child must not go on with the parent's sessions: its writes would count as retries."""
        program = """
from twisted.internet import task
from kvtwist.client import Client

async def main(reactor):
    client = Client(reactor, peers)
    await client.increment("count")
    for link in client._kv.links.connected_links():
        link.disconnect("an outage")
    if not (child := os.fork()):
        client.increment("count").addErrback(lambda failure: print(failure.value, flush=True))
        os._exit(0)
    os.waitpid(child, 0)
    print((await client.increment("count")).number)

task.react(main)
"""
        self.assert_prints(
            program, "this client belongs to the parent process: make one after the fork\n2\n"
        )


class ForkWithoutHooksTests(ProgramCase):
    def test_first_use(self):
        """Whatever a child does first notices the fork."""
        program = """
import ctypes
from concurrent.futures import ThreadPoolExecutor
sys.setswitchinterval(1000)  # a child would wait for a thread that has asked for the GIL
kv = blocking.Client(peers)
kv.increment("count")
mirror, watch = kv.mirror(), kv.watch("")

def threads():
    sys.setswitchinterval(1e-6)
    [*ThreadPoolExecutor(8).map(kv.increment, ["count"] * 8)]

for first in (
    threads,
    lambda: fails(Unavailable, mirror.copy),
    lambda: fails(Unavailable, lambda: next(watch)),
    lambda: print(mirror.is_in_sync, flush=True),
    lambda: asyncio.run(aio.Client(peers).increment("count")),
    lambda: kv.queue("jobs").work(print, until_empty=True),
    kv.close,
):
    # The I/O thread must not be waiting for the GIL either: only the hooks would reset that.
    parked, free = threading.Event(), threading.Event()
    blocking.calls.worker.loop.call_soon_threadsafe(lambda: (parked.set(), free.wait()))
    parked.wait()
    if not (child := ctypes.PyDLL(None).fork()):
        ctypes.PyDLL(None).alarm(30)
        first()
        os._exit(0)
    free.set()
    assert os.waitpid(child, 0)[1] == 0
print(kv.increment("count").number)
"""
        self.assert_prints(program, "False\n11\n")

    def test_random_numbers(self):
        """Children differ in their jitter, and in the ids of their snapshots' holds."""
        program = """
import ctypes
kv, (reading, writing) = aio.Client(peers), os.pipe()

async def draw():
    os.write(writing, b"%r " % kv._twisted()._kv.random())
    os._exit(0)

for _ in range(2):
    if not ctypes.PyDLL(None).fork():
        asyncio.run(draw())
    os.wait()
print(len({*os.read(reading, 100).split()}))
"""
        self.assert_prints(program, "2\n")


class ExitTests(ProgramCase):
    def test_finalization(self):
        """Calls work in atexit handlers, and fail afterwards."""
        program = """
import atexit
kv = blocking.Client(peers)

class Global:
    def __del__(self):
        print(fails(Unavailable, lambda: kv.delete("key"))[:17])
        kv.close()

def generator():
    try:
        yield
    finally:
        print(fails(Unavailable, lambda: kv.update("key", bytes))[:17])

freed, unfinished = Global(), generator()
next(unfinished)
"""
        failures = "Python is exiting\n" * 2
        self.assert_prints(program, failures)
        program += 'kv.put("key", "v"); atexit.register(lambda: print(kv.get("key").value))'
        self.assert_prints(program, "b'v'\n" + failures)

    def test_thread_ends(self):
        """Calls in flight, later calls and workers all end, without waiting for a timer."""
        program = """
from kvtwist.client.loops import thread
from kvtwist.errors import OutcomeUnknown
from twisted.internet.defer import Deferred
thread._WAKE_SECONDS = 1000
kv, worker, errors = blocking.Client(peers), blocking.calls.worker, []

def handle(job):
    errors.append(
        fails(OutcomeUnknown, lambda: worker.call(lambda: worker.loop.stop() or Deferred()))
    )

kv.queue("jobs").put("")
errors.append(fails(Unavailable, lambda: kv.queue("jobs").work(handle)))
errors.append(fails(Unavailable, lambda: kv.get("key")))
until(lambda: len(errors) == 3)
print(all("thread has ended" in each for each in errors))
"""
        self.assert_prints(program, "True\n")

    def test_descriptors_closed(self):
        """uWSGI's master closes them all before it reloads. That is worth no traceback."""
        program = """
kv = blocking.Client(peers)
kv.put("key", "v")
os.close(blocking.calls.worker.loop._selector.fileno())
until(lambda: len(sys._current_frames()) == 1)
print("file descriptors" in fails(Unavailable, lambda: kv.get("key")))
"""
        self.assert_prints(program, "True\n")


class WithoutDjangoTests(ProgramCase):
    def test_work(self):
        """Workers do not import Django, and do not load its settings."""
        program = """
def work():
    jobs = blocking.Client(peers).queue("jobs")
    jobs.put("")
    jobs.work(id, until_empty=True)
    jobs.put("")
    asyncio.run(aio.Client(peers).queue("jobs").work(id, until_empty=True))

work()
print({"django", "asgiref"} & {*sys.modules})
os.environ["DJANGO_SETTINGS_MODULE"] = "django.conf.global_settings"
import django.db
work()
print(django.conf.settings.configured)
"""
        self.assert_prints(program, "set()\nFalse\n")


class DroppedTests(ProgramCase):
    def assert_closes(self, program):
        """The program drops three clients. They close, and each warns once."""
        self.assert_prints(
            "caught = []\nwarnings.simplefilter('always')\n"
            "warnings.showwarning = lambda text, kind, *_: caught.append((kind, str(text)))\n"
            f"{program}\n"
            "print(tcp_sockets(), [(kind.__name__, text[:16]) for kind, text in caught])",
            f"0 {[('ResourceWarning', 'unclosed kvtwist')] * 3}\n",
        )

    def test_blocking(self):
        """Scans and locks keep their client open. Closed and unused clients do not warn."""
        self.assert_closes("""
blocking.Client(peers)
with blocking.Client(peers) as kv:
    kv.put("key", "")
del kv
blocking.Client(peers).put("key", "v")
scan = blocking.Client(peers).scan()
with blocking.Client(peers).lock("lock", ttl_seconds=1) as held:
    time.sleep(1.0)
    held.check()
assert [item.value for item in scan] == [b"v"]
del scan, held
until(lambda: gc.collect() >= 0 and not tcp_sockets())
""")

    def test_descriptors_and_threads(self):
        """All clients share one thread. A mirror or another timeout keeps its client open."""
        program = """
def used():
    return len(os.listdir("/dev/fd")), len(sys._current_frames())

other = blocking.Client(peers).with_timeout(9)
other.put("key", "v")
before = used()
for _ in range(30):
    blocking.Client(peers).with_timeout(9).put("key", "v")
    blocking.Client(peers).mirror().close()
until(lambda: gc.collect() >= 0 and used() == before)
print(other.get("key").value)
"""
        self.assert_prints(program, "b'v'\n")

    def test_scan_freed_on_the_clients_thread(self):
        program = """
kv = blocking.Client(peers)
kv.put("key", "v")
scans = [kv.scan()]
next(scans[0])
print(kv.update("key", lambda _: (scans.clear(), gc.collect(), "new")[2]).value)
"""
        self.assert_prints(program, "b'new'\n")

    def test_mirror_outlives_its_loop(self):
        program = """
async def main():
    return await aio.Client(peers).mirror()

mirror = asyncio.run(main())
print(mirror.is_in_sync)
mirror.close()
del mirror
gc.collect()
asyncio.run(main())
"""
        self.assert_prints(program, "False\n")

    def test_asyncio(self):
        """In a running event loop, and after its end."""
        self.assert_closes("""
async def main():
    for _ in range(2):
        await aio.Client(peers).put("key", "v")
    await asyncio.to_thread(until, lambda: not tcp_sockets())

asyncio.run(main())
kv = aio.Client(peers)
for _ in range(2):
    asyncio.run(kv.get("key"))
del kv
""")

    def test_twisted(self):
        """Requests in flight end first."""
        self.assert_closes("""
from twisted.internet import defer, reactor, threads
from kvtwist.client import Client

async def main():
    try:
        await Client(reactor, peers).increment("count")
        await Client(reactor, peers).put_many({"key": "v"})
        assert (await Client(reactor, peers).wait("key", 0)).value == b"v"
        await threads.deferToThread(until, lambda: not tcp_sockets())
    finally:
        reactor.stop()

reactor.callWhenRunning(lambda: defer.Deferred.fromCoroutine(main()))
reactor.seconds = time.monotonic
reactor.run()
""")


class CauseTests(ProgramCase):
    def test_open_files(self):
        """A process without a free file descriptor does not blame the nodes."""
        program = """
import resource
kv = blocking.Client(peers)
kv.put("key", "v")
limits = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
kv = blocking.Client(peers, timeout_seconds=0.3)
print("ulimit -n" in fails(Unavailable, lambda: kv.get("key")))
resource.setrlimit(resource.RLIMIT_NOFILE, limits)  # the C library opens a file to end a thread
"""
        self.assert_prints(program, "True\n")

    def test_threads_patched_late(self):
        """gevent replaces the function that starts threads, maybe after the import. A real thread
        would not work with the other things that it replaces."""
        program = """
import _thread
real = _thread.start_new_thread
_thread.start_new_thread = lambda *arguments: print("patched") or real(*arguments)
blocking.Client(peers).put("key", "v")
"""
        self.assert_prints(program, "patched\n")

    def test_a_pause_while_the_thread_starts(self):
        """A garbage collection holds the GIL, and is slow in a forked child with a large heap."""
        program = """
import _thread, ctypes
real = _thread.start_new_thread
def pause_and_run(run, arguments):
    time.sleep(0.05)
    ctypes.PyDLL(None).sleep(3)  # keeps the GIL
    run(*arguments)
_thread.start_new_thread = lambda *arguments: real(pause_and_run, arguments)
print(blocking.Client(peers).increment("count").number)
"""
        self.assert_prints(program, "1\n")

    def test_a_thread_that_never_runs(self):
        program = """
import _thread
_thread.start_new_thread = lambda *arguments: 1
print("--enable-threads" in fails(RuntimeError, lambda: blocking.Client(peers).get("key")))
"""
        self.assert_prints(program, "True\n")


class LimitTests(SynchronousTestCase):
    def test_connections_of_one_host(self):
        """The error names the limit. A single node closes the connection without a word."""
        for size in (1, 3):
            cluster = MemoryCluster(size, Limits(connections_per_address_max=2))
            cluster.found()
            for _ in range(2):
                cluster.network.result_of(cluster.client().get("key"))
            error = self.assertRaises(
                Unavailable, cluster.network.result_of, cluster.client().get("key")
            )
            self.assertIn("connections_per_address_max", str(error))
