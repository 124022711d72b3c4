"""The rare endings of a run are reached, and the check of status is not blind."""

from __future__ import annotations

from itertools import product

from kvtwist.testing.disk import DiskQuality, full
from kvtwist.testing.garbage import uncollected
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.plan import Plan
from tests.simulation.nodes.simulation import Simulation
from tests.simulation.nodes.test_simulation import RunCase
from tests.simulation.results import Failure


class AccidentTests(RunCase):
    def counts(self, seed, fault, **more):
        return self.counts_of(Plan(seed, faults=(fault,), clients=1, think_seconds=0.5, **more))

    def counts_of(self, plan):
        with uncollected():
            try:
                return Simulation(plan).run().counts
            except Failure as failure:
                wrong = str(failure)
                self.flushLoggedErrors(Violation)  # a node may have caught it, too
        raise self.failureException(wrong)

    def test_salvage(self):
        runs = (self.counts(seed, "double_fault", partitions=1) for seed in range(10))
        self.assertTrue(any(each["runs that end with salvage"] for each in runs))

    def test_recent_reads_at_frozen_leaders(self):
        """A window that never ends passes about every second seed."""
        plan = {"faults": ("leader_freeze",), "partitions": 1, "chaos_seconds": 6.0}
        runs = [self.counts_of(Plan(seed, **plan)) for seed in (2, 0, 4)]
        self.assertTrue(any(each["recent reads at a replaced leader"] for each in runs))

    def test_full_disk(self):
        counts = self.counts(0, "disk_stays_full", nodes=4, chaos_seconds=4.0)
        self.assertEqual(counts["fault: left with a full disk"], 1)

    def test_a_member_is_given_up(self):
        plan = {"nodes": 4, "changes": ("absence",), "chaos_seconds": 9.0, "fault_seconds": 60.0}
        self.assertGreater(self.counts(0, "client_crash", **plan)["members: active to lost"], 0)

    def test_lone_replicas_on_disks_that_fill(self):
        plan = {"replicas": 1, "partitions": 8, "chaos_seconds": 3.0}
        for seed in range(1, 4):
            counts = self.counts(seed, "client_crash", once=("busy_disks_fill",), **plan)
            self.assertGreater(counts["fault: disk_full"], 0)

    def test_a_quick_reelection(self):
        plan = {"once": ("reelection",), "partitions": 1, "chaos_seconds": 5.0}
        for seed in range(4):  # a forgotten proposal passes about one seed in six
            self.assertEqual(self.counts(seed, "client_crash", **plan)["fault: reelection"], 1)

    def test_late_reads(self):
        disks = DiskQuality(cold=0.5, late=0.5, late_seconds=1.0)
        # Puts rarely wait for a fetch. With mostly counters, a stale one passes one seed in four.
        for (keys, counters), seed in product(((1, 8), (8, 4)), range(4, 7)):
            load = {"keys": keys, "counters": counters, "lanes": 3, "chaos_seconds": 4.0}
            plan = Plan(seed, partitions=1, disks=disks, recent_bytes=0, **load)
            self.assertGreater(self.counts_of(plan)["disk: late reads"], 0)

    def test_a_clone(self):
        counts = self.counts(0, "client_crash", once=("clone",), partitions=1, chaos_seconds=6.0)
        self.assertGreater(counts["fault: clone: call"], 0)

    def test_a_lone_host(self):
        plan = {"once": ("lone_host",), "partitions": 1, "chaos_seconds": 5.0}
        for seed in range(6):  # the lone host is the nearest in under half of all seeds
            counts = self.counts(seed, "client_crash", **plan)
            self.assertGreater(counts["fault: lone_host: choice"], 0)

    def test_a_switch_with_an_empty_voter(self):
        """In about one seed of six, the outrun node catches up in time to report."""
        short_logs = {"log_entries_max": 4, "log_held_times": 1, "catch_up_bytes": 0}
        load = {"clients": 1, "think_seconds": 0.03, "chaos_seconds": 9.0}
        cluster = {
            "groups": "one",
            "partitions": 2,
            "look_ticks": 2,
            "snapshot_piece_bytes": 1 << 18,
        }
        faults = {"faults": ("client_crash",), "fault_seconds": 2.0, "once": ("outrun_copy",)}
        plans = (Plan(seed, **short_logs, **load, **cluster, **faults) for seed in range(3))
        runs = [*map(self.counts_of, plans)]
        self.assertTrue(any(each["layout: empty voters"] for each in runs))

    def test_a_disk_that_stays_slow(self):
        counts = self.counts(2, "far", chaos_seconds=0.5, lasting=("slow_disk",))  # 0.7 s
        self.assertEqual(counts["fault: lasting: slow_disk"], 1)

    def test_a_disk_that_is_taken_out_recovers_too(self):
        """It can be put back after the last fault."""
        simulation = Simulation(Plan(0, faults=("far",), clients=1, chaos_seconds=0.5))
        disk = simulation.machines[0].empty_disk()
        disk.slow_seconds, disk.problem = 1.0, full()
        simulation.nemesis.operator._other_disks["node-1"] = [disk]
        with uncollected():
            simulation.run()
        self.assertEqual((disk.slow_seconds, disk.problem), (0.0, None))

    def test_a_link_that_stays_cut(self):
        """Each of three nodes leads a partition, so transactions need the way around it."""
        cluster = {"nodes": 3, "partitions": 8, "chaos_seconds": 0.5}
        counts = self.counts(0, "far", lasting=("cut_link",), **cluster)
        self.assertEqual(counts["fault: lasting: cut_link"], 1)

    def test_a_name_server_that_lags(self):
        plan = {"has_names": True, "chaos_seconds": 4.0, "fault_seconds": 0.5}
        for seed in range(3):  # a stale name passes about one seed in three
            self.assertGreater(self.counts(seed, "new_ips", **plan)["network: stale lookups"], 0)

    def test_one_way(self):
        for seed in range(8):  # a blind status passes about half of all seeds
            self.assertGreater(self.counts(seed, "one_way", fault_seconds=3.0)["status: warn"], 0)
