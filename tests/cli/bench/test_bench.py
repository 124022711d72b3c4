"""``kvcli bench``: its pure parts, and whole runs against a cluster in virtual time."""

from __future__ import annotations

import json
import math
import signal
import sys
from collections import Counter
from collections.abc import Callable, Coroutine
from dataclasses import replace
from fractions import Fraction
from io import StringIO
from random import Random
from typing import Any

from click.testing import CliRunner, Result
from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.bench.bench import (
    DRAIN_SECONDS,
    PREPARE_KEYS,
    Load,
    bench,
    report_lines,
    report_object,
    run_bench,
)
from kvtwist.cli.bench.workload import LatencyHistogram, Tally, Workload, uniform, zipfian
from kvtwist.cli.program import Invocation, cli
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer
from kvtwist.client import Client, Record
from kvtwist.errors import KvtwistError, NoAnswer, TooLarge, Unavailable
from kvtwist.node.limits import Limits
from tests.cli.files.test_check import Terminal
from tests.cli.test_main import keep_signals
from tests.cluster import CLIENT_IP, PORT, MemoryCluster, ip_of
from tests.seeds import scaled
from tests.simulated import LATENCY_SECONDS

quickly = settings(deadline=None, max_examples=scaled(60))

sizes = st.integers(1, 50)
exponents = st.floats(0, 3)
chances = st.floats(0, 1, exclude_max=True)
times = st.floats(1e-6, 1e3)
LARGEST_CHANCE = math.nextafter(1.0, 0.0)


class UniformTests(SynchronousTestCase):
    """The uniform choice of keys."""

    @quickly
    @given(sizes)
    def test_every_number_as_often(self, size: int) -> None:
        """Every key is chosen equally often."""
        even = iter([(step + 0.5) / (4 * size) for step in range(4 * size)])
        draw = uniform(size, lambda: next(even))
        self.assertEqual(Counter(draw() for _ in range(4 * size)), dict.fromkeys(range(size), 4))


class ZipfTests(SynchronousTestCase):
    """The zipf distribution, where a few keys are popular."""

    @quickly
    @given(sizes, exponents)
    def test_frequencies(self, size: int, exponent: float) -> None:
        """Each key is chosen as often as the formula says, so results are comparable with other
        benchmarks. The random numbers are a grid, so each count is the exact expectation, give or
        take one."""
        draws = 2000
        even = iter([(step + 0.5) / draws for step in range(draws)])
        draw = zipfian(size, exponent, lambda: next(even))
        seen = Counter(draw() for _ in range(draws))
        total = math.fsum((number + 1) ** -exponent for number in range(size))
        for number in range(size):
            expected = draws * (number + 1) ** -exponent / total
            self.assertLessEqual(abs(seen[number] - expected), 1.001, number)

    @quickly
    @given(sizes, exponents, chances)
    @example(10, 0.99, LARGEST_CHANCE)
    @example(3, 0.0, LARGEST_CHANCE)
    @example(1, 0.99, 0.0)
    def test_bounds(self, size: int, exponent: float, random: float) -> None:
        """Only existing keys are chosen, for any random number."""
        self.assertIn(zipfian(size, exponent, lambda: random)(), range(size))

    def test_ycsb_default(self) -> None:
        """With 10,000 keys and exponent 0.99, the first key gets about a tenth of the load."""
        even = iter([(step + 0.5) / 20_000 for step in range(20_000)])
        draw = zipfian(10_000, 0.99, lambda: next(even))
        seen = Counter(draw() for _ in range(20_000))
        self.assertEqual(seen[0], round(20_000 * 0.097806))
        self.assertEqual(sum(seen[number] for number in range(100)), round(20_000 * 0.517839))


