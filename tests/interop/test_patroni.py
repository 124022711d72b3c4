"""Two Patroni members, each with a proxy of its own, on three nodes."""

import signal
import time
from contextlib import closing
from itertools import groupby

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.patroni import SCOPE, TTL_SECONDS, Member, Writer
from tests.interop.programs import HANG_SECONDS, lack
from tests.interop.servers import call, eventually, proxy
from tests.processes.nodes import KVCLI
from tests.processes.postgresql import PostgresqlServer
from tests.processes.redis.servers import started

IS_STREAMING = "SELECT count(*) FROM pg_stat_wal_receiver WHERE status = 'streaming'"


class PatroniTests(SynchronousTestCase):
    def test_failovers(self):
        """One test, since each fault needs the running cluster, which is costly."""
        if reason := PostgresqlServer.missing():
            raise lack(reason)
        self.cluster, self.members = started(self, 3), []
        try:
            one, two = self.bootstrap()
            self.kill_each_node(one)
            self.cut_off(one, two)
            two.kill()
            self.assert_primaries(one, two, one)
        except AssertionError as error:
            logs = (f"== {each.name}\n{each.program.output[-6000:]}" for each in self.members)
            raise self.failureException("\n".join([str(error), *logs])) from error

    def join(self, name):
        member = Member(self.cluster, name, proxy(self.cluster))
        self.addCleanup(member.close)
        self.members.append(member)
        return member

    def bootstrap(self):
        one = self.join("one")
        eventually("a primary", lambda: "the leader with the lock" in one.program.output)
        with one.connect() as connection:
            connection.execute("CREATE TABLE writes (member text)")
        two = self.join("two")
        eventually("a replica", lambda: two.value(IS_STREAMING))
        self.writer = self.enterContext(closing(Writer(self.members)))
        self.assert_primaries(one)
        return one, two

    def kill_each_node(self, primary):
        """In turn, so that the leader of each key dies. The last node stays down."""
        before = self.tenure(primary)
        for number in (1, 2, 3):
            self.cluster.nodes[number].kill()
            time.sleep(TTL_SECONDS / 2)  # over one of Patroni's cycles; in all, over a session
            if number < 3:
                self.cluster.start(number)
                wait = (*KVCLI, f"--peers={self.cluster.peers}", "status", "--wait")
                self.assertTrue(self.cluster.run(wait, "status").ends_within(HANG_SECONDS))
        self.assertEqual(self.tenure(primary), before)
        self.assert_primaries(primary)

    def tenure(self, primary):
        """A demotion would restart PostgreSQL."""
        (leader,) = call(primary.proxy.port, "GET", f"kv/service/{SCOPE}/leader").json()
        return leader["Session"], primary.value("SELECT pg_postmaster_start_time()")

    def cut_off(self, primary, replica):
        """The primary's requests get no reply, and reach the store only after the failover."""
        primary.proxy.program.signal(signal.SIGSTOP)
        self.assert_primaries(primary, replica)
        primary.proxy.program.signal(signal.SIGCONT)
        new_rows = f"SELECT count(*) FROM writes WHERE member = '{replica.name}'"
        eventually("the old primary to follow", lambda: primary.value(new_rows))
        self.assert_primaries(primary, replica)

    def assert_primaries(self, *members):
        """The last one accepts writes, and they have done so strictly one after the other."""
        names, accepted = [each.name for each in members], self.writer.accepted
        start = len(accepted)
        eventually(f"writes on {names[-1]}", lambda: accepted[start:].count(names[-1]) >= 10)
        self.assertEqual([name for name, _ in groupby(accepted)], names)
