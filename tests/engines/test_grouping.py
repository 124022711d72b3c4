"""The queue in front of an external engine."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import EngineUnavailable
from kvtwist.storage.external import NewEntry, Transaction
from kvtwist.storage.external.grouping import GroupedEngine
from tests.engines.dictionary import DictionaryEngine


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
        writes = [Deferred.fromCoroutine(grouped.write(put)) for _ in range(2000)]
        engine.is_down = True
        answer.callback(None)
        for each in writes:
            self.failureResultOf(each, EngineUnavailable)
