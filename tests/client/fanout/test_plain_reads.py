"""A few keys at one leader go out as one plain request, and no program can tell."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Get, Increment
from kvtwist.client.fanout import plain_reads
from kvtwist.client.fanout.scatter import Scatter
from kvtwist.wire.commands import ObserveKeys
from tests.client.fanout import read_scenes
from tests.client.fanout.read_scenes import KEYS, LARGE, Scene
from tests.gateway.gateways import Gateways


def counting(owner, name):
    return mock.patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


class SceneTests(SynchronousTestCase):
    def assert_alike(self, fault, seed=0):
        """Return how many reads went out plainly, and how many of them a `Scatter` took over."""
        with (
            counting(plain_reads.PlainRead, "_ended") as sent,
            counting(Scatter, "take_over") as over,
        ):
            plain = Scene(seed).play(fault)
        with mock.patch.object(plain_reads, "KEYS_MAX", 0):
            general = Scene(seed).play(fault)
        self.assertEqual(plain.requests, general.requests)
        self.assertEqual(plain.seen, general.seen)
        runner = plain.client._kv.runner
        self.assertEqual((runner.windows.are_idle, runner.call_limit._began), (True, {}))
        return sent.call_count, over.call_count

    def test_a_healthy_cluster(self):
        sent, taken_over = self.assert_alike(read_scenes.healthy)
        self.assertGreater(sent - taken_over, 20)

    def test_each_fault(self):
        for seed, fault in enumerate(read_scenes.FAULTS[1:]):
            with self.subTest(fault.__name__):
                self.assertGreater(self.assert_alike(fault, seed)[0], 0)


class HandOverTests(SynchronousTestCase):
    def setUp(self):
        self.scene = Scene(0)
        self.kv, self.wait = self.scene.client, self.scene.wait

    def test_values_on_a_slow_link_travel_once(self):
        read_scenes.slow_link(self.scene)
        for read in (self.kv.get_many, lambda keys: self.kv.transaction(*map(Get, keys))):
            began = self.scene.clock.now
            self.assertEqual(len(self.wait(read(LARGE))), 12)
            self.assertApproximates(self.scene.clock.now - began, 3.0, 0.1)

    def test_a_killed_leader_fails_no_read(self):
        reads = self.kv.get_many(KEYS), self.kv.transaction(*map(Get, KEYS))
        read_scenes.killed_leader(self.scene)()
        by_key, in_order = map(self.wait, reads)
        self.assertEqual(([*by_key.values()], in_order[0].value), ([*in_order], b"key:0"))

    def test_a_late_leader_gets_one_request(self):
        read_scenes.leader_that_answers_late(self.scene)()
        self.assertEqual(len(self.wait(self.kv.get_many(KEYS))), len(KEYS))
        self.assertEqual(len(self.scene.requests), 1)

    def test_only_the_answer_proves_one_moment(self):
        """The map may be outdated. Here the node denies it, and the values confirm that."""

        def call_once(route, command, *arguments):
            attempt = real(route, command, *arguments)
            return attempt.addCallback(tear) if command is ObserveKeys else attempt

        def tear(answer):
            if len(self.scene.requests) > 1:
                return answer
            numbers = [answer["numbers"][0] - 1, *answer["numbers"][1:]]
            return answer | {"is_atomic": False, "values": [b"0", b"1"], "numbers": numbers}

        self.wait(self.kv.transaction(Increment("a"), Increment("b")))
        real, self.kv._kv.runner.call_once = self.kv._kv.runner.call_once, call_once
        found = self.wait(self.kv.transaction(Get("a"), Get("b")))
        self.assertEqual([each.value for each in found], [b"1", b"1"])

    def test_what_was_seen_after_the_request_confirms_nothing(self):
        """Another read ends first, and has seen a commit that this answer has only in part."""

        def call_once(*arguments):
            runner.call_once = real
            return real(*arguments).addCallback(tear)

        def tear(answer):
            runner.seen_revisions.by_partition |= dict.fromkeys(range(8), (9, 1 << 60))
            numbers = [answer["numbers"][0] - 1, 0, 0, 1 << 60, *answer["numbers"][4:7], 1 << 60]
            torn = {"values": [b"0", b"1"], "numbers": numbers, "log_indexes": [1, 9, 1, 9]}
            return answer | torn | {"is_atomic": False}

        self.wait(self.kv.transaction(Increment("a"), Increment("b")))
        runner = self.kv._kv.runner
        real, runner.call_once = runner.call_once, call_once
        found = self.wait(self.kv.transaction(Get("a"), Get("b")))
        self.assertEqual([each.value for each in found], [b"1", b"1"])

    def test_a_refusal_pauses_and_limits_later_calls(self):
        refuse = mock.patch.multiple(
            read_scenes.AdmissionControl, try_admit=lambda *_: False, wait=lambda *a: a[-1](False)
        )
        with refuse:
            self.kv.get_many(KEYS).addErrback(lambda _: None)
            self.scene.cluster.run(0.3)
        self.assertEqual(len(self.scene.requests), 1)
        self.assertTrue(self.kv._kv.runner.call_limit.is_refusing)

    def test_what_is_left_to_a_scatter(self):
        many, long = [*map(str, range(101))], [str(number) * 1000 for number in range(10, 30)]
        with counting(plain_reads.PlainRead, "_ended") as sent:
            self.wait(self.kv.get_many(KEYS, consistency="stale"))
            for keys in ([], many, long):
                self.kv.get_many(keys).addErrback(lambda _: None)
            self.scene.cluster.run(1)
        self.assertFalse(sent.called)

    def test_a_gateway_gets_no_plain_read(self):
        async def read():
            await kv.put("a", "1")
            return [*(await kv.get_many(["a", "b"])).values(), *await kv.transaction(Get("a"))]

        kv = (gateways := Gateways(1)).client(1)
        with counting(plain_reads.PlainRead, "_ended") as sent:
            found = gateways.run(read())
        self.assertEqual([each and each.value for each in found], [b"1", None, b"1"])
        self.assertFalse(sent.called)
