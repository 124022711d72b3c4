"""A gateway's folders and snapshots in real databases."""

from __future__ import annotations

import asyncio

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.client.loops.reactor import LoopReactor
from kvtwist.gateway.engines import open_engine
from tests.gateway.test_ranges import Gateway, RangeContract
from tests.processes.databases import EtcdMembers
from tests.processes.nodes import SECONDS_MAX, Processes
from tests.processes.postgresql import PostgresqlServer
from tests.processes.test_etcd import QUICK


class EtcdTests(RangeContract, SynchronousTestCase):
    database, options = EtcdMembers, (1, QUICK)

    def run_test(self, test):
        if why := self.database.missing():
            raise SkipTest(why)
        processes = Processes(nodes=0)
        self.addCleanup(processes.close)
        url = self.database(processes, *self.options).url

        async def main():
            loop = asyncio.get_running_loop()
            reactor = LoopReactor(loop)
            reactor.getThreadPool().start()  # PostgreSQL connects on a thread
            engine = open_engine(reactor, url)
            try:
                await Deferred.fromCoroutine(engine.prepare()).asFuture(loop)
                await Deferred.fromCoroutine(test(Gateway(reactor, engine))).asFuture(loop)
            finally:
                engine.close()
                reactor.getThreadPool().stop()
                await asyncio.sleep(0.01)

        asyncio.run(asyncio.wait_for(main(), SECONDS_MAX))


class PostgresqlTests(EtcdTests):
    database, options = PostgresqlServer, ()