class HistogramTests(SynchronousTestCase):
    """Latencies."""

    @quickly
    @given(st.lists(times, min_size=1, max_size=300), st.sampled_from(["50", "90", "99", "99.9"]))
    @example([1e-6], "50")
    @example([1e3], "99")
    def test_percentiles(self, seconds: list[float], percent: str) -> None:
        """The error of a percentile is at most 1 %, for any latencies."""
        histogram = filled(seconds)
        rank = math.ceil(Fraction(percent) * len(seconds) / 100)
        exact = sorted(seconds)[rank - 1]
        read = histogram.percentile_seconds(float(percent))
        self.assertLessEqual(abs(read - exact), 0.01 * exact)
        self.assertLessEqual(read, histogram.seconds_max)

    @quickly
    @given(st.lists(times, min_size=1))
    def test_exact_figures(self, seconds: list[float]) -> None:
        """Count, mean and maximum are exact."""
        histogram = filled(seconds)
        self.assertEqual((histogram.count, histogram.seconds_max), (len(seconds), max(seconds)))
        mean = math.fsum(seconds) / len(seconds)
        self.assertAlmostEqual(histogram.mean_seconds() / mean, 1.0)

    def test_times_out_of_range(self) -> None:
        """Latencies of 0 or of days are counted too."""
        histogram = filled([0.0, 1e-9, 1e9])
        self.assertEqual((histogram.count, histogram.seconds_max), (3, 1e9))
        self.assertLess(histogram.percentile_seconds(50), 1.02e-6)
        self.assertGreater(histogram.percentile_seconds(99), 0.99e3)

    def test_no_time(self) -> None:
        """A run in which every operation failed still has a report."""
        self.assertEqual(LatencyHistogram().percentile_seconds(50), 0.0)
        self.assertEqual(LatencyHistogram().mean_seconds(), 0.0)

    def test_memory(self) -> None:
        """The memory stays the same, however many latencies are added."""
        random = Random(1).random
        histogram = filled(10 ** (random() * 12 - 7) for _ in range(20_000))
        self.assertLess(sum(map(sys.getsizeof, vars(histogram).values())), 9000)


class TallyTests(SynchronousTestCase):
    """The counts of results."""

    def test_failed_writes(self) -> None:
        """Only writes that certainly changed nothing count as not done."""
        tally = Tally("put", writes=True)
        for error in (Unavailable("a"), TooLarge("b"), NoAnswer("c"), KvtwistError("d")):
            tally.failed(error)
        self.assertEqual((tally.not_done, tally.unknown, tally.done), (2, 2, 0))

    def test_failed_reads(self) -> None:
        """A failed read is never unknown, because it changes nothing."""
        tally = Tally("get", writes=False)
        tally.failed(NoAnswer("no answer"))
        self.assertEqual((tally.not_done, tally.unknown), (1, 0))

    def test_first_of_each_kind(self) -> None:
        """Thousands of errors become one line for each kind: the number, and the first message."""
        tally = Tally("put", writes=True)
        for at in range(1000):
            tally.failed(Unavailable(f"number\n {at}"))
            tally.failed(TooLarge(f"large {at}"))
        problems = {name: (one.count, one.first) for name, one in tally.problems.items()}
        expected = {"Unavailable": (1000, "number 0"), "TooLarge": (1000, "large 0")}
        self.assertEqual(problems, expected)

    def test_abandoned(self) -> None:
        """A put that is in flight at the end counts as unknown."""
        for writes, expected in ((True, (0, 6)), (False, (6, 0))):
            tally = Tally("any", writes)
            tally.started = 10
            tally.latencies.add(0.1)
            tally.latencies.add(0.1)
            tally.failed(Unavailable())
            tally.failed(Unavailable())
            tally.abandon()
            not_done, unknown = expected
            self.assertEqual((tally.not_done, tally.unknown), (not_done + 2, unknown))
            tally.abandon()
            self.assertEqual(tally.not_done + tally.unknown, 8)


class Watched(Client):
    """A client that records all requests."""

    def __init__(self, reactor: Any, peers: list[str], timeout_seconds: float) -> None:
        super().__init__(
            reactor, peers, timeout_seconds=timeout_seconds, insecure=True, random=lambda: 0.5
        )
        self.asked: list[tuple[str, bytes]] = []
        self.values: set[bytes] = set()
        self.many: list[int] = []
        self.in_flight = 0
        self.in_flight_max = 0

    def get(self, key: bytes | str, **_: Any) -> Deferred[Record | None]:
        return self.noted("get", key, super().get(key))

    def put(self, key: bytes | str, value: bytes | str, **_: Any) -> Deferred[int]:
        assert isinstance(value, bytes)
        self.values.add(value)
        return self.noted("put", key, super().put(key, value))

    def put_many(self, mapping: Any, **_: Any) -> Deferred[Any]:
        self.many.append(len(mapping))
        return super().put_many(mapping)

    def noted(self, name: str, key: bytes | str, answer: Deferred[Any]) -> Deferred[Any]:
        """Count the request as in flight until *answer* fires."""
        assert isinstance(key, bytes)
        self.asked.append((name, key))
        self.in_flight += 1
        self.in_flight_max = max(self.in_flight_max, self.in_flight)

        def ended(result: Any) -> Any:
            self.in_flight -= 1
            return result

        return answer.addBoth(ended)


