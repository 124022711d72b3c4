"""What a page is told about a simulated cluster, in both layouts."""

from dataclasses import replace
from functools import partial

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.status.dashboard_messages import view_of
from kvtwist.node.limits import Limits
from kvtwist.web.source import ClusterSource
from kvtwist.web.watcher import Watcher
from kvtwist.wire.survey import Survey
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.durable import DurableCluster, SteadyDisk
from tests.web.test_viewers import Page, received, site_of

PARTITIONS = 4
BOUND_BYTES = 100_000


class Tab:
    """Puts the messages together, as the page does."""

    def __init__(self, server):
        self.page = Page(site_of(server.viewers))
        self.facts = {"nodes": {}, "partitions": {}}
        self.items = {}

    def read(self, field=""):
        """Return the new values of *field*."""
        messages = [message for block in received(self.page) for message in block]
        for each in messages:
            merged = {
                name: self.facts[name] | each.get(name, {}) for name in ("nodes", "partitions")
            }
            self.facts |= each | merged
            self.items |= {item["id"]: item for item in each.get("story", ())}
        return [each[field] for each in messages if field in each]

    def now(self, field):
        self.read()
        return self.facts[field]

    def timeline(self, kind=""):
        self.read()
        found = [
            each for each in self.items.values() if each["text"] and kind in ("", each["kind"])
        ]
        return sorted(found, key=lambda each: each["at"])


