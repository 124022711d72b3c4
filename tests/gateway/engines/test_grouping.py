"""The queue in front of an external engine."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import EngineUnavailable, Refused
from kvtwist.gateway.engines import NewEntry, Transaction
from kvtwist.gateway.engines.grouping import GroupedEngine
from tests.gateway.engines.dictionary import DictionaryEngine


class QueueTests(SynchronousTestCase):
    def test_engine_that_fails_at_once(self):
        """Thousands of writes of one key wait when the engine goes away. All of them end."""
        engine, answer = DictionaryEngine(lambda: 0.0), Deferred[None]()
        write = engine.write

        async def slow_write(transaction):
            if not engine.is_down:
                await answer
            return await write(transaction)

        self.patch(engine, "write", slow_write)
        grouped, put = GroupedEngine(engine), Transaction({}, {b"key": NewEntry(b"")})
        writes = [grouped.write(put) for _ in range(2000)]
        engine.is_down = True
        answer.callback(None)
        for each in writes:
            self.failureResultOf(each, EngineUnavailable)

    def test_reads_over_a_limit(self):
        """etcd may allow fewer operations in a transaction than a group has."""
        engine, answer = DictionaryEngine(lambda: 0.0), Deferred()
        read = engine.read

        async def limited(keys, is_stale):
            if len(keys) > 10:
                raise Refused("too many operations")
            if not answer.called:
                await answer
            return await read(keys)

        self.patch(engine, "read", limited)
        grouped = GroupedEngine(engine)
        reads = [grouped.read([b"%d" % number]) for number in range(300)]
        too_many = grouped.read([b"%d" % number for number in range(11)])
        answer.callback(None)
        self.assertEqual([*map(self.successResultOf, reads)], [[None]] * 300)
        self.failureResultOf(too_many, Refused)