class ClusterTestCase(SynchronousTestCase):
    """Runs a load against three nodes in virtual time."""

    def setUp(self) -> None:
        self.cluster = MemoryCluster(limits=Limits(value_bytes_max=1000))
        self.cluster.found()
        self.host = self.cluster.network.host(CLIENT_IP)
        self.output, self.errors = StringIO(), StringIO()
        self.patch(sys, "stdout", self.output)
        self.patch(sys, "stderr", self.errors)
        self.terminal = Terminal()
        self.client = self.new_client()

    def new_client(self, timeout_seconds: float = 1.0) -> Watched:
        """Return another client that knows all nodes."""
        peers = [f"{ip_of(number)}:{PORT}" for number in (1, 2, 3)]
        return Watched(self.host, peers, timeout_seconds)

    def load(self, **wanted: Any) -> Load:
        """Return a short run. Arguments change its workload."""
        defaults: dict[str, Any] = {"in_flight": 4, "keys": 20, "seconds": None, "seed": 7}
        return Load(self.client, Workload(**(defaults | wanted)), self.host)

    def begin(self, load: Load, as_json: bool = False, terminal: bool = False) -> Deferred[int]:
        """Start *load* and its report."""
        progress = ProgressLine(self.terminal if terminal else StringIO())
        return Deferred.fromCoroutine(bench(load, Printer(as_json), self.host, progress))

    def result(self, work: Deferred[int], seconds: float = 60.0) -> int:
        """Let time pass until the report is printed. Return the exit code."""
        status: int = self.cluster.network.result_of(work, seconds)
        return status

    def run_to_end(self, load: Load, as_json: bool = False) -> int:
        """Run *load* to its end, and return the exit code."""
        return self.result(self.begin(load, as_json))

    def assert_between(self, actual: float, low: float, high: float) -> None:
        self.assertGreaterEqual(actual, low)
        self.assertLessEqual(actual, high)

    def printed(self) -> dict[str, Any]:
        """Return the only JSON object on standard output."""
        self.assertEqual(self.output.getvalue().count("\n"), 1)
        said: dict[str, Any] = json.loads(self.output.getvalue())
        return said


