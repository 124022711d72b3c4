"""The simulated clocks, hosts, connections and disks behave like real ones."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import DiskFull, StoreFailed
from kvtwist.storage.engine import Batch
from kvtwist.storage.watermarks import Watermark
from kvtwist.testing.disk import Disk, DiskQuality, SimulatedEngine, SimulatedWorker, failed, full
from kvtwist.testing.network import Host, Network, NetworkQuality

HERE, THERE = "10.0.0.1", "10.0.0.2"


class WorldCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = Network(Random(1), NetworkQuality())
        self.clock = self.network.clock
        self.host = self.network.boot(HERE)
        self.happened: list[Any] = []

    def note(self, what: object) -> None:
        self.happened.append((what, round(self.clock.now, 5)))


class TimerTests(WorldCase):
    """Timers behave like those of Twisted's reactors."""

    def test_ticks(self) -> None:
        """A clock with a tick every 50 ms has 200 ticks in 10 s. So election timeouts are as long
        as in reality."""
        ticking = LoopingCall(self.note, "tick")
        ticking.clock = self.host
        ticking.start(0.05, now=False)
        self.clock.run_until(10.01)
        self.assertEqual(len(self.happened), 200)

    def test_order(self) -> None:
        """If two timers have the same time, the one that was set first comes first."""
        for what in "ab":
            self.host.callLater(2.0, self.note, what)
        self.host.callLater(1.0, self.note, "c")
        self.clock.run_until(5.0)
        self.assertEqual(self.happened, [("c", 1.0), ("a", 2.0), ("b", 2.0)])

    def test_cancelled_reset_and_put_off(self) -> None:
        """Timers can be cancelled, reset and delayed."""
        cancelled, sooner, later = (self.host.callLater(2.0, self.note, what) for what in "abc")
        cancelled.cancel()
        sooner.reset(1.0)
        later.delay(1.0)
        self.assertFalse(cancelled.active())
        self.assertRaises(AlreadyCancelled, cancelled.cancel)
        self.clock.run_until(5.0)
        self.assertEqual(self.happened, [("b", 1.0), ("c", 3.0)])
        self.assertRaises(AlreadyCalled, later.cancel)

    def test_clocks_differ(self) -> None:
        """The timers of a fast clock fire early."""
        fast = self.network.boot(THERE, clock_rate=1.25)
        began = fast.seconds()
        fast.callLater(1.0, self.note, "fast")
        self.clock.run_until(2.0)
        self.assertEqual(self.happened, [("fast", 0.8)])
        self.assertAlmostEqual(fast.seconds() - began, 2.5)

    def test_frozen(self) -> None:
        """A frozen host runs its late timers when it continues."""
        self.host.callLater(1.0, self.note, "late")
        self.host.freeze()
        self.clock.run_until(3.0)
        self.assertEqual(self.happened, [])
        self.host.thaw()
        self.assertEqual(self.happened, [("late", 3.0)])

    def test_slow(self) -> None:
        """A slow host makes one call after the other, in order."""
        self.host.slow_seconds = 0.5
        for what in "abc":
            self.host.callLater(1.0, self.note, what)
        self.clock.run_until(9.0)
        self.assertEqual(self.happened, [("a", 1.0), ("b", 1.5), ("c", 2.0)])

    def test_dead(self) -> None:
        """A dead process makes no calls."""
        self.host.callLater(1.0, self.note, "ghost")
        self.host.die("killed")
        self.clock.run_until(3.0)
        self.assertEqual(self.happened, [])