class EachTests(SynchronousTestCase):
    groups, other_groups = "each", "one"

    def setUp(self):
        self.cluster = cluster = DurableCluster(3, PARTITIONS)
        self.states, self.result = {}, cluster.network.result_of
        for number in (1, 2, 3):
            self.start(number)
        cluster.run(5)
        self.client, self.host = cluster.client(), cluster.network.host(CLIENT_IP)
        self.watch()
        self.assertEqual(self.tab.now("shared"), self.groups == "one")

    def watch(self):
        addresses = self.cluster.addresses
        source = ClusterSource(self.host, self.client.ask, lambda: addresses, lambda: self.states)
        self.watcher = Watcher(self.host, source, self.host.seconds, {})
        self.tab = Tab(self.watcher)
        self.cluster.run(1)
        self.tab.read()

    def reload(self, after_seconds=0):
        self.tab.page.close()
        self.cluster.run(after_seconds)
        self.tab = Tab(self.watcher)
        self.cluster.run(1)

    def start(self, number, **changes):
        self.states[f"node-{number}"] = "starting"
        limits = Limits(evictable_bytes_max=BOUND_BYTES)
        self.cluster.start_node(number, groups=self.groups, limits=limits, **changes)

    def kill(self, *numbers, seconds=1):
        for number in numbers:
            self.states[f"node-{number}"] = "down"
            self.cluster.crash(number)
        self.cluster.run(seconds)

    def survey(self):
        survey = Survey(self.client.ask)
        self.result(Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses)))
        return survey

    def add(self):
        self.cluster.disks[4] = SteadyDisk()
        self.start(4, founders=(), join=(Address(ip_of(1), PORT),))

    def kill_leader(self):
        """Return its name, and the number of logs that it led."""
        name = self.tab.now("partitions")["0"][0]
        logs = 1 if self.tab.now("shared") else self.tab.now("nodes")[name][1]
        self.kill(int(name[-1]), seconds=3)
        return name, logs

    def check_election(self):
        _, logs = self.kill_leader()
        votes = [vote for each in self.tab.read("votes") for vote in each]
        self.assertEqual([len(voters) for *_, voters in votes], [2] * logs)
        won = [each for each in self.tab.timeline("election")[-1]["more"] if "it leads" in each]
        self.assertEqual(len(won), logs)
        self.assertEqual(won[0].startswith("The shared log, term"), self.tab.now("shared"))

    def test_one_election_for_each_log(self):
        self.check_election()

    def test_an_election_without_the_event_of_the_switch(self):
        self.watcher.stop()
        self.kill(1, 2, 3)
        for number in (1, 2, 3):
            self.start(number)
        self.cluster.run(6)
        self.watch()
        (first,) = self.tab.timeline("election")
        self.assertEqual(first["more"][0].startswith("The shared log"), self.groups == "one")
        self.check_election()

    def test_a_switch(self):
        """Earlier elections keep their words."""
        before = self.tab.timeline("election")
        self.result(self.client.change_map("set", "groups", self.other_groups))
        self.cluster.run(8)
        self.assertEqual(self.tab.now("shared"), self.other_groups == "one")
        *earlier, last = self.tab.timeline("election")
        self.assertEqual(earlier, before)
        self.assertEqual(last["more"][0].startswith("The shared log"), self.other_groups == "one")
        self.check_election()

    def test_no_node_leads_without_a_majority(self):
        self.assertEqual("one node leads" in self.tab.now("summary")[2], self.groups == "one")
        self.kill(2, 3)
        level, _, more = self.tab.now("summary")
        self.assertEqual(level, "bad")
        self.assertNotIn("leads", more)

    def test_the_cache(self):
        self.assertIsNone(self.tab.now("eviction"))
        for number in range(100):
            self.result(self.client.put(f"kvtwist-evictable:{number}", "v" * 3000))
        self.cluster.run(5)
        cache = self.tab.now("eviction")
        self.assertEqual((cache["bytes_max"], cache["notes"]), (BOUND_BYTES, []))
        self.assertTrue(BOUND_BYTES / 2 < cache["bytes"] <= BOUND_BYTES, cache)
        self.assertGreater(cache["evicted"], 60)
        self.kill(1, 2, seconds=3)
        self.assertIsNone(self.tab.now("eviction")["bytes"])

    def test_a_reload_keeps_the_timeline(self):
        """Also what only a killed node knew, and what happened without a page."""
        self.watcher.act(lambda: "You killed the leader.")
        name, _ = self.kill_leader()
        self.cluster.run(5)
        before = self.tab.timeline()
        self.reload()
        self.assertEqual(self.tab.timeline(), before)
        self.tab.page.close()
        self.start(int(name[-1]))
        self.cluster.run(3)
        self.kill(1, 2, 3)
        self.tab = Tab(self.watcher)
        self.assertEqual(self.tab.timeline()[: len(before)], before)
        self.assertRegex(self.tab.timeline("back")[-1]["text"], f"{name} is back .* started again")

    def test_all_nodes_are_down(self):
        self.kill(1, 2)
        self.kill(3)
        for _ in ("before a reload", "after it"):
            self.assertEqual(self.tab.now("members"), ["node-1", "node-2", "node-3"])
            self.assertEqual({row[0] for row in self.tab.now("nodes").values()}, {"down"})
            rows = self.tab.now("partitions").values()
            self.assertEqual({how for row in rows for _, _, how in row[4]}, {"away"})
            self.assertIn("node-1, node-2 and node-3 are down", self.tab.now("summary")[1])
            self.reload(after_seconds=5)

    def test_a_silent_node_accuses_nobody(self):
        self.kill(2, seconds=3)
        self.kill(3, seconds=4)
        self.assertEqual(
            self.tab.timeline("dead")[0]["text"], "node-2 is dead, according to node-1."
        )

    def test_effects_follow_their_acts(self):
        """Also if they come before the act returns, or soon after those of another act."""

        def act(verb, change, number):
            def slowly():
                change(number)
                self.cluster.run(0.09)
                return f"You {verb} node-{number}."

            self.watcher.act(slowly)
            self.cluster.run(0.7)

        for verb, change in (("killed", partial(self.kill, seconds=0)), ("started", self.start)):
            act(verb, change, 2)
            act(verb, change, 3)
            self.cluster.run(5)
        told = [each for each in self.tab.timeline() if each["kind"] in ("act", "silent", "back")]
        self.assertEqual(
            [(each["kind"], each["text"].removeprefix("You ").count("node-3")) for each in told],
            [
                (kind, n)
                for effect in ("silent", "back")
                for n in (0, 1)
                for kind in ("act", effect)
            ],
        )

    def test_only_an_added_node_is_left(self):
        self.add()
        self.cluster.run(3)
        self.kill(1, 2, 3)
        self.assertEqual(self.tab.now("nodes")["node-4"][0], "up")

    def test_a_replica_that_is_missing_during_a_move(self):
        """One answer is a moment older than the others. Only a move explains that."""

        def headline():
            survey = self.survey()
            (verdict,) = survey.verdicts([0])
            rows = survey.described[verdict.replicas[1].member]
            rows[:] = [each for each in rows if each.group != verdict.group]
            return view_of(survey, {}).summary[1]

        self.assertIn("has no replica of it", headline())
        self.result(self.client.change_map("set", "groups", "each"))
        self.cluster.run(8)
        self.add()
        self.cluster.run(3)
        self.assertIn("Replicas are catching up.", headline())

    def test_a_node_that_starts_has_not_answered_its_leader_yet(self):
        survey = self.survey()
        (verdict,) = survey.verdicts([0])
        name = verdict.replicas[1].member
        rows = survey.described[verdict.leader]
        for at, row in enumerate(rows):
            others = [
                replace(each, progress=replace(each.progress, is_alive=False))
                if each.member == name and each.progress
                else each
                for each in row.others
            ]
            rows[at] = replace(row, others=tuple(others))
        for uptime_ms, words in ((300, f"{name} is starting"), (60_000, "may be out of date")):
            survey.by_name()[name]["uptime_ms"] = uptime_ms
            self.assertIn(words, view_of(survey, {}).summary[1])

    def test_a_node_that_starts_is_not_cut_off_at_once(self):
        self.kill(1, seconds=3)
        network = self.cluster.network
        with network.cut(ip_of(1), ip_of(2)), network.cut(ip_of(1), ip_of(3)):
            self.tab.read()
            self.start(1)
            self.cluster.run(4)
            headlines = {text for _, text, _ in self.tab.read("summary")}
            starting = "Everything can be read and written, but node-1 is starting."
            self.assertEqual((headlines, self.tab.now("cuts")), ({starting}, []))
            self.cluster.run(8)
            self.assertIn("node-1 is cut off", self.tab.now("summary")[1])


class OneTests(EachTests):
    groups, other_groups = "one", "each"
