"""Recent reads on the caller's thread, at real nodes."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from shutil import rmtree
from signal import SIGCONT, SIGSTOP

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import blocking
from kvtwist.blocking import direct_gets
from kvtwist.blocking.log import thread_log
from kvtwist.django.circuit_breaker import CircuitBreaker
from kvtwist.errors import Forbidden, ManyFailed, Unavailable
from kvtwist.testing.processes import TWISTD, Processes
from tests.blocking.test_direct_gets import FORKS, HASTE, PLACES, WARM, DirectHelpers, sockets
from tests.certificates import Certificates
from tests.client.test_lifetime import START
from tests.processes.databases import EtcdMembers, Gateways
from tests.processes.layouts import found_with_layout, wait_until_shared
from tests.releases import of_last

READS = """
import re, sys, zlib
from kvtwist.blocking import Client, Get
kv = Client(sys.argv[1], timeout_seconds=20)
reads = kv.get_many, lambda keys: kv.transaction(*map(Get, keys))
recent = lambda keys: kv.get_many(keys, consistency="recent")
for keys in ["1234x1", "9"] * 30 + ["abc", "abcde", ["k" * 5000, "1"], [""]]:
    for read in (*reads, recent):
        try:
            print(zlib.crc32(repr(read([*keys])).encode()))
        except Exception as error:
            print(re.sub("k{20,}[^ :]*", "k", repr(error)))  # only this release cuts a long key