class Ear(Protocol):
    def __init__(self, heard: list[Any]) -> None:
        self.heard = heard

    def dataReceived(self, data: bytes) -> None:
        self.heard.append(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.heard.append(type(reason.value).__name__)


class Ends(Factory):
    """Creates the ends of connections, and reports each of them."""

    noisy = False

    def __init__(self, heard: list[Any], made: Callable[[Ear], None] = lambda end: None) -> None:
        self._heard = heard
        self._made = made

    def buildProtocol(self, addr: object) -> Ear:
        end = Ear(self._heard)
        self._made(end)
        return end

    def startedConnecting(self, connector: object) -> None:
        """Nothing."""

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self._heard.append(type(reason.value).__name__)


class ConnectionTests(WorldCase):
    """Connections behave like those of TCP."""

    def setUp(self) -> None:
        super().setUp()
        self.there = self.network.boot(THERE)
        self.heard_here: list[Any] = []
        self.heard_there: list[Any] = []
        self.mine, self.theirs = self.connected(self.host, self.there)

    def connected(self, host: Host, to: Host) -> tuple[Any, Any]:
        ends: list[Any] = []

        to.ports[1] = Ends(self.heard_there, lambda end: ends.append(end))
        host.connectTCP(
            to.ip, 1, Ends(self.heard_here, lambda end: ends.insert(0, end)), timeout=1.0
        )
        self.run_for(2.0)
        return (ends[0].transport, ends[1].transport) if len(ends) == 2 else (None, None)

    def run_for(self, seconds: float) -> None:
        self.clock.run_until(self.clock.now + seconds)

    def test_in_order(self) -> None:
        """Packets arrive in order, whatever their delays are."""
        self.network.quality = NetworkQuality(late=0.5, late_seconds=1.0)
        sent = [b"%d" % number for number in range(50)]
        for each in sent:
            self.mine.write(each)
        self.run_for(5.0)
        self.assertEqual(self.heard_there, sent)

    def test_nobody_overtakes(self) -> None:
        """A packet never overtakes a late one."""
        self.network.quality = NetworkQuality(late=1.0, late_seconds=100.0)
        self.mine.write(b"late")
        self.network.quality = NetworkQuality()
        self.mine.write(b"behind")
        self.run_for(0.5)
        self.assertEqual(self.heard_there, [])
        self.run_for(100.0)
        self.assertEqual(self.heard_there, [b"late", b"behind"])

    def test_a_cut_holds_up(self) -> None:
        """A cut delays packets in one direction. After the repair, they all arrive in order."""
        self.network.cuts = frozenset({(HERE, THERE)})
        self.mine.write(b"1")
        self.mine.write(b"2")
        self.theirs.write(b"back")
        self.run_for(1.0)
        self.assertEqual((self.heard_there, self.heard_here), ([], [b"back"]))
        self.network.cuts = frozenset()
        self.run_for(3.0)
        self.assertEqual(self.heard_there, [b"1", b"2"])

    def test_no_new_connection_through_a_cut(self) -> None:
        """A cut in either direction prevents new connections."""
        for cut in ((HERE, THERE), (THERE, HERE)):
            self.network.cuts = frozenset({cut})
            self.heard_here.clear()
            self.connected(self.host, self.there)
            self.assertEqual(self.heard_here, ["TimeoutError"])

    def test_half_open(self) -> None:
        """A half-open connection delivers nothing, and reports no error."""
        self.mine.loses_data = True
        self.mine.write(b"lost")
        self.theirs.write(b"heard")
        self.run_for(60.0)
        self.assertEqual((self.heard_there, self.heard_here), ([], [b"heard"]))

    def test_reset(self) -> None:
        """A reset is reported at the end where it arrives."""
        self.mine.reset_soon()
        self.run_for(1.0)
        self.assertEqual(self.heard_here, ["ConnectionLost"])

    def test_killed(self) -> None:
        """After a process was killed, its data arrives, and then the end of the connection."""
        self.mine.write(b"last")
        self.host.die("killed")
        self.run_for(1.0)
        self.assertEqual(self.heard_there, [b"last", "ConnectionDone"])

    def test_power_lost(self) -> None:
        """After a power failure, no error is reported until the machine runs again."""
        self.host.die("power")
        self.theirs.write(b"hello?")
        self.run_for(5.0)
        self.assertEqual(self.heard_there, [])
        self.network.boot(HERE)
        self.theirs.write(b"hello?")
        self.run_for(1.0)
        self.assertEqual(self.heard_there, ["ConnectionLost"])

    def test_dialling(self) -> None:
        """A running machine refuses connections to a process that does not run."""
        for how, expected in (("killed", "ConnectionRefusedError"), ("power", "TimeoutError")):
            self.heard_here.clear()
            self.there.die(how)
            self.host.connectTCP(THERE, 1, Ends(self.heard_here), timeout=1.0)
            self.run_for(2.0)
            self.assertEqual(self.heard_here[-1], expected)
            self.there = self.network.boot(THERE)

    def test_bandwidth(self) -> None:
        """Large data needs more time."""
        self.network.quality = NetworkQuality(bytes_per_second=1000.0)
        self.mine.write(b"x" * 1000)
        self.run_for(0.9)
        self.assertEqual(b"".join(self.heard_there), b"x" * 850)
        self.run_for(0.2)
        self.assertEqual(b"".join(self.heard_there), b"x" * 1000)


class DiskTests(WorldCase):
    """A crash keeps all synced writes, and a first part of the others."""

    def setUp(self) -> None:
        super().setUp()
        self.disk = Disk(Random(2), DiskQuality())

    def write(self, key: bytes, sync: bool) -> None:
        batch = Batch()
        batch.put(key, b"v")
        self.disk.write(batch)
        self.disk.commit(sync)

    def kept(self) -> list[bytes]:
        return [key for key, _ in self.disk.synced.scan(b"", b"\xff")]

    def commit(self) -> None:
        self.write(b"k", sync=True)
        self.disk.raise_to({1: Watermark(1)})

    def test_crash(self) -> None:
        """Each first part of the unsynced writes can be left, and nothing else."""
        seen = set()
        for _ in range(100):
            self.disk = Disk(self.disk._random, DiskQuality())
            self.write(b"0", sync=True)
            for key in (b"1", b"2", b"3"):
                self.write(key, sync=False)
            self.disk.crash()
            seen.add(b"".join(self.kept()))
        self.assertEqual(seen, {b"0", b"01", b"012", b"0123"})

    def test_a_sync_is_of_all_before(self) -> None:
        """A sync covers all earlier writes."""
        self.write(b"0", sync=False)
        self.write(b"1", sync=True)
        self.disk.crash()
        self.assertEqual(self.kept(), [b"0", b"1"])

    def test_a_commit_under_way(self) -> None:
        """An interrupted commit is there or not. Its watermarks are never there alone."""
        seen = set()
        for _ in range(200):
            disk = self.disk = Disk(self.disk._random, DiskQuality())
            worker = disk._writer = SimulatedWorker(self.host, lambda: 1.0)

            worker.do(self.commit)
            disk.crash()
            seen.add((bool(self.kept()), bool(disk.marks)))
        self.assertEqual(seen, {(False, False), (True, False), (True, True)})

    def test_problem(self) -> None:
        """A failed write can still be on the disk later (S1, S2)."""
        for problem, kind in ((failed(), StoreFailed), (full(), DiskFull)):
            seen = set()
            for _ in range(50):
                self.disk = Disk(self.disk._random, DiskQuality())
                self.disk.problem = problem
                self.assertRaises(kind, self.write, b"k", True)
                self.disk.problem = None
                self.disk.crash()
                seen.add(bool(self.kept()))
            self.assertEqual(seen, {True, False})

    def test_what_was_full_is_opened_again(self) -> None:
        """After a full disk, the engine has the data that is on the disk (S8)."""
        for _ in range(50):
            self.disk = Disk(self.disk._random, DiskQuality())
            engine = SimulatedEngine(self.disk)
            self.disk.problem = full()
            batch = Batch()
            batch.put(b"k", b"v")
            self.assertRaises(DiskFull, engine.commit, batch, sync=True)
            seen = engine.get(b"k")
            self.disk.problem = None
            engine.reopen()
            self.assertEqual(seen is not None, bool(self.disk.unsynced))
            self.assertEqual(engine.get(b"k"), seen)

    def test_late_results(self) -> None:
        """A result is that of the job's end, and the next job waits until it has arrived."""
        worker = SimulatedWorker(self.host, lambda: 1.0, lambda: 2.0)
        for until in (1.5, 9.0):
            worker.do(lambda: f"read at {self.clock.now}").addCallback(self.note)
            self.clock.run_until(until)
        self.assertEqual(self.happened, [("read at 1.0", 3.0), ("read at 4.0", 6.0)])

    def test_worker(self) -> None:
        """Jobs run one after the other. A dead host gets no results, and a frozen one gets them
        later."""
        worker = SimulatedWorker(self.host, lambda: 1.0)
        for what in "ab":
            worker.do(partial(str, what)).addCallback(self.note)
        self.clock.run_until(1.5)
        self.assertEqual(self.happened, [("a", 1.0)])
        self.host.freeze()
        self.clock.run_until(5.0)
        self.host.thaw()
        self.assertEqual(self.happened, [("a", 1.0), ("b", 5.0)])
        worker.do(lambda: self.note("written by a ghost"))
        self.host.die("killed")
        self.clock.run_until(9.0)
        self.assertEqual(len(self.happened), 2)
