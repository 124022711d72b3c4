"""The benchmarks' ``--engine`` starts what it names. Their figures are not judged."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.databases import current_etcd
from tests.processes.nodes import CHECKOUT, environment
from tests.processes.postgresql import PostgresqlServer

SECONDS_MAX = 180.0
INCREMENTS = "transactions.py --rows increment-2 --clients 2 --seconds 0.05"


def run(command: str, checkout: Path = CHECKOUT) -> subprocess.CompletedProcess[str]:
    script, *arguments = command.split()
    return subprocess.run(
        (sys.executable, checkout / "benchmarks" / script, *arguments),
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        env=environment(),
        check=False,
    )


class BenchmarkTests(SynchronousTestCase):
    def output_of(self, command: str, missing: str = "") -> str:
        if missing:
            self.skipTest(missing)
        done = run(command)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def test_nodes_count_log_entries(self) -> None:
        row = r"\nincrement-2 +2 +\S+ +\S+ +\S+ +\d\.\d\d +\d+/\d+ +0  other key: p50"
        self.assertRegex(self.output_of(INCREMENTS), row)

    def test_gaps_are_sorted_by_their_ratio(self) -> None:
        command = "gaps.py --rounds 1 --seconds 0.05 cache.get.100.B kvredis.mget"
        output = self.output_of(command, "" if shutil.which("redis-server") else "needs Redis")
        ratios = [float(each) for each in re.findall(r" redis +([\d.]+) ", output)]
        self.assertEqual((len(ratios), ratios), (2, sorted(ratios, reverse=True)))

    def test_gateways_have_no_log_entries(self) -> None:
        row = r"\nincrement-2 +2 +\S+ +\S+ +\S+ +- +\d+/\d+ +0  other key: p50"
        said = subprocess.check_output((current_etcd(), "--version"), text=True)
        output = self.output_of(f"{INCREMENTS} --engine etcd")
        self.assertRegex(output, row)
        self.assertIn(f"\netcd: {said.split()[2]}\n", output)

    def test_a_missing_or_old_etcd_is_refused(self) -> None:
        checkout = Path(self.enterContext(TemporaryDirectory()))
        shutil.copytree(CHECKOUT / "benchmarks", checkout / "benchmarks")
        (checkout / "tests").symlink_to(CHECKOUT / "tests")
        (etcd := checkout / ".venv/current-etcd/etcd").parent.mkdir(parents=True)
        missing = run(f"{INCREMENTS} --engine etcd", checkout)
        etcd.write_text("#!/bin/sh\necho etcd Version: 3.4.23\n")
        etcd.chmod(0o755)
        old = run(f"{INCREMENTS} --engine etcd", checkout)
        for done, found in ((missing, "not installed"), (old, "3.4.23")):
            self.assertEqual(done.returncode, 1)
            self.assertRegex(done.stderr, f"^failed: .* is {found}: run .ci/current-etcd")

    def test_sizes_count_the_cpu_of_backends(self) -> None:
        """PostgreSQL's first process does none of the work."""
        command = "scale.py --engine postgresql --millions 0.001 --seconds 0.2"
        output = self.output_of(command, PostgresqlServer.missing())
        self.assertRegex(output, r"scans/s.*\n.*\n.*CPU of database, µs +[1-9]")
        self.assertRegex(output, r"seen to end, s +\d")

    def test_a_reboot_and_a_lost_disk(self) -> None:
        output = self.output_of(
            "scale.py --reboot --only one --millions 0.001 --missed 100 --seconds 0.05"
        )
        self.assertRegex(output, r"catch-up, s +\d(.*\n){3}.*it writes, MB +\d")
        self.assertRegex(output, r"full copy, s +\d")

    def test_the_process_pool_counts_the_cpu_of_grandchildren(self) -> None:
        """A job computes for 200 ms, and only the child of a guard does that."""
        output = self.output_of(
            "beside_queues.py --only kvcli-processes --rounds 1 --jobs 100 --compute 0.2"
        )
        self.assertRegex(output, r"\nkvcli-processes( +\S+){4} +\d{3,}\.")
        self.assertRegex(output, r"with any guard: [1-9]")

    def test_celery(self) -> None:
        output = self.output_of("beside_queues.py --only results-kvtwist --rounds 1 --jobs 300")
        self.assertRegex(output, r"\nresults-kvtwist +[1-9]")

    def test_a_django_page_has_one_miss(self) -> None:
        output = self.output_of("django_page.py --rounds 1 --seconds 0.05")
        for store in ("kvtwist", "recent", "redis", "postgresql"):
            for row, misses in (("page", 1), ("no miss", 0)):
                self.assertRegex(output, rf"\n{row} +{store} .* to \S+ +\S+ +{misses}\.00 ")

    def test_idle_connections_and_a_burst(self) -> None:
        idle = self.output_of("connections.py idle --clients 3 --seconds 0.05")
        self.assertRegex(idle, r"with 3 idle clients: nodes \d.*\nmemory")
        self.assertIn(
            "failures: 0\n", self.output_of("connections.py burst --clients 3 --timeout 30")
        )

    def test_memory_has_a_column_for_each_node(self) -> None:
        output = self.output_of("memory.py --nodes 2 --rounds 2")
        self.assertRegex(output, r"\n +27 +\d+( +[1-9]\d+){2}\n")

    def test_the_crowd_counts_the_election_after_a_kill(self) -> None:
        if len(os.sched_getaffinity(0)) < 2:
            self.skipTest("the crowd needs two cores")
        plot = Path(self.enterContext(TemporaryDirectory())) / "plot.svg"
        output = self.output_of(
            "overload.py --only crowd --crowd 4 --callers 3 --busy 0 --crowd-seconds 2 "
            f"--groups one --times 0.1 --kill --plot {plot}"
        )
        self.assertRegex(output, r"=one +put +4 +0.1x .* \d/\d/\d +[1-9]\d* +\d+/20\n")
        self.assertIn(">kvtwist --groups=one<", plot.read_text())

    def test_sharding_counts_the_work_of_each_node(self) -> None:
        """Of four nodes, three hold the only partition, and its leader does most for a get."""
        output = self.output_of("sharding.py --nodes 4 --partitions 1 --only get")
        (row,) = (line.split() for line in output.splitlines() if line.startswith("get "))
        busiest, _, total, _, sends, syncs = map(float, row[1:7])
        self.assertTrue(total / 2 < busiest < total, row)
        self.assertGreater(sends, 0)
        self.assertEqual(syncs, 0)

    def test_sharding_does_not_count_the_simulated_disk(self) -> None:
        output = self.output_of("sharding.py --nodes 1 --partitions 1 --only put --profile 999")
        self.assertIn("MultiRaft._turn", output)
        self.assertNotIn("SortedMap.put", output)