class LoadTests(ClusterTestCase):
    """The operations that are sent, and the duration."""

    def test_count(self) -> None:
        """``--count`` is exact, for any number of operations in flight."""
        for in_flight in (1, 7, 100):
            load = self.load(count=50, in_flight=in_flight)
            self.assertEqual(self.run_to_end(load), 0)
            self.assertEqual((load.gets.done + load.puts.done, load.failed), (50, 0))

    def test_in_flight(self) -> None:
        """Exactly ``--in-flight`` operations are in flight."""
        self.run_to_end(self.load(count=100, in_flight=9, read_share=0))
        self.assertEqual((self.client.in_flight_max, self.client.in_flight), (9, 0))

    def test_seconds(self) -> None:
        """``--seconds`` ends the run. Operations in flight are still waited for."""
        load = self.load(seconds=3.0, read_share=0)
        began = self.host.seconds()
        self.run_to_end(load)
        self.assert_between(load.elapsed_seconds, 3.0, 3.1)
        self.assert_between(self.host.seconds() - began, 3.0, 3.2)
        self.assertEqual(load.puts.done, load.puts.started)

    def test_seconds_and_count(self) -> None:
        """The run ends at the limit that is reached first."""
        soon, late = self.load(seconds=0.5, count=10**9), self.load(seconds=1000.0, count=10)
        self.run_to_end(soon)
        self.run_to_end(late)
        self.assert_between(soon.elapsed_seconds, 0.5, 0.6)
        self.assertEqual(late.answered, 10)

    def test_latencies(self) -> None:
        """A latency is the time from request to answer. Here it is twice the network's latency,
        because the client asks the owner directly, and nodes need no time."""
        self.run_to_end(self.load(count=20, in_flight=20))  # every link is up from here on
        load = self.load(count=200, prepare=False)
        self.run_to_end(load)
        for tally in (load.gets, load.puts):
            self.assertAlmostEqual(tally.latencies.mean_seconds(), 2 * LATENCY_SECONDS)
            self.assertAlmostEqual(tally.latencies.seconds_max, 2 * LATENCY_SECONDS)
        expected = 4 / (2 * LATENCY_SECONDS)
        self.assertAlmostEqual(load.answered / load.elapsed_seconds / expected, 1.0)

    def test_gets_find_their_keys(self) -> None:
        """All keys are written before gets are measured."""
        load = self.load(count=100, read_share=1, keys=PREPARE_KEYS + 3)
        self.assertEqual(self.run_to_end(load), 0)
        self.assertEqual((load.gets.done, load.gets.not_found), (100, 0))
        self.assertEqual(self.client.many, [PREPARE_KEYS, 3])
        self.assertEqual({name for name, _ in self.client.asked}, {"get"})

    def test_existing_values_stay(self) -> None:
        wait = self.cluster.network.result_of
        wait(self.client.put(b"user:3", b"alice"))
        self.assertEqual(self.run_to_end(self.load(count=9, read_share=1, prefix=b"user:")), 0)
        self.assertEqual(wait(self.client.get(b"user:3")).value, b"alice")
        self.assertEqual(wait(self.client.count(b"user:")), 20)

    def reported_sizes(self, **changes: Any) -> tuple[Any, ...]:
        """Run gets. Returns the usual, least and greatest size in JSON, and those in the text."""
        load = self.load(**{"count": 200, "read_share": 1, **changes})
        self.assertEqual(self.run_to_end(load), 0)
        workload = report_object(load)["workload"]
        sizes = (workload.get(f"value_bytes{end}") for end in ("", "_min", "_max"))
        return *sizes, report_lines(load)[0].rpartition("), ")[2]

    def test_own_keys_of_another_size_are_rewritten(self) -> None:
        for size in (10, 500, 0):
            reported = self.reported_sizes(value_bytes=size)
            stored = self.cluster.network.result_of(self.client.get(b"bench:0"))
            self.assertEqual(len(stored.value), size)
            self.assertEqual(reported, (size, size, size, f"values of {size} bytes"))
        self.assertEqual(self.errors.getvalue(), "")

    def test_the_report_has_the_size_that_was_read(self) -> None:
        for prefix, prepare in ((b"user:", True), (b"bench:", False)):
            self.reported_sizes(prefix=prefix, value_bytes=10)
            reported = self.reported_sizes(prefix=prefix, value_bytes=500, prepare=prepare)
            self.assertEqual(reported, (10, 10, 10, "values of 10 bytes"))
        self.assertEqual(self.errors.getvalue().count("200 gets read another size than"), 2)

    def test_the_report_has_the_range_of_several_sizes(self) -> None:
        self.cluster.network.result_of(self.client.put(b"user:3", b"alice"))
        self.assertEqual(
            self.reported_sizes(prefix=b"user:"), (100, 5, 100, "values of 5 to 100 bytes")
        )
        self.assertEqual(
            self.reported_sizes(prefix=b"user:", read_share=0, value_bytes=7),
            (7, 7, 7, "values of 7 bytes"),
        )

    def test_gets_that_find_nothing_have_no_size(self) -> None:
        self.assertEqual(self.reported_sizes(prepare=False), (None, None, None, "no values"))

    def test_a_key_that_appears_during_the_preparation_stays(self) -> None:
        get_many = self.client.get_many

        async def read_then_create(keys: Any) -> Any:
            found = await get_many(keys)
            await self.client.put(b"user:3", b"alice")
            return found

        self.patch(self.client, "get_many", read_then_create)
        self.run_to_end(self.load(count=1, read_share=1, prefix=b"user:"))
        self.assertEqual(self.cluster.network.result_of(self.client.get(b"user:3")).value, b"alice")

    def test_no_prepare(self) -> None:
        """``--no-prepare`` writes no keys before. A get of a missing key counts as done."""
        load = self.load(count=30, read_share=1, prepare=False)
        self.assertEqual(self.run_to_end(load), 0)
        self.assertEqual((load.gets.done, load.gets.not_found, load.failed), (0, 30, 0))
        self.assertEqual(self.client.many, [])

    def test_puts_need_no_preparation(self) -> None:
        """A workload of puts writes no keys before the measurement."""
        load = self.load(count=30, read_share=0)
        self.run_to_end(load)
        self.assertEqual((self.client.many, load.puts.done), ([], 30))

    def test_mixed(self) -> None:
        """``--read-share`` sets the share of gets."""
        load = self.load(count=2000, read_share=0.2)
        self.run_to_end(load)
        self.assert_between(load.gets.done, 350, 450)
        self.assertEqual(load.gets.done + load.puts.done, 2000)

    def test_keys_and_values(self) -> None:
        """Only keys with the prefix are written, so a cluster with data can be measured."""
        self.run_to_end(self.load(count=400, read_share=0, keys=5, prefix=b"p:", value_bytes=77))
        self.assertEqual({key for _, key in self.client.asked}, {b"p:%d" % at for at in range(5)})
        self.assertEqual([len(value) for value in self.client.values], [77])

    def test_zipf(self) -> None:
        """``--distribution zipf`` has popular keys, and ``uniform`` has none."""
        self.run_to_end(self.load(count=500, read_share=0, zipf_exponent=1.5))
        skewed = Counter(self.client.asked)
        self.client = self.new_client()
        self.run_to_end(self.load(count=500, read_share=0))
        even = Counter(self.client.asked)
        self.assertGreater(skewed["put", b"bench:0"], 150)
        self.assertLess(max(even.values()), 60)

    def test_seed(self) -> None:
        """The same seed sends the same operations; another seed sends others."""
        asked = []
        for seed in (1, 1, 2):
            self.client = self.new_client()
            self.run_to_end(self.load(count=100, seed=seed))
            asked.append((self.client.asked, self.client.values))
        self.assertEqual(asked[0], asked[1])
        self.assertNotEqual(asked[0], asked[2])


