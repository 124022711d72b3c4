"""What the blocking and asyncio clients log. The changes of state happen in virtual time."""

import logging
import subprocess
import sys
from threading import Event

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import blocking
from kvtwist.blocking import log as blocking_log
from kvtwist.client.kv.watching.watch import Watch
from kvtwist.client.log import Log, StandardLog
from kvtwist.errors import LockLost, Overloaded
from kvtwist.testing import SimulatedCluster
from tests.client.node_thread import NodeThread


class Lines(logging.Handler):
    """Collects the messages of ``kvtwist`` during one test, and then calls `action`."""

    def __init__(self, test):
        super().__init__()
        self.records, self.action = [], lambda: None
        logging.getLogger("kvtwist").addHandler(self)
        test.addCleanup(logging.getLogger("kvtwist").removeHandler, self)

    def emit(self, record):
        self.records.append(record)
        self.action()

    def take(self):
        """Without the reasons."""
        records, self.records = self.records, []
        return sorted(each.getMessage().partition(": ")[0] for each in records)


class ChangeTests(SynchronousTestCase):
    def setUp(self):
        self.lines, self.cluster = Lines(self), SimulatedCluster(nodes=1, groups="each")
        self.addCleanup(self.cluster.close)
        self.kv, self.wait = self.cluster.client(timeout_seconds=1), self.cluster.run
        self.kv._kv.links.log = StandardLog()

    def test_outage(self):
        kv, (node,) = self.kv, self.cluster.nodes
        self.wait(kv.mirror("m/"))
        for each in (
            kv.register("r", "", ttl_seconds=3),
            kv.lock("l", ttl_seconds=3, on_lost=list),
            kv.semaphore("s", 1, ttl_seconds=3, on_lost=list),
            kv.election("e").lead(ttl_seconds=3, on_lost=list),
        ):
            self.wait(each.take())
        lease = self.wait(kv.lease(ttl_seconds=3).take())
        self.wait(kv.put_many({"a": "", "b": ""}, lease=lease))
        connection = f"the connection to node-1 at {kv._kv.links.named[0]}"
        node.freeze()
        self.cluster.advance(15)
        lost = ("the lease", "the lock 'e'", "the lock 'l'", "the permit of the semaphore 's'")
        expected = [f"{each} is lost" for each in (*lost, connection, "the registration 'r'")]
        self.assertEqual(
            self.lines.take(), sorted([*expected, "the mirror of 'm/' is out of sync"])
        )
        node.wake()
        self.cluster.advance(10)
        self.assertEqual(
            self.lines.take(),
            [
                f"{connection} is back",
                "the mirror of 'm/' is in sync again",
                "the registration 'r' is back",
            ],
        )

    def test_a_waiter_that_loses_its_place(self):
        self.wait(self.cluster.client().semaphore("s", 1, ttl_seconds=60).take())
        self.kv.semaphore("s", 1).take().addErrback(lambda _: None)
        self.cluster.advance(2)
        self.cluster.nodes[0].freeze()
        self.cluster.advance(15)
        self.assertEqual([each for each in self.lines.take() if "connection" not in each], [])

    def test_silence(self):
        """Neither a connection that comes back at once, nor the end of the client, is news."""
        self.wait(self.kv.mirror("m/"))
        self.wait(self.kv.register("r", "", ttl_seconds=1).take())
        self.wait(self.kv.lock("l", ttl_seconds=1, on_lost=list).take())
        self.kv._kv.links.all()[0].direct.disconnect("idle")
        self.cluster.advance(2)
        self.wait(self.kv.close())
        self.cluster.advance(2)
        self.assertEqual(self.lines.take(), [])

    def test_a_twisted_client_logs_no_changes(self):
        """They would be noise in ``kvcli`` and the proxies."""
        self.patch(Log, "report", lambda _, *words: reported.append(words))
        reported = []
        self.wait(self.cluster.client().register("r", "", ttl_seconds=1).take())
        self.wait(self.kv.delete("r"))
        self.cluster.advance(1)
        self.assertEqual(reported, [])

    def test_a_mirror_without_room_for_its_watch(self):
        """Its scans succeed, and are no recovery."""

        async def refuse(*_):
            raise Overloaded("no room")

        patch = self.patch(Watch, "_fill", refuse)
        self.wait(self.kv.mirror("m/"))
        self.cluster.advance(22)
        patch.restore()
        self.assertEqual(self.lines.take(), ["the mirror of 'm/' is out of sync"])
        self.cluster.advance(13)
        self.assertEqual(self.lines.take(), ["the mirror of 'm/' is in sync again"])

    def test_keys_are_escaped_and_cut(self):
        key = "\x1b[2J\n" + "k" * 900
        lock = self.kv.lock(key)
        self.wait(lock.take())
        self.wait(self.cluster.client().put(key, "\n" * 900))
        self.assertRaises(LockLost, self.wait, lock.give_back())
        (text,) = (each.getMessage() for each in self.lines.records)
        self.assertRegex(text, r"^the lock '\\x1b\[2J\\nk+\.\.\.k+' is lost: another client")
        self.assertTrue(text.isprintable() and len(text) < 600, text)


