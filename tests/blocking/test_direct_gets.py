"""Recent gets of the blocking client, which run on the caller's thread."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from dataclasses import replace
from select import select
from time import monotonic, sleep, time
from unittest import mock

from kvtwist import __version__, blocking
from kvtwist.blocking import calls, direct_gets, recent_reads
from kvtwist.blocking.log import thread_log
from kvtwist.client import redirects
from kvtwist.errors import TooLarge, Unavailable
from kvtwist.wire.codecs.fast_codec import GET, write_request
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.link.link import Link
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
HASTE = """
direct_gets.GETS_BEFORE_DIAL = 1
direct_gets.REDIAL_SECONDS = direct_gets.REFUSED_REDIAL_SECONDS = 0
direct_gets.IDLE_SECONDS = 0.1
"""
PLACES = """
direct_gets.ANSWER_SECONDS = 1
kv.put("large", large := os.urandom(100_000))

def at_each_line(interrupt, get):
    '''Call *get* again and again, and *interrupt* at another line of its direct attempt.'''
    seen, real = set(), direct_gets.get

    def trace(frame, event, _):
        if event == "line" and (place := (frame.f_code, frame.f_lineno)) not in seen:
            seen.add(place)
            sys.settrace(None)
            interrupt()
        return trace

    def traced(*arguments):
        direct_gets.get = real
        sys.settrace(trace)
        try:
            answers.append(real(*arguments))
            return answers[-1]
        finally:
            sys.settrace(None)

    while True:
        warm()
        before, answers, direct_gets.get = len(seen), [], traced
        get()
        if len(seen) == before and any(answers):
            return before
"""
FORKS = """
OUTCOMES, parent, children = ("none", "answer", "wrong"), os.getpid(), {}
def fork():
    children[child := %s] = None
    if child and is_child_first:
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
def check_children():
    while children:
        child, of_parent = children.popitem()
        of_child = OUTCOMES[os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])]
        # A child may have the answer only if its parent had read all of it before the fork.
        assert of_child in ("none", of_parent), f"the child got {of_child}, the parent {of_parent}"
def get():
    before, outcome = len(children), "wrong"
    try:
        answer = direct_gets.get(kv._made._kv, b"large")
        outcome = "answer" if answer == (wanted, *place) else "wrong" if answer else "none"
    finally:
        if os.getpid() != parent:
            os._exit(OUTCOMES.index(outcome))
    assert outcome != "wrong"
    children.update(dict.fromkeys([*children][before:], outcome))
    if is_child_first:
        check_children()
    assert kv.get("key").value == b"value"  # while the child may still use the socket
    assert kv.get("large") == wanted
wanted = kv.get("large")
place = (partition := kv._made._kv.runner.leaders.locate(b"large")).number, partition.route
for is_child_first in (True, False):
    places = at_each_line(fork, get)
check_children()
print(places > 50)
assert kv.get("large") == wanted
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


class DirectCase(DirectHelpers, ProgramCase):
    def setUp(self):
        super().setUp()
        self.patch(direct_gets, "ANSWER_SECONDS", 5.0)  # for a busy machine
        self.direct = self.enterContext(self.connect())
        self.direct.put("key", "value")

    def connect(self, **options):
        options = {"consistency": "recent", "timeout_seconds": 20} | options
        return blocking.Client(self.node.peers, **options)


class DirectGetTests(DirectCase):
    def test_get_json(self):
        self.direct.put_json("json", {"a": [1]})
        self.warm()
        for key, wanted in (("json", {"a": [1]}), ("missing", 7)):
            found = self.handed_over(lambda key=key: self.direct.get_json(key, 7))
            self.assertEqual(found, (wanted, False))
        errors = [
            str(self.assertRaises(ValueError, self.direct.get_json, "key", consistency=each))
            for each in ("linearizable", "recent")
        ]
        self.assertEqual(*errors)
        self.assertTrue(
            self.handed_over(lambda: self.direct.get_json("json", consistency="stale"))[1]
        )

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
        clients = {
            "the default": self.connect(consistency="linearizable"),
            "stale reads": self.connect(consistency="stale"),
            "a short timeout": self.connect(timeout_seconds=1.9),
        }
        for case, client in clients.items():
            with client:
                for _ in range(100):
                    client.get("key")
                self.assertEqual(direct_gets._slots, {}, case)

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

    def test_the_answer_to_another_request_is_not_taken(self):
        """A forked child may have sent one."""
        for value in (b"short", b"large" * 14_000):
            self.direct.put("other", value)
            self.warm()
            (opened,) = sockets()
            opened._socket.send(write_request(GET, b"1", {"key": b"other", "timeout_ms": 9000}))
            select([opened._socket], [], [], 30)
            self.assertEqual((self.direct.get("key").value, sockets()), (b"value", []))
            for slot in direct_gets._slots.values():
                slot.next_dial_at = 0

    def test_a_node_that_seemed_far_is_soon_judged_again(self):
        with mock.patch.object(Link, "idle_round_trip", return_value=0.3) as judged:
            self.until(lambda: judged.called, lambda: self.direct.get("key"))
        self.warm()

    def test_a_dial_that_gets_no_thread_is_repeated_later(self):
        self.patch(direct_gets, "REFUSED_REDIAL_SECONDS", 0)
        refusal = RuntimeError("can't create new thread at interpreter shutdown")
        with (
            mock.patch("_thread.start_new_thread", side_effect=refusal) as start,
            mock.patch.object(calls.worker.loop, "call_exception_handler") as log,
        ):
            self.until(lambda: start.call_count > 1, lambda: self.direct.get("key"))
        self.assertFalse(log.called)
        self.warm()

    def test_the_socket_names_the_same_library_as_the_first_connection(self):
        with mock.patch.object(
            Handshake, "arguments", autospec=True, side_effect=Handshake.arguments
        ) as sent:
            self.warm()
        libraries = {each.args[0].library for each in sent.mock_calls if not each.args[0].name}
        self.assertEqual(libraries, {f"kvtwist {__version__}"})

    def test_the_io_thread_gets_only_the_rest_of_the_time(self):
        self.warm()
        late, seconds = lambda *_: sleep(0.1), lambda kv: kv._timeout_seconds
        self.assertLessEqual(recent_reads.read(self.direct, "get", b"key", late, seconds), 19.9)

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