class ProblemTests(ClusterTestCase):
    """Load on clusters that fail."""

    def test_crashed_before(self) -> None:
        """Errors are counted and do not end the run. The exit code is 3 if operations were not
        done."""
        self.cluster.crash(2)
        load = self.load(seconds=2.0, prepare=False, in_flight=8)
        self.assertEqual(self.run_to_end(load), 3)
        self.assertGreater(load.answered, 0)
        self.assertGreater(load.gets.not_done, 0)
        self.assertGreater(load.puts.not_done, 0)
        self.assertEqual(load.puts.unknown, 0)
        self.assertRegex(self.output.getvalue(), r"\nput: \d+ not done, Unavailable; the first: .*")
        self.assertEqual(self.output.getvalue().count("Unavailable"), 2)
        self.assertEqual(self.errors.getvalue(), "")

    def test_crashed_meanwhile(self) -> None:
        """Writes in flight to a node that crashes count as unknown, and the exit code is 5."""
        load = self.load(seconds=2.0, read_share=0, in_flight=30)
        work = self.begin(load, as_json=True)
        self.cluster.run(0.3)
        self.cluster.crash(2)
        self.assertEqual(self.result(work), 5)
        puts = self.printed()["operations"]["put"]
        self.assertEqual(list(puts["unknown"]), ["NoAnswer"])
        self.assertEqual(sum(puts["unknown"].values()), load.puts.unknown)
        self.assertGreater(load.puts.unknown, 0)
        self.assertEqual(list(puts["not_done"]), ["Unavailable"])
        self.assertIn("lost", puts["first_errors"]["NoAnswer"])
        self.assertEqual(puts["done"] + load.failed, load.puts.started)

    def test_times_of_failures(self) -> None:
        """Failed operations add no latency."""
        self.cluster.crash(2)
        load = self.load(seconds=2.0, prepare=False)
        self.run_to_end(load)
        self.assertLess(load.puts.latencies.seconds_max, 1.0)
        self.assertEqual(load.puts.latencies.count + load.puts.not_done, load.puts.started)

    def test_refused(self) -> None:
        """If values exceed the limit, the report shows the error once, with the name of the
        setting."""
        load = self.load(count=40, read_share=0, value_bytes=1001)
        self.assertEqual(self.run_to_end(load), 3)
        self.assertEqual(load.puts.not_done, 40)
        self.assertEqual(self.output.getvalue().count("value_bytes_max"), 1)

    def test_preparation_fails(self) -> None:
        """If the keys cannot be written before, nothing is measured. The exit code is that of the
        failed puts."""
        self.assertEqual(self.run_to_end(self.load(count=10, value_bytes=1001)), 4)
        self.cluster.crash(2)
        self.assertEqual(self.run_to_end(self.load(count=10)), 3)
        self.assertEqual(self.output.getvalue(), "")
        self.assertEqual(self.errors.getvalue().count("the keys to read could not be written"), 2)
        self.assertIn("20 of 20 keys failed", self.errors.getvalue())

    def test_no_cluster(self) -> None:
        """Without a cluster, the run ends after one timeout, and not with a report of errors."""
        for number in (1, 2, 3):
            self.cluster.crash(number)
        work = self.begin(self.load(seconds=100.0))
        self.assertRaises(Unavailable, self.result, work, 2.1)


