"""Other keys' writes never end a watch."""

from __future__ import annotations

from random import Random

from twisted.internet.defer import Deferred

from kvtwist.client.kv.watching import watch_backlog
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.state.changes import ChangeHistory
from kvtwist.errors import Compacted, Unavailable
from kvtwist.node.limits import Limits
from kvtwist.node.replication.leadership.leader_balancer import LeaderBalancer
from tests.client.kv.test_watch import WatchCase, Watcher
from tests.cluster import MemoryCluster
from tests.durable import DurableCluster, replicas_of
from tests.inside import tallies_of
from tests.seeds import seeds

HISTORY_BYTES = 200_000
CHECKPOINTS = 16
"""In one `flood`, on a node that has all partitions."""


class QuietCase(WatchCase):
    def make_cluster(self):
        cluster = DurableCluster(3, partitions=4)
        cluster.limits = Limits(watch_bytes_max=HISTORY_BYTES)
        return cluster

    def flood(self, prefix="session/", rounds=30):
        """Each round is a tenth of the history."""
        for _ in range(rounds):
            self.result(self.client.put_many({f"{prefix}{n}": bytes(1800) for n in range(10)}))
            self.cluster.run(0.01)

    def started(self, *arguments, **options):
        """A watch from which nobody reads."""
        watch = self.client.watch(*arguments, **options)
        self.result(Deferred.fromCoroutine(watch.__aenter__()))
        self.cluster.run(0.1)
        return watch

    def requests(self, *labels):
        nodes = self.cluster.nodes.values()
        tallies = [each for node in nodes for each in tallies_of(node).by_label.items()]
        return sum(tally.count for label, tally in tallies if label.startswith(labels))

    def assert_see_a_put(self, watchers, key="config/theme"):
        self.put(key, "dark")
        self.cluster.run(2.0)
        for watcher in watchers:
            self.assertNoResult(watcher.following)
            self.assertEqual(watcher.take(), [("put", key.encode(), b"dark")])


class DiskTests(QuietCase):
    def test_waiting_reader(self):
        watcher = self.watch("config/")
        self.flood()
        self.assert_see_a_put([watcher])

    def test_busy_program(self):
        """Its own changes come before, between and after the others."""
        watch = self.started("config/")
        for number in range(3):
            self.put("config/a", f"{number}")
            self.flood(rounds=15)
        self.assertEqual(
            [self.result(self.next(watch)).value for _ in range(3)], [b"0", b"1", b"2"]
        )

    def test_busy_from_a_cursor(self):
        watch = self.started("config/", after=self.scanned("config/")[1])
        self.flood()
        self.assert_see_a_put([Watcher(watch)])

    def test_after_a_timeout(self):
        watch = self.client.watch("config/", timeout_seconds=0.5)
        self.assertRaises(TimeoutError, self.result, self.next(watch))
        self.flood()
        self.put("config/theme")
        self.assertEqual(self.result(self.next(watch)).key, b"config/theme")

    def test_cursor_advances(self):
        watch = self.started("config/")
        self.put("config/a")
        self.flood()
        self.result(self.next(watch))
        self.assert_see_a_put([self.watch("config/", after=watch.cursor)])

    def test_cursor_stays_before_an_unread_change(self):
        watch = self.started("config/")
        self.put("config/a")
        self.flood(rounds=4)
        self.assertEqual([*self.watch("config/", after=watch.cursor).known], [b"config/a"])

    def test_behind_on_its_own_prefix(self):
        """The backlog is bounded. The program gets all of it, without a gap, before the error."""
        self.patch(watch_backlog, "BYTES_MAX", 30_000)
        watch = self.started("{own}")
        self.flood("{own}")
        watcher = Watcher(watch)
        self.cluster.run(2.0)
        self.failureResultOf(watcher.following, Compacted)
        versions = [change.version for change in watcher.changes]
        self.assertEqual(versions, [*range(versions[0], versions[0] + len(versions))])
        self.assertTrue(15 <= len(versions) <= 25, len(versions))

    def test_a_full_backlog_that_is_read(self):
        """The polls go on with the last change, not with the next call."""
        self.patch(watch_backlog, "BYTES_MAX", 1)
        watch = self.started("{own}config/")
        self.put("{own}config/1")
        self.cluster.run(0.1)
        self.result(self.next(watch))
        self.flood("{own}other/")
        self.assert_see_a_put([Watcher(watch)], "{own}config/2")

    def test_mirrors_and_idle_workers_do_not_scan(self):
        mirror = self.result(self.client.mirror("config/"))
        queue = self.client.queue("jobs")

        async def take():
            async with queue.take() as job:
                return job

        taking = Deferred.fromCoroutine(take())
        self.cluster.run(1.0)
        scans = self.requests("Scan")
        self.flood()
        self.put("config/theme", "dark")
        self.cluster.run(2.0)
        self.assertEqual((self.requests("Scan"), dict(mirror)), (scans, {b"config/theme": b"dark"}))
        self.result(queue.put("work"))
        self.assertEqual(self.result(taking).value, b"work")


class MemoryTests(DiskTests):
    def make_cluster(self):
        return MemoryCluster(1, Limits(watch_bytes_max=HISTORY_BYTES), partitions=4)