"""


class SecureNodeTests(DirectHelpers, SynchronousTestCase):
    def setUp(self):
        self.processes, certificates = Processes(1), Certificates()
        certificates.directory = certificates.directory.resolve()  # the node runs elsewhere
        self.addCleanup(rmtree, certificates.directory)
        self.addCleanup(self.processes.close)
        self.processes.options = (f"--cert={certificates.node('node-1')}",)
        self.processes.found()
        self.cert = certificates.client(write=(b"k", b"large"))
        options = {"cert": self.cert, "timeout_seconds": 20}
        self.direct = blocking.Client(self.processes.peers, consistency="recent", **options)
        self.addCleanup(self.direct.close)
        self.direct.put("key", "value")
        self.warm()

    def test_a_value_of_many_tls_records_and_a_forbidden_key(self):
        self.patch(direct_gets, "ANSWER_SECONDS", 5.0)  # for a busy machine
        self.direct.put("key", large := bytes(range(256)) * 4000)
        record, was_handed_over = self.handed_over(lambda: self.direct.get("key"))
        self.assertEqual((record.value == large, was_handed_over), (True, False))
        self.assertRaises(Forbidden, self.direct.get, "other")

    def test_a_fork_at_any_line(self):
        warm = WARM % f"{HASTE}os.environ['KVTWIST_CERT'] = {str(self.cert)!r}"
        program = START + warm + PLACES + FORKS % "os.fork()"
        command = sys.executable, "-c", program, self.processes.peers
        ended = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
        self.assertEqual((ended.stdout, ended.stderr), ("True\n", ""))

    def test_a_frozen_node(self):
        self.processes.nodes[1].signal(SIGSTOP)
        self.assertRaises(Unavailable, self.direct.with_timeout(2).get, "key")
        self.assertEqual(sockets(), [])
        self.processes.nodes[1].signal(SIGCONT)
        self.assertEqual(self.direct.get("key").value, b"value")


class SharedLogTests(DirectHelpers, SynchronousTestCase):
    def setUp(self):
        self.patch(direct_gets, "ANSWER_SECONDS", 5.0)  # for a busy machine
        self.processes, self.reports = Processes(1), []
        self.addCleanup(self.processes.close)
        found_with_layout(self.processes, "one")
        options = {"consistency": "recent", "timeout_seconds": 20, "on_call": self.reports.append}
        self.direct = self.enterContext(blocking.Client(self.processes.peers, **options))
        self.direct.put_many({str(number): str(number) for number in range(256)})
        self.until(sockets, self.read_two)

    def read_two(self):
        return self.direct.get_many(["1", "2"])

    def test_results_errors_and_reports_are_those_of_the_io_thread(self):
        view = self.direct.with_prefix("p/")
        view.put_many({"a": "1", "é": "", "large": bytes(300_000)})
        for keys in (["a"], ["é", b"a", "a", "missing", "large", "a"]):
            wanted = view.get_many(keys, consistency="linearizable")
            found, was_handed_over = self.handed_over(lambda keys=keys: view.get_many(iter(keys)))
            self.assertEqual(([*found.items()], was_handed_over), ([*wanted.items()], False))
            thread_log.flush()
            last = [replace(each, started_at=0, duration_seconds=0) for each in self.reports[-2:]]
            self.assertEqual(*last)
        view.put("short", "", ttl_seconds=1000)
        self.assertApproximates(view.get_many(["a", "short"])["short"].ttl_seconds, 980, 20)
        self.assertEqual(view.get_many([]), {})
        kinds = TypeError, UnicodeError, ManyFailed
        for keys in ("a", None, [[]], ["a", 1], ["\ud800"], ["a", "k" * 5000], ["k" * 100_000]):
            errors = [
                self.assertRaises(kinds, view.get_many, keys, consistency=each)
                for each in ("linearizable", "recent")
            ]
            self.assertEqual(*[(type(each), str(each)) for each in errors])

    def test_after_a_partial_answer_only_gets_use_the_socket_for_a_while(self):
        self.direct.put_many(large := dict.fromkeys("abc", bytes(600_000)))
        found = self.direct.get_many(large)
        self.assertTrue({key: each.value for key, each in found.items()} == large)
        self.assertTrue(self.handed_over(self.read_two)[1])
        self.assertFalse(self.handed_over(lambda: self.direct.get("1"))[1])
        (slot,) = direct_gets._slots.values()
        slot.avoided_until = 0
        self.assertFalse(self.handed_over(self.read_two)[1])

    def test_after_a_late_answer_only_gets_use_the_socket_for_a_while(self):
        self.patch(direct_gets, "ANSWER_SECONDS", 0.1)
        self.patch(direct_gets, "REDIAL_SECONDS", 0)
        self.processes.nodes[1].signal(SIGSTOP)
        self.assertRaises(ManyFailed, self.direct.with_timeout(2).get_many, ["1", "2"])
        self.processes.nodes[1].signal(SIGCONT)
        self.patch(direct_gets, "ANSWER_SECONDS", 5.0)
        self.until(lambda: not self.handed_over(lambda: self.direct.get("1"))[1])
        self.assertTrue(self.handed_over(self.read_two)[1])

    def test_many_threads_get_their_own_answers_and_leave_the_socket_in_use(self):
        pairs = [[str(number % 256), str(number * 7 % 255 + 1)] for number in range(1500)]
        for threads in (8, 256):
            with ThreadPoolExecutor(threads) as pool:
                for keys, found in zip(pairs, pool.map(self.direct.get_many, pairs), strict=True):
                    self.assertEqual([found[key].value.decode() for key in keys], keys)
        self.until(lambda: not self.handed_over(self.read_two)[1])

    def test_a_cache_that_ignores_outages(self):
        breaker = CircuitBreaker(self.direct, b"cache:")
        found = self.handed_over(lambda: breaker.get_many([b"1", b"1"], consistency="recent"))
        self.assertEqual(found, ({b"1": self.direct.get("1")}, False))
        self.assertTrue(self.handed_over(lambda: breaker.get_many([b"1"], consistency="stale"))[1])


class ReleasedNodeTests(SynchronousTestCase):
    def test_plain_reads_at_the_last_release(self):
        processes = Processes(1)
        self.addCleanup(processes.close)
        options = *processes.command(1)[len(TWISTD) :], "--groups=one"
        processes.run((*of_last("twistd"), *options), "old")
        wait_until_shared(processes.peers)
        self.assert_same_reads(processes.peers)

    def test_plain_reads_at_its_gateway(self):
        if why := EtcdMembers.missing():
            self.skipTest(why)
        processes = Processes(0)
        self.addCleanup(processes.close)
        twistd = of_last("twistd")
        (peer,) = Gateways(processes, EtcdMembers(processes, 1).url, 1, twistd).peers
        self.assert_same_reads(peer)

    def assert_same_reads(self, peers):
        with blocking.Client(peers, timeout_seconds=20) as kv:
            kv.put_many({str(number): str(number) for number in range(9)})
            for key in "abcde":
                kv.put(key, bytes(1_000_000))
        old, new = (
            subprocess.check_output((*python, "-c", READS, peers), text=True, timeout=100)
            for python in (of_last("python"), (sys.executable,))
        )
        self.assertEqual(new.splitlines(), old.splitlines())
        self.assertEqual(len(new.splitlines()), 3 * 64)
