"""Recent gets of the blocking client, which run on the caller's thread."""

import socket
from concurrent.futures import ThreadPoolExecutor
from time import monotonic, sleep
from unittest import mock

from kvtwist import blocking
from kvtwist.blocking import calls, direct_gets
from kvtwist.client import redirects
from kvtwist.errors import TooLarge, Unavailable
from tests.client.test_lifetime import ProgramCase

WARM = """
from kvtwist.blocking import calls, direct_gets
direct_gets.ANSWER_SECONDS = 5
%s
kv = blocking.Client(peers, consistency="recent", timeout_seconds=20)
kv.put("key", "value")
def warm():
    while not any(each.free for each in [*direct_gets._slots.values()]):
        kv.get("key")
warm()
"""


def sockets():
    return [each.socket for each in [*direct_gets._slots.values()] if each.socket]


class DirectHelpers:
    def until(self, holds, step=lambda: sleep(0.01)):
        end = monotonic() + 30
        while not holds():
            self.assertLess(monotonic(), end)
            step()

    def warm(self):
        self.until(sockets, lambda: self.direct.get("key"))

    def handed_over(self, call):
        """Return the result, and whether the I/O thread was needed."""
        with mock.patch.object(calls.worker, "call", wraps=calls.worker.call) as handing:
            return call(), handing.called


class DirectGetTests(DirectHelpers, ProgramCase):
    def setUp(self):
        super().setUp()
        self.patch(direct_gets, "ANSWER_SECONDS", 5.0)  # for a busy machine
        self.direct = self.enterContext(self.connect())
        self.direct.put("key", "value")

    def connect(self, **options):
        options = {"consistency": "recent", "timeout_seconds": 20} | options
        return blocking.Client(self.node.peers, **options)

    def test_the_results_are_those_of_the_io_thread(self):
        self.warm()
        view = self.direct.with_prefix("p/")
        view.put("large", large := bytes(range(256)) * 12_000)
        view.put("empty", "")
        for key in ("large", "empty", "missing", "é" * 300):
            wanted = view.get(key, consistency="linearizable")
            self.assertEqual(self.handed_over(lambda key=key: view.get(key)), (wanted, False))
        self.assertTrue(view.get("large").value == large)
        view.put("short", "", ttl_seconds=1000)
        self.assertApproximates(view.get("short").ttl_seconds, 980, 20)

    def test_so_are_the_errors(self):
        for key, kind in ((None, TypeError), ("k" * 5000, TooLarge), ("k" * 100_000, TooLarge)):
            self.warm()
            errors = [
                self.assertRaises(kind, self.direct.get, key, consistency=each)
                for each in ("linearizable", "recent")
            ]
            self.assertEqual(*[(type(each), str(each)) for each in errors])
            for slot in direct_gets._slots.values():
                slot.next_dial_at = 0
        self.assertRaises(ValueError, self.direct.get, "key", consistency="")

    def test_what_opens_no_socket(self):
        reports = []
        clients = {
            "the default": self.connect(consistency="linearizable"),
            "stale reads": self.connect(consistency="stale"),
            "a short timeout": self.connect(timeout_seconds=1.9),
            "a hook": self.connect(on_call=reports.append),
        }
        for case, client in clients.items():
            with client:
                for _ in range(100):
                    client.get("key")
                self.assertEqual(direct_gets._slots, {}, case)
        self.assertEqual(len(reports), 100)

    def test_a_busy_node_and_gevent_get_none_of_its_gets(self):
        self.warm()
        (connection,) = direct_gets._slots
        with mock.patch.object(socket.socket, "__module__", "gevent._socket3"):
            self.assertTrue(self.handed_over(lambda: self.direct.get("key"))[1])
        self.assertFalse(self.handed_over(lambda: self.direct.get("key"))[1])
        connection.calls_in_flight.busy_until = float("inf")
        self.assertTrue(self.handed_over(lambda: self.direct.get("key"))[1])

    def test_a_redirected_client_reads_the_keys_of_its_test(self):
        self.warm()
        peers = self.direct._peers
        self.patch(redirects, "active", redirects.Redirect(frozenset(peers), peers, b"test:"))
        self.assertIsNone(self.direct.get("key"))

    def test_a_watch_does_not_keep_it_from_the_socket(self):
        self.warm()
        with self.direct.mirror("other/"):
            self.until(lambda: not self.handed_over(lambda: self.direct.get("key"))[1])

    def test_a_lost_socket_costs_no_call(self):
        self.warm()
        sockets()[0]._socket.shutdown(socket.SHUT_RDWR)
        self.assertEqual((self.direct.get("key").value, sockets()), (b"value", []))

    def test_the_io_thread_gets_only_the_rest_of_the_time(self):
        self.warm()
        self.patch(direct_gets, "get", lambda *_: sleep(0.1))
        self.assertLessEqual(self.direct._get_recent("key", lambda kv: kv._timeout_seconds), 19.9)

    def test_many_threads_get_their_own_answers(self):
        self.direct.put_many({str(number): str(number) for number in range(256)})
        self.warm()
        for threads in (8, 256):
            with ThreadPoolExecutor(threads) as pool:
                keys = [str(number % 256) for number in range(1500)]
                self.assertEqual(
                    [each.value.decode() for each in pool.map(self.direct.get, keys)], keys
                )
        self.assertLessEqual(len(sockets()), 1)

    def test_an_idle_socket_is_closed(self):
        self.patch(direct_gets, "IDLE_SECONDS", 0.2)
        self.warm()
        (opened,) = sockets()
        self.until(lambda: opened._socket.fileno() == -1)

    def test_close(self):
        self.warm()
        (opened,) = sockets()
        self.direct.close()
        self.assertEqual((opened._socket.fileno(), direct_gets._slots), (-1, {}))
        self.assertRaises(Unavailable, self.direct.get, "key")


class ProgramTests(ProgramCase):
    def test_a_child_has_its_own_socket(self):
        program = """
def child():
    print(tcp_sockets(), flush=True)
    warm()
    print(kv.get("key").value, flush=True)
in_child(child)
print(kv.get("key").value, tcp_sockets())
"""
        self.assert_prints(WARM % "" + program, "0\nb'value'\nb'value' 2\n")

    def test_each_error_of_a_signal_handler_arrives(self):
        program = """
import errno, random, signal
kv.put("other", "another")
raised = []
def alarm(*_):
    raised.append(OSError(errno.ETIMEDOUT, "too late"))
    raise raised[-1]
signal.signal(signal.SIGALRM, alarm)
for number in range(150):
    warm()
    try:
        signal.setitimer(signal.ITIMER_REAL, random.uniform(0.0002, 0.002))
        while len(raised) == number:
            kv.get("key")
        print("swallowed")
    except OSError as error:
        assert error is raised[-1]
    assert kv.get("other").value == b"another"
print(len(raised))
"""
        haste = "direct_gets.REDIAL_SECONDS = direct_gets.REFUSED_REDIAL_SECONDS = 0\n"
        self.assert_prints(WARM % f"{haste}direct_gets.IDLE_SECONDS = 0.1" + program, "150\n")