class InterruptionTests(ClusterTestCase):
    """Ctrl-C."""

    def test_results_so_far(self) -> None:
        """Ctrl-C prints the results so far, within a short time."""
        load = self.load(seconds=1000.0)
        work = self.begin(load)
        self.cluster.run(1.0)
        load.interrupt()
        self.assertEqual(self.result(work, 0.05), 0)
        self.assertGreater(load.answered, 1000)
        self.assertIn(", interrupted: ", self.output.getvalue())

    def test_a_node_that_is_silent(self) -> None:
        """A silent node delays the report by one second, not by a timeout. Writes that it has not
        answered count as unknown. Later answers change nothing."""
        self.client = self.new_client(timeout_seconds=10.0)
        load = self.load(seconds=1000.0, in_flight=20)
        work = self.begin(load)
        self.cluster.run(0.5)
        silent = self.cluster.network.host(ip_of(2))
        silent.freeze()
        self.cluster.run(0.5)
        load.interrupt()
        self.assertEqual(self.result(work, DRAIN_SECONDS + 0.05), 5)
        self.assertEqual((load.gets.not_done + load.puts.unknown, self.client.in_flight), (20, 20))
        self.assertIn("unknown, Interrupted; the first: ", self.output.getvalue())
        asked = len(self.client.asked)
        silent.thaw()
        self.cluster.run(10.0)
        self.assertEqual((self.client.in_flight, len(self.client.asked)), (0, asked))

    def test_during_the_preparation(self) -> None:
        """If nothing was measured, there is no table, and the exit code is not 0."""
        load = self.load(count=10, keys=100_000)
        work = self.begin(load)
        self.cluster.run(0.02)
        load.interrupt()
        self.assertEqual(self.result(work), 3)
        self.assertLess(load.prepared, 50_000)
        self.assertEqual(self.output.getvalue(), "interrupted before anything was measured\n")


class ProcessTests(ClusterTestCase):
    """The exit code of the process."""

    def status_of(self, peers: str, count: int = 10) -> int:
        """Run ``kvcli bench`` on the client's host, and return its exit code."""
        works: list[Callable[[Any], Coroutine[Any, Any, int]]] = []
        keep_signals(self)
        self.patch(sys.modules["kvtwist.cli.bench.bench"], "run", works.append)
        invocation = Invocation(peers, 1.0, Printer(as_json=False), insecure=True)
        run_bench(invocation.client, invocation.printer, Workload(count=count, keys=5))
        ended = Deferred.fromCoroutine(works[0](self.host))
        code = self.cluster.network.result_of(ended)
        assert isinstance(code, int)
        return code

    def test_done(self) -> None:
        """If all operations were done, the exit code is 0."""
        self.assertEqual(self.status_of(f"{ip_of(1)}:{PORT}"), 0)
        self.assertIn("10 operations in ", self.output.getvalue())

    def test_interrupted(self) -> None:
        """SIGINT ends the run with a report."""
        self.host.callLater(1.0, signal.raise_signal, signal.SIGINT)
        self.assertEqual(self.status_of(f"{ip_of(1)}:{PORT}", count=10_000_000), 0)
        self.assertIn(", interrupted: ", self.output.getvalue())

    def test_unreachable(self) -> None:
        """If no node can be reached, one line gives the reason."""
        self.assertEqual(self.status_of(f"{ip_of(9)}:{PORT}"), 3)
        self.assertRegex(self.errors.getvalue(), r"^kvcli: .*connection refused.*\n$")

    def test_peers_that_cannot_be_read(self) -> None:
        """Wrong ``--peers`` are one line, and exit code 2."""
        self.assertEqual(self.status_of("nonsense"), 2)
        self.assertEqual(self.errors.getvalue().count("\n"), 1)


