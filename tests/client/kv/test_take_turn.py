"""`KV.take_turn` at every kind of node."""

from twisted.internet.defer import CancelledError
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.kv.watching.take_turn import LONG_VALUES_MAX
from kvtwist.core.rights import Kind, Principal
from kvtwist.errors import Compacted, MalformedRequest, Unavailable
from kvtwist.node.limits import Limits
from kvtwist.node.requests import turns, watches
from tests.client.recipes.case import start
from tests.cluster import MemoryCluster, ip_of
from tests.durable import DurableCluster, replicas_of
from tests.gateway.gateways import Gateways

SMALL_HISTORY = Limits(watch_bytes_max=64 << 10)


class TurnCase(SynchronousTestCase):
    def setUp(self):
        self.all_turns, init = [], turns.Turns.__init__
        self.patch(turns.Turns, "__init__", lambda *a: self.all_turns.append(a[0]) or init(*a))
        self.cluster = self.make_cluster()
        self.network = self.cluster.network
        self.result = self.network.result_of
        self.kv = self.cluster.client(1).with_prefix("app:")
        self.context = self.kv._kv
        self.result(self.kv.put("first", "v"))
        self.cursor = self.result(start(self.context.peek(b"{q}", b"", 1))).cursor

    def make_cluster(self):
        cluster = MemoryCluster(1, SMALL_HISTORY)
        cluster.found()
        return cluster

    def run_for(self, seconds):
        self.result(self.context.links.pause(seconds))

    def turn(self, seconds, cursor=None):
        return start(self.context.take_turn(b"{q}", cursor or self.cursor, seconds))

    def workers(self, count):
        """Each comes back at once. Returns a list that gets the worker and keys of each turn."""
        heard = []

        async def work(number, cursor):
            while True:
                changes, cursor, _ = await self.context.take_turn(b"{q}", cursor, 60)
                heard.append((number, [each.key for each in changes]))

        for number in range(count):
            working = start(work(number, self.cursor))
            self.addCleanup(lambda w=working: self.stop(w))
        self.run_for(0.2)
        return heard

    def stop(self, waiting):
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)


class Turns:
    def test_a_change_wakes_one_and_all_watches(self):
        heard, watch = self.workers(20), self.result(start(self.kv.watch("{q}").__aenter__()))
        for key in ("{q}a", "{q}b"):
            self.result(self.kv.put(key, "v"))
            self.run_for(0.5)
            self.assertEqual(self.result(start(anext(watch))).key, key.encode())
        self.assertEqual(heard, [(heard[0][0], [b"{q}a"]), (heard[0][0], [b"{q}b"])])

    def test_all_hear_if_none_comes_back(self):
        waiting = [self.turn(60) for _ in range(20)]
        self.run_for(0.2)
        self.result(self.kv.put("{q}a", "v"))
        self.run_for(0.2)
        self.assertEqual(sum(each.called for each in waiting), 1)
        self.run_for(1.2)
        self.assertEqual({self.successResultOf(w).changes[0].value for w in waiting}, {b"v"})
        self.assertEqual([each.shared for each in self.all_turns if each.shared], [])

    def test_a_newcomer_skips_what_is_settled(self):
        self.workers(2)
        self.result(self.kv.put("{q}a", "v"))
        self.run_for(0.2)
        for seconds in (0, 0.3):
            turn = self.result(self.turn(seconds))
            self.assertEqual((turn.changes, turn.has_skipped), ([], True))

    def test_without_waiting(self):
        self.result(self.kv.put("{q}a", "v"))
        turn = self.result(self.turn(0))
        self.assertEqual(
            ([each.key for each in turn.changes], turn.has_skipped), ([b"{q}a"], False)
        )
        self.assertEqual(self.result(self.turn(0, turn.cursor)), ([], turn.cursor, False))

    def test_the_cursor_advances_until_the_time_is_up(self):
        waiting = self.turn(1)
        self.run_for(0.2)
        self.result(self.kv.put("x{q}", "v"))
        self.run_for(0.6)
        self.assertNoResult(waiting)
        self.run_for(0.3)
        turn = self.successResultOf(waiting)
        self.assertEqual(turn.changes, [])
        self.assertEqual(turn.cursor[-4:], self.result(start(self.peek())).cursor[-4:])

    def peek(self):
        return self.context.peek(b"{q}", b"", 1)

    def test_cancelling_leaves_nothing(self):
        waiting = [self.turn(60) for _ in range(3)]
        self.run_for(0.2)
        self.assertEqual(sum(len(each.shared) for each in self.all_turns), 1)
        for each in waiting:
            self.stop(each)
        self.run_for(0.2)
        self.assertEqual(sum(len(each.shared) for each in self.all_turns), 0)

    def test_a_revision_that_never_was_settles_nothing(self):
        heard = self.workers(2)
        odd = self.turn(1, self.cursor[:-8] + b"\x3f" * 8)
        self.assertRaises(Compacted, self.result, odd)
        self.result(self.kv.put("{q}a", "v"))
        self.run_for(0.2)
        self.assertEqual([keys for _, keys in heard], [[b"{q}a"]])

    def test_long_values(self):
        for number in range(LONG_VALUES_MAX + 2):
            self.result(self.kv.put(f"{{q}}{number}", "v" * 5000))
        first = self.result(self.turn(0))
        rest = self.result(self.turn(0, first.cursor))
        self.assertEqual([len(each.value) for each in first.changes], [5000] * LONG_VALUES_MAX)
        self.assertEqual([len(each.value) for each in rest.changes], [5000] * 2)


