"""Histories through two gateways that crash and freeze, over a slow and unreliable engine."""

from dataclasses import replace
from random import Random

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.errors import EngineUnavailable, OutcomeUnknown
from kvtwist.gateway import writes
from kvtwist.gateway.engines import DATA, LeaseEnded
from kvtwist.gateway.engines.grouping import GroupedEngine
from kvtwist.gateway.ranges import RangeReads
from kvtwist.testing.garbage import uncollected
from tests.cluster import CLIENT_IP, ip_of
from tests.gateway.gateways import Gateways
from tests.serializability.banks import Banks
from tests.serializability.runs import HistoryCase
from tests.serializability.teller import Teller, together

FAULTS = ("crash", "freeze", "cut", "engine down")


class RemoteEngine:
    """The engine as the gateway on *host* reaches it. Requests overtake each other, and a write
    without an answer can arrive much later."""

    def __init__(self, engine, host, random):
        self._engine, self._host, self._random = engine, host, random

    def __getattr__(self, name):
        return getattr(self._engine, name)

    async def read(self, *arguments):
        return await self._slowly(self._engine.read, *arguments)

    async def scan(self, *arguments):
        return await self._slowly(self._engine.scan, *arguments)

    async def advance(self, count):
        return await self._slowly(self._engine.advance, self._random.randint(0, count))

    async def write(self, transaction):
        if self._random.random() < 0.03:
            outside = self._host.network.host(CLIENT_IP)  # it outlives the gateway
            outside.callLater(0.5 * self._random.random() ** 4, self._write_late, transaction)
            raise OutcomeUnknown("the connection was lost")
        return await self._slowly(self._engine.write, transaction)

    def _write_late(self, transaction):
        writing = Deferred.fromCoroutine(self._engine.write(transaction))
        writing.addErrback(lambda failure: failure.trap(EngineUnavailable, LeaseEnded))

    async def _slowly(self, method, *arguments):
        await deferLater(self._host, 0.02 * self._random.random() ** 4)
        result = await method(*arguments)
        await deferLater(self._host, 0.02 * self._random.random() ** 4)
        return result


class Run(Gateways):
    def __init__(self, seed):
        super().__init__(0)
        self._random, self._dictionary = Random(seed), self.engine
        self._host = self.network.host(CLIENT_IP)
        self._is_over = False
        self.banks = Banks(lambda: self.network.clock.now)
        self.start(1)
        self.start(2)
        self.network.run(1)

    def start(self, number):
        self.engine = RemoteEngine(self._dictionary, self.network.host(ip_of(number)), self._random)
        return super().start(number)

    async def work(self):
        tellers = [self._teller(0.3, 1), self._teller(0.3, 2), self._teller(2, 1, 2)]
        await together(self._disturb(), *map(self._lane, tellers * 2))
        last = self._teller(10, 2, 1)
        for bank in self.banks.all:
            assert await last.read_all(bank)
        assert not self.fatal_errors

    def _teller(self, seconds, *numbers):
        client = self.client(*numbers, timeout_seconds=seconds)
        return Teller(f"via {numbers}", client, self.banks, self._random)

    async def _lane(self, teller):
        while not self._is_over:
            await teller.act(0)
            await self._sleep(0.05)

    async def _disturb(self):
        for fault in self._random.sample(FAULTS, len(FAULTS)):
            await self._sleep(1)
            number = self._random.choice((1, 2))
            host = self.network.host(ip_of(number))
            if fault == "crash":
                self.network.crash(host.ip)
                await self._sleep(0.5)
                self.start(number)
            elif fault == "freeze":
                host.freeze()
                await self._sleep(1.5)
                host.thaw()
            elif fault == "cut":
                with self.network.cut(host.ip, CLIENT_IP, one_way=True):
                    await self._sleep(1.5)
            else:
                self._dictionary.is_down = True
                await self._sleep(0.5)
                self._dictionary.is_down = False
        self._is_over = True

    def _sleep(self, seconds_max):
        return deferLater(self._host, seconds_max * self._random.random())


class GatewayTests(HistoryCase):
    def banks_of(self, seed):
        with uncollected():
            run = Run(seed)
            run.run(run.work())
            run.network.close()
        return run.banks

    def test_seeds(self):
        least = {"transaction: done": 300, "update_many: done": 20, "held: done": 20}
        least["snapshot: done"] = 50
        self.assert_serializable(8, least | {"lock lost": 5, "unknown": 10, "not done": 10})

    def test_write_skew_is_found(self):
        """The engine does not compare the keys that a write only checks or reads."""

        def made(before):
            def write(owner, whole, *arguments):
                compared = {k: at for k, at in whole.revisions.items() if k in whole.changes}
                return before(owner, replace(whole, revisions=compared), *arguments)

            return write

        self.assert_found(lambda patch: patch.replace(GroupedEngine, "write", made))

    def test_a_repeated_write_is_found(self):
        """The engine gets no answers to keep."""

        def made(before):
            def _transaction(*arguments):
                whole = before(*arguments)
                data = {key: new for key, new in whole.changes.items() if key.startswith(DATA)}
                return replace(whole, changes=data)

            return _transaction

        self.assert_found(lambda patch: patch.replace(writes, "_transaction", made))

    def test_a_torn_snapshot_is_found(self):
        """It is made of two reads of the engine."""

        def made(before):
            async def snapshot(reads, *arguments):
                first, second = [await before(reads, *arguments) for _ in range(2)]
                accounts = [each for each in first.records if b"account" in each[0]]
                rest = [each for each in second.records if b"account" not in each[0]]
                return first._replace(records=accounts + rest)

            return snapshot

        self.assert_found(lambda patch: patch.replace(RangeReads, "snapshot", made))