class ReportTests(ClusterTestCase):
    """The report."""

    def test_text(self) -> None:
        """The whole report. In virtual time its figures are always the same."""
        self.run_to_end(self.load(count=20, in_flight=20))  # every link is up from here on
        self.output.truncate(0)
        self.output.seek(0)
        self.run_to_end(self.load(count=2400, read_share=0.25, zipf_exponent=0.99))
        self.assertEqual(
            self.output.getvalue(),
            "25% gets, 4 in flight, 20 keys (zipf 0.99), values of 100 bytes\n"
            "not durable: values are in the memory of one node\n"
            "2,400 operations in 1.20 s: 2,000 per second\n"
            "\n"
            "OPERATION  PER SECOND   DONE  NOT FOUND  NOT DONE  UNKNOWN\n"
            "get               544    653          0         0        0\n"
            "put             1,456  1,747          0         0        0\n"
            "\n"
            "LATENCY, MS  MEAN   P50   P90   P99  P99.9   MAX\n"
            "get          2.00  1.99  1.99  1.99   1.99  2.00\n"
            "put          2.00  1.99  1.99  1.99   1.99  2.00\n",
        )

    def test_what_a_put_means(self) -> None:
        """The report tells on how many disks a put is synced, because only such figures are
        comparable."""
        for durable, replicas, line in (
            (False, 3, "not durable: values are in the memory of one node"),
            (True, 1, "durable: a put is synced to the disk of one node before it is answered"),
            (True, 3, "durable: a put is synced to 2 of 3 disks before it is answered"),
            (True, 4, "durable: a put is synced to 3 of 4 disks before it is answered"),
        ):
            load = self.load(count=4)
            self.run_to_end(load)
            assert load.partition_map is not None
            settings = replace(load.partition_map.settings, durable=durable)
            row = (load.partition_map.members[0],) * replicas
            load.partition_map = replace(load.partition_map, settings=settings, replicas=(row,))
            self.assertEqual(report_lines(load)[1], line)
            said = report_object(load)
            self.assertEqual(
                (said["durable"], said["replicas"]), (durable, replicas if durable else 1)
            )

    def test_no_time_for_anything(self) -> None:
        """If the time is too short for any operation, the report says so."""
        self.assertEqual(self.run_to_end(self.load(seconds=1e-300)), 3)
        said = "nothing was measured: the time was too short\n"
        self.assertEqual(self.output.getvalue(), said)

    def test_json(self) -> None:
        """The JSON object has every figure."""
        load = self.load(count=300, read_share=1, prefix=b"\xff:")
        self.assertEqual(self.run_to_end(load, as_json=True), 0)
        said = self.printed()
        self.assertEqual(said["workload"]["prefix_base64"], "/zo=")
        self.assertEqual(said["workload"]["count"], 300)
        self.assertEqual((said["interrupted"], said["keys_prepared"]), (False, 20))
        self.assertEqual(list(said["operations"]), ["get"])
        gets = said["operations"]["get"]
        figures = ["p50", "p90", "p99", "p99.9", "max"]
        self.assertEqual(list(gets["latency_ms"]), ["mean", *figures])
        rising = [gets["latency_ms"][name] for name in figures]
        self.assertEqual(rising, sorted(rising))
        self.assertEqual((gets["done"], gets["not_found"]), (300, 0))
        self.assertEqual((gets["not_done"], gets["unknown"], gets["first_errors"]), ({}, {}, {}))
        self.assertAlmostEqual(said["operations_per_second"] * said["seconds"], 300, delta=1)

    def test_json_without_an_answer(self) -> None:
        """Without answers, the latencies are ``null`` and not 0."""
        self.run_to_end(self.load(count=4, read_share=0, value_bytes=1001), as_json=True)
        puts = self.printed()["operations"]["put"]
        self.assertEqual((puts["latency_ms"], puts["not_done"]), (None, {"TooLarge": 4}))

    def test_progress(self) -> None:
        """A terminal shows one line that is updated each second, and removed at the end."""
        load = self.load(seconds=3.5, read_share=0)
        self.result(self.begin(load, terminal=True))
        first, *lines, wiped, end = self.terminal.getvalue().split("\r")[1:]
        self.assertEqual(first, "reaching the cluster")
        self.assertEqual(len(lines), 3)
        for at, line in enumerate(lines, start=1):
            self.assertRegex(line, rf"^{at} of 3.5 s, [\d,]+ operations: [12],\d+ per second *$")
        self.assertEqual((wiped.strip(), end), ("", ""))
        self.assertEqual(len(wiped), len(lines[-1]))
        self.assertNotIn("\n", self.terminal.getvalue())

    def test_progress_of_preparation_and_failures(self) -> None:
        """The progress line shows the preparation, the current rate, and failures."""
        self.client = self.new_client(timeout_seconds=3.0)
        load = self.load(seconds=12.0, count=10**6, keys=5000, in_flight=8)
        work = self.begin(load, terminal=True)
        silent = self.cluster.network.host(ip_of(2))
        while not load.prepared:
            self.cluster.run(LATENCY_SECONDS)
        silent.freeze()
        self.cluster.run(1.5)
        silent.thaw()
        self.cluster.run(1.0)
        self.cluster.crash(2)
        self.cluster.run(4.0)
        load.interrupt()
        self.result(work)
        shown = self.terminal.getvalue()
        self.assertRegex(shown, r"\rwriting keys: [1-4],000 of 5,000 *\r")
        self.assertRegex(
            shown, r"\r\d of 12 s, [\d,]+ of 1,000,000 operations: [\d,]+ per second, \d+ failed"
        )
        self.assertIn(" operations: 0 per second", shown)  # of the last second, not of the run
        self.assertIn("\rinterrupted: waiting for the last answers", shown)

    def test_no_terminal(self) -> None:
        """Without a terminal there is no progress line."""
        self.run_to_end(self.load(count=10))
        self.assertEqual(self.errors.getvalue(), "")


