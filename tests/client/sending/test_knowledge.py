"""What a client keeps over its attempts and calls: the map, the leaders, and the time for work."""

from twisted.internet.defer import DeferredList
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Put
from kvtwist.errors import KvtwistError, ManyFailed, NotDone, OutcomeUnknown, Refused
from kvtwist.node.requests.router import Router
from kvtwist.testing import SimulatedCluster
from kvtwist.wire import commands
from kvtwist.wire.connection.connection import Connection
from tests.client.connections.test_table import without_quorum

KEYS = [b"key-%d" % at for at in range(1000)]


class Case(SynchronousTestCase):
    nodes = 3

    def setUp(self):
        self.cluster = self.enterContext(SimulatedCluster(self.nodes, 1, groups="each"))
        self.cluster.advance(2.0)
        self.kv, self.result = self.cluster.client(), self.cluster.run
        self.known = self.result(self.kv.topology())

    def noted(self, owner, name):
        calls, method = [], getattr(owner, name)
        self.patch(owner, name, lambda *rest: calls.append(rest) or method(*rest))
        return calls


class NoQuorumTests(Case):
    """A partition without a quorum fails only its own keys in a bulk call."""

    nodes = 5

    def strike(self, how="kill"):
        down = ("node-1", "node-2")
        for name in down:
            getattr(self.cluster.node(name), how)()
        self.dead = without_quorum(self.known, down)
        self.assertTrue(self.dead)

    def assert_only_own(self, error, keys):
        doomed = {key for key in keys if self.known.partition_of(key) in self.dead}
        self.assertEqual((len(error.errors), {*error.errors} == doomed), (len(doomed), True))
        self.assertEqual({*error.results}, {*keys} - doomed)

    def check(self, call, keys=KEYS):
        error = self.assertRaises(ManyFailed, self.result, call(keys))
        self.assert_only_own(error, keys)
        return error

    def test_writes_of_a_new_client(self):
        self.strike()
        self.cluster.advance(3.0)
        self.check(lambda keys: self.cluster.client().put_many(dict.fromkeys(keys, "v")))
        self.check(self.cluster.client().delete_many)

    def test_reads_of_an_idle_client(self):
        self.strike()
        self.cluster.advance(3.0)
        self.check(self.kv.get_many)
        self.check(self.cluster.client().get_available)

    def test_many_boxes_and_no_false_not_done(self):
        self.result(self.kv.put_many(dict.fromkeys(KEYS[:100], "")))
        self.strike("freeze")
        keys = [b"%d" % at for at in range(20_000)]
        error = self.check(lambda keys: self.kv.put_many(dict.fromkeys(keys, "v")), keys)
        for node in self.cluster.nodes:
            node.wake()
        self.cluster.advance(5.0)
        not_done = [key for key, each in error.errors.items() if isinstance(each, NotDone)]
        self.assertEqual({*self.result(self.kv.get_many(not_done)).values()}, {None})

    def test_a_node_answers_a_box_by_its_deadline(self):
        """Otherwise the client would not get the results of the healthy keys."""
        self.strike()
        self.cluster.advance(3.0)
        address = self.known.member("node-3").address
        for timeout_ms in range(500, 600, 10):
            arguments = {"keys": KEYS[:40], "timeout_ms": timeout_ms}
            asking = self.kv.ask(address, commands.GetMany, arguments)
            answer = self.result(asking, timeout_ms / 1000 + 0.02)
            self.assertEqual({each is None for each in answer["errors"]}, {True, False})

    def test_many_callers(self):
        self.strike()
        calls = [self.kv.get_many(KEYS[:40]) for _ in range(256)]
        for _, failure in self.result(DeferredList(calls, consumeErrors=True)):
            self.assert_only_own(failure.value, KEYS[:40])


class KnowledgeTests(Case):
    def test_a_retry_has_the_time_for_its_work(self):
        puts, timeouts, send = [Put(key, "v") for key in KEYS[:500]], [], Connection.send
        self.result(self.kv.transaction(*puts))

        def lose_three(connection, call, arguments):
            if call.codec.command is commands.Transaction and not arguments.get("forwarded"):
                timeouts.append(arguments["timeout_ms"])
                send(connection, call, arguments)
                if len(timeouts) < 4:
                    call.calls.forget(call)
                    call.failed(OutcomeUnknown())
            else:
                send(connection, call, arguments)

        self.patch(Connection, "send", lose_three)
        self.result(self.kv.with_timeout(60).transaction(*puts))
        self.assertGreater(timeouts[0], 2500)
        self.assertEqual((len(timeouts), timeouts), (4, sorted(timeouts)))

    def test_bulk_answers_name_the_leaders(self):
        calls = [
            self.cluster.client().get_many,
            self.cluster.client().delete_many,
            lambda keys: self.kv.put_many(dict.fromkeys(keys, "v")),
        ]

        def call_all():
            for call in calls:
                self.result(call(KEYS[:100]))

        for node in self.cluster.nodes:
            self.result(node.stop())
            call_all()
            node.start()
            self.cluster.advance(3.0)
        self.cluster.advance(30.0)
        forwarded = self.noted(Router, "forward")
        call_all()
        self.assertTrue(forwarded)
        forwarded.clear()
        call_all()
        self.assertEqual(len(forwarded), 0)

    def test_a_node_that_is_cut_off_takes_no_map_back(self):
        self.cluster.cut("node-1", "node-2", "node-3")
        self.cluster.advance(3.0)
        self.result(self.kv.change_map("pause"))
        self.cluster.advance(5.0)
        epochs = {self.result(self.kv.topology()).epoch for _ in range(20)}
        self.assertEqual(epochs, {self.known.epoch + 1})

    def test_a_node_that_is_cut_off_spoils_no_guess(self):
        self.cluster.cut("node-1", "node-2", "node-3")
        self.cluster.advance(3.0)
        self.result(self.kv.get_many(KEYS[:100]))
        for _ in range(20):
            self.result(self.kv.topology())
            self.result(self.kv.with_timeout(0.3).get_many(KEYS[:100]))

    def test_a_refusal_after_a_lost_answer_is_no_not_done(self):
        errors, send = [Refused("no such member"), OutcomeUnknown()], Connection.send

        def fail_changes(connection, call, arguments):
            if call.codec.command is commands.ChangeMap:
                call.failed(errors.pop())
            else:
                send(connection, call, arguments)

        self.patch(Connection, "send", fail_changes)
        error = self.assertRaises(KvtwistError, self.result, self.kv.change_map("pause"))
        self.assertIsInstance(error, OutcomeUnknown)
        self.assertIn("no such member", str(error))
