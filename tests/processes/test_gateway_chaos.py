"""Short campaigns of two gateways. They are killed and frozen while their database has faults."""

from __future__ import annotations

from tests.processes.databases import EtcdMembers
from tests.processes.postgresql import PgBouncer, PostgresqlServer
from tests.processes.test_chaos import ChaosCase


class GatewayChaosTests(ChaosCase):
    def check(self, engine: str, missing: str, seed: int, *of_servers: str) -> None:
        """:param seed: its schedule has each of the faults."""
        if missing:
            self.skipTest(missing)
        faults = ("KILL", "FREEZE", *of_servers)
        status, report = self.run_campaign(
            f"--engine={engine}", "--nodes=2", "--seconds=18", f"--seed={seed}", "--faults", *faults
        )
        self.assert_passed(status, report)
        self.assertEqual(len(report["faults"]), len(faults), self.said)
        self.assertRegex(report["watched"], r"^[1-9][\d,]+ changes")

    def test_etcd(self) -> None:
        faults = ("KILL_ETCD_LEADER", "FREEZE_ETCD_LEADER", "KILL_ETCD")
        self.check("etcd", EtcdMembers.missing(), 47, *faults)

    def test_postgresql(self) -> None:
        faults = ("PAUSE_REPLAY", "SLOW_COMMITS", "PROMOTE_AFTER_RESTART")
        self.check("postgresql", PostgresqlServer.missing(), 45, *faults)

    def test_pgbouncer(self) -> None:
        self.check("pgbouncer", PgBouncer.missing(), 23, "KILL_POOLER", "FREEZE_PRIMARY", "PROMOTE")