PROGRAM = """
import asyncio, sys
from kvtwist import aio, blocking

async def main():
    async with aio.Client(sys.argv[1]) as kv:
        await kv.mirror("k", on_change=lambda _: [][0])

kv = blocking.Client(sys.argv[1])
kv.put("k", "")
asyncio.run(main())
kv.mirror("k", on_change=lambda _: 1 / 0)
"""


class HandlerTests(SynchronousTestCase):
    def setUp(self):
        self.node = NodeThread()
        self.addCleanup(self.node.stop)
        self.lines, self.kv = Lines(self), blocking.Client(self.node.peers)
        self.addCleanup(self.kv.close)

    def fail_for(self, keys):
        self.kv.put_many(dict.fromkeys(keys, ""))
        self.kv.mirror(on_change=lambda _: 1 / 0).close()

    def test_a_handler_that_calls_the_client_and_raises(self):
        found, is_over, printed = [], Event(), []

        def action():
            found.append(self.kv.get("a").value)
            if len(found) == 2:
                is_over.set()
            raise OSError

        self.lines.action = action
        self.patch(logging.traceback, "print_exc", lambda: printed.append(sys.exception()))
        self.fail_for("ab")
        self.assertTrue(is_over.wait(30))
        self.kv.close()
        self.assertEqual((found, type(printed[0])), ([b"", b""], OSError))
        self.assertIs(self.lines.records[0].exc_info[0], ZeroDivisionError)

    def test_a_handler_that_blocks(self):
        go, is_over = Event(), Event()
        self.addCleanup(go.set)
        self.patch(blocking_log, "RECORDS_MAX", 2)
        self.kv._log = blocking_log.ThreadLog()

        def action():
            go.wait()
            if "dropped" in self.lines.records[-1].getMessage():
                is_over.set()

        self.lines.action = action
        self.fail_for("abcde")
        go.set()
        self.assertTrue(is_over.wait(30))
        *written, last = self.lines.records
        self.assertEqual(len(written) + int(last.getMessage().split()[-1]), 5)

    def test_on_lost(self):
        has_failed = Event()
        self.lines.action = lambda: self.lines.records[-1].exc_info and has_failed.set()
        with self.assertRaises(LockLost), self.kv.lock("l", ttl_seconds=1, on_lost=lambda: 1 / 0):
            self.kv.delete("l")
            self.assertTrue(has_failed.wait(30))
        self.kv.close()
        self.assertEqual(self.lines.take(), ["on_lost has failed", "the lock 'l' is lost"])

    def test_without_configuration(self):
        """The errors of callbacks reach standard error, also just before the exit."""
        command = [sys.executable, "-c", PROGRAM, self.node.peers]
        errors = subprocess.run(command, capture_output=True, text=True, check=True).stderr
        self.assertEqual(errors.count("on_change of the mirror of 'k' has failed\nTraceback"), 2)
        self.assertRegex(errors, "(?s)IndexError.*ZeroDivisionError")
