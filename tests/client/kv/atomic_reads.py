"""Helps tests of atomic reads."""

from twisted.internet.defer import Deferred, succeed

from kvtwist.client import Get
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.wire.commands import ObserveKeys
from tests.durable import DurableCase


class AtomicReadCase(DurableCase):
    """:ivar a, b, c: keys that node-1, node-2 and node-3 lead.
    :ivar sent: the arguments of each `ObserveKeys`.
    :ivar stopped: those that wait for `let_pass`, by their first key; ``None`` if none has to.
    """

    size = 3
    partitions = 8

    def setUp(self):
        super().setUp()
        self.cluster.run(2.0)
        keys = (self.cluster.key_of(number, name) for number, name in enumerate("abc", 1))
        self.a, self.b, self.c = map(str.encode, keys)
        self.sent, self.stopped = [], None
        call_once = RequestRunner.call_once

        def gated(runner, link, command, arguments, *rest):
            gate = succeed(None)
            if command is ObserveKeys:
                self.sent.append(arguments)
                if self.stopped is not None:
                    gate = self.stopped[arguments["keys"][0]] = Deferred()
            return gate.addCallback(lambda _: call_once(runner, link, command, arguments, *rest))

        self.patch(RequestRunner, "call_once", gated)
        self.result(self.client.get_many([self.a, self.b, self.c]))

    def now(self):
        return self.cluster.network.clock.now

    def read(self, *keys, **options):
        return self.client.transaction(*map(Get, keys), **options)

    def values(self, reading):
        return [each and each.value for each in self.result(reading)]

    def learn_revisions(self, *keys):
        """The next read of these keys tries to do with one round."""
        stopped, self.stopped = self.stopped, None
        for _ in range(2):
            self.result(self.read(*keys))
        self.assertTrue(self.client._kv.runner.seen_revisions.were_enough)
        self.stopped = stopped
        self.sent.clear()

    def let_pass(self, *keys):
        for key in keys:
            self.stopped.pop(key).callback(None)
            self.cluster.run(0.02)

    def let_all_pass(self):
        stopped, self.stopped = self.stopped, None
        for gate in stopped.values():
            gate.callback(None)