class FailoverTests(QuietCase):
    def check_crash(self, count):
        watchers = [Watcher(self.client.watch("config/")) for _ in range(count)]
        self.cluster.run(0.5)
        self.flood(rounds=15)
        self.cluster.crash(1)
        self.flood(rounds=15)
        self.assert_see_a_put(watchers)

    def test_1_watcher(self):
        self.check_crash(1)

    def test_8_watchers(self):
        self.check_crash(8)

    def test_256_watchers(self):
        self.check_crash(256)

    def test_busy_program(self):
        """It hears nothing of an outage that is over."""
        watch = self.started("config/")
        self.cluster.crash(1)
        self.cluster.crash(2)
        self.cluster.run(12.0)
        self.cluster.start(1, 2)
        self.cluster.run(4.0)
        self.flood()
        self.assert_see_a_put([Watcher(watch)])

    def test_only_waiting_counts_for_the_timeout(self):
        watch = self.started("config/")
        self.put("config/a")
        self.cluster.run(0.1)
        self.cluster.crash(1)
        self.cluster.crash(2)
        self.cluster.run(12.0)
        self.assertEqual(self.successResultOf(self.next(watch)).key, b"config/a")
        waiting = self.next(watch)
        self.cluster.run(4.0)
        self.assertNoResult(waiting)
        self.cluster.run(3.0)
        self.failureResultOf(waiting, Unavailable)

    def test_busy_after_an_outage(self):
        """The search for leaders goes on after the program has got `Unavailable`."""
        watch = self.started("config/")
        self.cluster.crash(1)
        self.cluster.crash(2)
        self.assertRaises(Unavailable, self.result, self.next(watch))
        self.cluster.start(1, 2)
        self.cluster.run(4.0)
        self.flood()
        self.assert_see_a_put([Watcher(watch)])

    def test_rolling_restart(self):
        """No checkpoint comes, and no request times out. Each new leader has the other keys'
        changes, until the last of the nodes restarts."""
        self.patch(LeaderBalancer, "balance", lambda *_: None)
        watcher = self.watch("{a}config/")
        self.flood("{a}session/", rounds=1)
        self.cluster.run(2.0)  # the state is saved, so no node applies these changes again
        group = group_of(self.cluster.nodes[1].cluster.founded().partition_of(b"{a}"))
        replicas = {n: replicas_of(node).all()[group] for n, node in self.cluster.nodes.items()}
        order = sorted(replicas, key=lambda number: not replicas[number].leads)
        for number, successor in zip(order, [*order[1:], None], strict=True):
            if successor is not None:
                self.assertTrue(replicas[number].hand_over(replicas[successor].raft.replica))
                self.cluster.run(0.5)
            self.cluster.crash(number, kept=1000)
            self.cluster.start_node(number)
            self.cluster.run(3.0)
        self.assert_see_a_put([watcher], "{a}config/theme")


class RandomTests(QuietCase):
    """The simulator's watcher has all keys, so nodes skip nothing for it. These have prefixes."""

    PREFIXES = ("a", "a/1", "b/", "{c}0", "{c}1", "none")

    def test_seeds(self):
        for seed in seeds(2):
            self.setUp()
            self.run_seed(seed, Random(seed))

    def run_seed(self, seed, random):
        watches = {prefix: self.started(prefix) for prefix in self.PREFIXES}
        watchers, written, down = {}, [], None
        for step in range(60):
            prefix = random.choice(self.PREFIXES)
            if prefix not in watchers and random.random() < 0.2:
                watchers[prefix] = Watcher(watches[prefix])
            keys = [f"{random.choice(('a/', 'b/', '{c}'))}{random.randrange(3)}" for _ in range(3)]
            putting = [self.client.put(key, f"{step}") for key in keys[: random.randrange(4)]]
            self.flood(random.choice(("session/", "{c}x", "{hot}")), random.randrange(3))
            written += [(key.encode(), self.result(put)) for key, put in zip(keys, putting)]  # noqa: B905
            if random.random() < 0.1:
                if down is None:
                    self.cluster.crash(down := random.randint(1, 3))
                else:
                    self.cluster.start_node(down)
                    down = None
                self.cluster.run(3.0)
        for prefix, watch in watches.items():
            watcher = watchers.get(prefix) or Watcher(watch)
            self.cluster.run(1.0)
            self.assertNoResult(watcher.following)
            seen = [(each.key, each.version) for each in watcher.changes]
            wanted = sorted(each for each in written if each[0].startswith(prefix.encode()))
            self.assertEqual(sorted(seen, key=lambda each: each[0]), wanted, (seed, prefix))


class CostTests(QuietCase):
    def test_one_request_for_each_node(self):
        """One to begin, and one that waits."""
        self.cluster = DurableCluster(3, partitions=16)
        self.cluster.found()
        self.cluster.run(8.0)  # each partition is led by its owner
        self.client = self.cluster.client()
        self.watch("config/")
        self.assertEqual(self.requests("Watch"), 3)
        self.cluster.run(31.0)
        self.assertEqual(self.requests("Watch"), 6)

    def test_idle_watchers_read_no_history(self):
        watchers = [Watcher(self.client.watch(f"config/{number}/")) for number in range(50)]
        self.cluster.run(0.5)
        read, after, before = [], ChangeHistory.after, self.requests("Watch")
        self.patch(
            ChangeHistory, "after", lambda *each: read.extend(found := after(*each)) or found
        )
        self.flood()
        self.assertLessEqual(self.requests("Watch") - before, len(watchers) * 3 * CHECKPOINTS)
        self.assertLess(len(read), len(watchers) * 300 // 5)