class MemoryTests(Turns, TurnCase):
    def flood(self):
        for _ in range(60):
            self.result(self.kv.put("x{q}", "v" * 2000))

    def test_other_keys_do_not_leave_a_waiter_behind(self):
        heard = self.workers(3)
        self.flood()
        self.run_for(0.1)
        (shared,) = self.all_turns[0].shared.values()
        history = self.all_turns[0].source._history(shared._number)
        self.assertGreater(min(shared.line.waiters.values()), history.forgotten)
        self.assertEqual(heard, [])

    def test_forgotten_changes(self):
        self.flood()
        self.assertRaises(Compacted, self.result, self.turn(1))

    def test_a_node_that_gives_no_turns_tells_all(self):
        self.patch(watches, "takes_turns", lambda *_: False)
        heard = self.workers(3)
        self.result(self.kv.put("{q}a", "v"))
        self.run_for(0.1)
        self.assertEqual(sorted(heard), [(number, [b"{q}a"]) for number in range(3)])


class GatewayTests(Turns, TurnCase):
    def make_cluster(self):
        return Gateways(1)

    def test_an_outage_of_the_engine(self):
        waiting = self.turn(600)
        self.run_for(1)
        self.cluster.engine.is_down = True
        self.run_for(4 * self.context.timeout_seconds)
        self.failureResultOf(waiting, Unavailable)


class RaftTests(Turns, TurnCase):
    def make_cluster(self):
        cluster = DurableCluster(3, 1)
        cluster.found()
        return cluster

    def leader(self):
        nodes = self.cluster.nodes
        return next(n for n in nodes if [*replicas_of(nodes[n]).all().values()][-1].leads)

    def test_a_frozen_leader_is_left(self):
        heard = self.workers(3)
        self.run_for(20)
        self.network.known(ip_of(self.leader())).freeze()
        self.result(self.kv.put("{q}a", "v"))
        self.run_for(5)
        self.assertIn([b"{q}a"], [keys for _, keys in heard])

    def test_an_outage_takes_the_clients_timeout(self):
        waiting = self.turn(600)
        self.run_for(20)
        for number in (1, 2):
            self.cluster.crash(number)
        self.run_for(self.context.timeout_seconds - 0.1)
        self.assertNoResult(waiting)
        self.run_for(4)
        self.failureResultOf(waiting, Unavailable)


class RightTests(SynchronousTestCase):
    ASKED = {"takes_turns": True, "watched": [0], "revisions": [1], "consistency": None}  # noqa: RUF012

    def test_only_writers_take_turns(self):
        caller = Principal(Kind.CLIENT, "app", read=(b"r",), write=(b"w",))
        taken = [turns.takes_turns(caller, self.ASKED | {"prefix": p}) for p in (b"r", b"w")]
        self.assertEqual(taken, [False, True])

    def test_only_one_partition_at_its_leader(self):
        for odd in ({"watched": [0, 1]}, {"revisions": None}, {"consistency": 1}):
            caller = Principal(Kind.ADMIN, "me")
            self.assertRaises(MalformedRequest, turns.takes_turns, caller, self.ASKED | odd)
