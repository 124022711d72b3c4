"""Clients in processes that are frozen, or started several times from one memory snapshot."""

import contextlib
import time
from itertools import count

from twisted.internet.error import ConnectionLost
from twisted.internet.testing import MemoryReactor

from kvtwist.client import Client, Increment
from kvtwist.client.connections.freezes import Freezes
from kvtwist.core.state import sessions
from kvtwist.errors import LockTaken, OutcomeUnknown, VersionMismatch
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase
from tests.simulation.memory_snapshots import copy_process


class ProcessCase(DurableCase):
    partitions = 2

    def setUp(self):
        super().setUp()
        self.network = self.cluster.network
        self.ips = (f"10.9.0.{number}" for number in count(1))
        self.host, self.program = self.new_process()
        self.result(self.program.put_many({f"default-{at}": "" for at in range(8)}))
        self.cluster.run(0.1)

    def new_process(self, **options):
        host = self.network.host(next(self.ips))
        peers = [str(each) for each in self.cluster.addresses]
        return host, Client(host, peers, insecure=True, **options)

    def break_connections(self, host):
        for end in [*host.transports]:
            end.close(ConnectionLost())
            end.other.close(ConnectionLost())

    def count_openings(self):
        openings = []
        self.network.overhear = lambda _, data: openings.extend([1] * data.count(b"OpenSession"))
        return openings


class ToldCopyTests(ProcessCase):
    """Each copy finds its connections closed, and even its kernel repeats the random numbers."""

    def new_process(self):
        return super().new_process(random=lambda: 0.5)

    def copy(self, objects):
        return copy_process(self.host, objects, next(self.ips), is_told=True)[1]

    def instances(self, objects=None):
        """Each starts when it is needed, so its first call comes before its first ping."""
        return (self.copy(objects or self.program) for _ in range(3))

    def test_puts(self):
        for number, client in enumerate(self.instances()):
            self.result(client.put(f"{{a}}{number}", "1"))
            self.assertEqual(self.get(f"{{a}}{number}"), b"1")

    def test_bulk_puts(self):
        for number, client in enumerate(self.instances()):
            self.result(client.put_many(dict.fromkeys("abcdef", str(number))))
            self.assertEqual({*map(self.get, "abcdef")}, {b"%d" % number})

    def test_many_increments_keep_their_order(self):
        calls = [[client.increment("n") for _ in range(40)] for client in self.instances()]
        numbers = [[self.result(each).number for each in some] for some in calls]
        self.assertEqual(numbers, [*map(sorted, numbers)])
        self.assertEqual(self.get("n"), b"120")

    def test_transactions(self):
        for client in self.instances():
            self.result(client.transaction(*map(Increment, "abcdef")))
        self.assertEqual({*map(self.get, "abcdef")}, {b"3"})

    def test_jobs(self):
        ids = {self.result(queue.put("")) for queue in self.instances(self.program.queue("q"))}
        self.assertEqual(len(ids), 3)
        self.assertEqual(self.result(self.client.queue("q").stats()).waiting, 3)

    def assert_one_wins(self, calls, error):
        self.result(next(calls))
        for each in calls:
            self.assertRaises(error, self.result, each)

    def test_compare_and_set(self):
        calls = (client.compare_and_set("k", "", 0) for client in self.instances())
        self.assert_one_wins(calls, VersionMismatch)

    def test_a_lock_that_was_made_before_the_snapshot(self):
        locks = self.instances(self.program.lock("l", wait_seconds=0))
        self.assert_one_wins((each.take() for each in locks), LockTaken)

    def test_a_semaphore_that_was_made_before_the_snapshot(self):
        permits = self.instances(self.program.semaphore("s", 1, wait_seconds=0))
        self.assert_one_wins((each.take() for each in permits), LockTaken)


class UntoldCopyTests(ToldCopyTests):
    """The connections seem open, and only the clock shows that time has passed."""

    def copy(self, objects):
        return copy_process(self.host, objects, next(self.ips), clock_step_seconds=30)[1]


class SharedLogCopyTests(UntoldCopyTests):
    size, groups = 3, "one"


class HiddenCopyTests(ProcessCase):
    """Nothing tells the copies before they write into their dead sockets."""

    def test_no_write_gets_the_answer_of_another(self):
        copies = [copy_process(self.host, self.program, next(self.ips))[1] for _ in range(8)]
        numbers = []
        for call in [client.increment("n") for client in copies]:
            with contextlib.suppress(OutcomeUnknown):
                numbers.append(self.result(call).number)
        numbers += [self.result(each.increment("n")).number for each in (*copies, self.program)]
        self.assertEqual(sorted(numbers), [*range(1, len(numbers) + 1)])
        self.assertEqual(self.get("n"), b"%d" % len(numbers))


class PauseTests(ProcessCase):
    def test_the_first_write_after_a_long_freeze(self):
        self.host.freeze()
        self.cluster.run(640)
        writing = self.program.increment("n")  # before the event loop sees the closed socket
        self.host.thaw()
        self.assertEqual(self.result(writing).number, 1)

    def test_a_rare_writer_loses_its_first_attempt(self):
        self.cluster.run(640)
        writing = self.program.increment("n")
        self.break_connections(self.host)
        self.assertEqual(self.result(writing).number, 1)

    def test_a_steady_writer_keeps_its_session(self):
        openings = self.count_openings()
        for _ in range(4):
            self.cluster.run(200)
            self.result(self.program.increment("n"))
        self.assertEqual(openings, [])

    def test_a_mocked_clock_is_no_freeze(self):
        self.patch(time, "time", count(step=15).__next__)
        self.assertEqual(Freezes(MemoryReactor()).count(), 0)


class ReconnectionTests(ProcessCase):
    def test_they_evict_no_session_that_a_retry_needs(self):
        self.patch(sessions, "SESSIONS_MAX", 32)
        patient = self.client.with_timeout(300)
        self.result(patient.increment("n"))
        with self.network.cut(ip_of(1), CLIENT_IP, one_way=True):
            writing = patient.increment("n")
            for _ in range(100):
                self.break_connections(self.host)
                self.result(self.program.put("{n}other", ""))
                self.cluster.run(0.5)
        self.assertEqual(self.result(writing).number, 2)

    def test_small_bulk_calls_keep_their_order(self):
        self.break_connections(self.host)
        calls = [self.program.put_many({"k": each}) for each in "123"]
        for call in calls:
            self.result(call)
        self.assertEqual(self.get("k"), b"3")

    def test_a_short_session_serves_no_long_call(self):
        for _ in range(3):
            self.break_connections(self.host)
            self.result(self.program.increment("n"))
        self.network.overhear = lambda end, data: (
            b"Increment" in data and setattr(self.network, "cuts", {(ip_of(1), self.host.ip)})
        )
        writing = self.program.with_timeout(60).increment("n")
        self.cluster.run(40)
        self.network.overhear, self.network.cuts = lambda *_: None, frozenset()
        self.assertEqual(self.result(writing).number, 4)


class OtherNodeTests(ProcessCase):
    size = 3

    def test_a_reconnection_to_another_node_costs_no_session(self):
        key = self.cluster.key_of(1)
        self.result(self.program.put(key, ""))
        openings = self.count_openings()
        for end in self.network.transports(self.host.ip, ip_of(2)):
            end.close(ConnectionLost())
        self.cluster.run(1)
        self.result(self.program.put(key, ""))
        self.assertEqual(openings, [])