class CommandLineTests(SynchronousTestCase):
    """The options of ``kvcli bench``."""

    def setUp(self) -> None:
        self.runs: list[tuple[Any, ...]] = []
        self.patch(
            sys.modules["kvtwist.cli.bench.bench"], "run_bench", lambda *a: self.runs.append(a)
        )

    def invoke(self, *arguments: str) -> Result:
        return CliRunner().invoke(cli, arguments)

    def workload(self, *arguments: str) -> Workload:
        """Return the workload that ``kvcli bench`` makes from *arguments*."""
        done = self.invoke("bench", *arguments)
        self.assertEqual((done.exit_code, done.output), (0, ""))
        workload: Workload = self.runs.pop()[2]
        return workload

    def test_defaults(self) -> None:
        """The defaults are those of the help."""
        self.assertEqual(
            self.workload(),
            Workload(
                read_share=0.5,
                in_flight=64,
                value_bytes=100,
                keys=10_000,
                prefix=b"bench:",
                zipf_exponent=None,
                seconds=10.0,
                count=None,
                seed=1,
                prepare=True,
            ),
        )

    def test_options(self) -> None:
        """Each option reaches the workload."""
        given = (
            "--workload=mixed --read-share=0.9 --in-flight=5 --value-bytes=0 --keys=3 --prefix=x "
            "--distribution=zipf --zipf-exponent=1.2 --seconds=2.5 --count=9 --seed=4 "
            "--no-prepare --yes"
        )
        self.assertEqual(
            self.workload(*given.split()),
            Workload(0.9, 5, 0, 3, b"x", 1.2, 2.5, 9, 4, prepare=False),
        )

    def test_workloads_and_limits(self) -> None:
        """``--workload`` sets the share of gets. With only ``--count`` there is no time limit."""
        self.assertEqual(self.workload("--workload=get").read_share, 1.0)
        self.assertEqual(self.workload("--workload=put").read_share, 0.0)
        self.assertEqual(self.workload("--distribution=zipf").zipf_exponent, 0.99)
        self.assertIsNone(self.workload("--count=5").seconds)
        self.assertEqual(self.workload("--count=5", "--seconds=3").seconds, 3.0)

    def test_options_before_the_command(self) -> None:
        """``--peers``, ``--timeout`` and ``--json`` work as everywhere."""
        self.invoke("--peers=:1,:2", "--timeout=2", "bench", "--json")
        make_client, printer, _ = self.runs.pop()
        invocation = make_client.__self__
        self.assertEqual((invocation.peers, invocation.timeout_seconds), (":1,:2", 2.0))
        self.assertTrue(printer.as_json)

    def test_usage(self) -> None:
        """Impossible options are refused with exit code 2."""
        for wrong in (
            ("--workload=put", "--read-share=0.5"),
            ("--zipf-exponent=1",),
            ("--seconds=0",),
            ("--seconds=nan",),
            ("--seconds=inf",),
            ("--count=0",),
            ("--in-flight=0",),
            ("--keys=0",),
            ("--read-share=1.1",),
            ("--read-share=nan",),
            ("--distribution=zipf", "--zipf-exponent=nan"),
            ("--workload=scan",),
        ):
            self.assertEqual(self.invoke("bench", *wrong).exit_code, 2, wrong)
        self.assertEqual(self.runs, [])

    def test_help(self) -> None:
        """The help has examples, and warns that old values are overwritten."""
        said = self.invoke("bench", "--help").output
        self.assertIn("kvcli bench --workload=get --in-flight=256 --seconds=30\n", said)
        self.assertIn("OVERWRITTEN", said)


def filled(seconds: Any) -> LatencyHistogram:
    """Return a histogram of *seconds*."""
    histogram = LatencyHistogram()
    for one in seconds:
        histogram.add(one)
    return histogram