class ReportTests(DirectCase):
    def connect(self):
        def note(report):
            self.reports.append((report, self.caller.get(None)))

        self.reports, self.caller = [], ContextVar("caller")
        return super().connect(on_call=note)

    def reports_of(self, call):
        self.warm()
        thread_log.flush()
        self.reports.clear()
        call()
        thread_log.flush()
        return [report for report, _ in self.reports]

    def test_a_report_is_that_of_the_io_thread(self):
        view, began = self.direct.with_prefix("p/"), time()

        def both():
            self.assertEqual(self.handed_over(lambda: view.get_json("key")), (None, False))
            view.get_json("key", consistency="linearizable")

        own, other = self.reports_of(both)
        self.assertTrue(began <= own.started_at < own.started_at + own.duration_seconds < time())
        self.assertEqual(
            *[replace(each, started_at=0, duration_seconds=0) for each in (own, other)]
        )

    def test_each_call_is_reported_once_in_order_and_in_its_context(self):
        def calls():
            for number in range(300):
                self.caller.set(number)
                (self.direct.get if number % 10 else self.direct.delete)(str(number))

        self.reports_of(calls)
        found = [(int(report.key), number) for report, number in self.reports]
        self.assertEqual(found, [(number, number) for number in range(300)])

    def test_a_failed_attempt_counts_in_the_one_report(self):
        def late():
            with mock.patch.object(direct_gets, "get", lambda *_: sleep(0.2)):
                self.direct.get("key")

        (report,) = self.reports_of(late)
        self.assertGreaterEqual(report.duration_seconds, 0.19)

    def test_an_interrupted_read_is_cancelled_and_a_bad_argument_is_no_call(self):
        def fail():
            self.assertRaises(TypeError, self.direct.get, None)
            with mock.patch.object(direct_gets, "get", side_effect=KeyboardInterrupt):
                self.assertRaises(KeyboardInterrupt, self.direct.get, "key")

        self.assertEqual([each.outcome for each in self.reports_of(fail)], ["cancelled"])

    def test_the_calls_of_the_hook_are_not_reported(self):
        def hook(report):
            keys.append(report.key)
            client.get("of the hook")

        keys, client = [], self.enterContext(super().connect(on_call=hook))
        self.until(sockets, lambda: (client.get("key"), thread_log.flush()))
        client.get("last")
        self.until(lambda: b"last" in keys)
        thread_log.flush()
        self.assertEqual({*keys}, {b"key", b"last"})

    def test_the_last_report_arrives_although_the_program_exits(self):
        program = """
calls.worker.loop.call_soon_threadsafe(time.sleep, 0.3)
kv.get("last")
"""
        hook = "on_call=lambda report: report.key == b'last' and print('reported'), timeout"
        self.assert_prints(WARM.replace("timeout", hook) % "" + program, "reported\n")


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

    def test_a_child_has_other_tags(self):
        program = """
from kvtwist.blocking.direct_socket import new_tag
reading, writing = os.pipe()
in_child(lambda: os.write(writing, new_tag()))
print(len({os.read(reading, 99), new_tag(), new_tag()}))
"""
        self.assert_prints(program, "3\n")

    def test_a_fork_in_c_at_any_line(self):
        # If the I/O thread asks for the GIL during a slow fork, CPython hangs in the child. It
        # waits until that thread, which the child lacks, has taken the GIL.
        # The long switch interval keeps that thread from asking.
        forks = "import ctypes; sys.setswitchinterval(60)" + FORKS % "ctypes.PyDLL(None).fork()"
        self.assert_prints(WARM % HASTE + PLACES + forks, "True\n")

    def test_the_dial_imports_nothing(self):
        """A child would inherit the lock of that import, and wait for it for ever."""
        program = """
kv = blocking.Client(peers, consistency="recent", timeout_seconds=20)
kv.put("key", "value")
kv.get("key")
before = {*sys.modules}
while not any(each.free for each in [*blocking.direct_gets._slots.values()]):
    kv.get("key")
print({*sys.modules} - before)
"""
        self.assert_prints(program, "set()\n")

    def test_an_error_at_any_line_arrives_unchanged(self):
        program = """
raised = []
def interrupt():
    raised.append(kind())
    raise raised[-1]
def get():
    try:
        assert kv.get("large").value == large
    except Exception as error:
        assert error is raised.pop()
    assert not raised
for kind in (ValueError, lambda: BlockingIOError(11, "again"), lambda: Unavailable("nested")):
    print(at_each_line(interrupt, get) > 50)
"""
        self.assert_prints(WARM % HASTE + PLACES + program, "True\n" * 3)

    def test_an_error_during_the_wake_up_of_the_io_thread_arrives(self):
        program = """
from unittest import mock
kv = blocking.Client(peers)
kv.get("key")
with mock.patch.object(blocking.calls.worker.loop, "_csock") as waking:
    waking.send.side_effect = TimeoutError("too late"), BlockingIOError(11, "full")
    print(fails(TimeoutError, lambda: kv.get("key")))
"""
        self.assert_prints(program, "too late\n")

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
        self.assert_prints(WARM % HASTE + program, "150\n")
