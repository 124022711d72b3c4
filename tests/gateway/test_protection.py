"""A gateway needs verified TLS, a local database, or ``--insecure-engine``. Nothing connects."""

import os
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import ConfigurationError, EngineUnavailable
from kvtwist.gateway.engines import open_engine
from kvtwist.service import Node, NodeConfig
from tests.certificates import Certificates

try:
    import psycopg

    from kvtwist.gateway.engines.postgresql import hosts, pool
except ImportError:
    psycopg = None

FAR = "192.0.2.1"


class ProtectionCase(SynchronousTestCase):
    def check(self, url, is_safe, **variables):
        with mock.patch.dict(os.environ, variables, clear=True):
            open_engine(Clock(), url, is_insecure=True)
            if is_safe:
                open_engine(Clock(), url)
            else:
                with self.assertRaisesRegex(ConfigurationError, "TLS: .*--insecure-engine"):
                    open_engine(Clock(), url)


class EtcdTests(ProtectionCase):
    def test_urls(self):
        for url in ("etcd://127.0.0.2,localhost,[::1]:1,:2", f"etcds://{FAR},db.invalid"):
            self.check(url, True)
        for url in (f"etcd://{FAR}", "etcd://127.0.0.1,db.invalid", "etcd://localhost.invalid"):
            self.check(url, False)

    def test_only_its_own_flag_counts(self):
        """That works together with a certificate."""
        for options in ({}, {"insecure": True}, {"cert": Certificates().node("gate")}):
            options["engine"] = f"etcd://{FAR}"
            with self.assertRaisesRegex(ConfigurationError, "etcds://"):
                Node(Clock(), NodeConfig("gate", ":8011", **options))
            Node(Clock(), NodeConfig("gate", ":8011", insecure_engine=True, **options))

    def test_the_flag_needs_an_engine(self):
        with self.assertRaisesRegex(ConfigurationError, "it needs --engine"):
            NodeConfig("node", ":8011", insecure_engine=True)


class PostgresqlTests(ProtectionCase):
    skip = None if psycopg else "psycopg is not installed"

    def setUp(self):
        self.services = Path(self.mktemp()).absolute()

    def test_local(self):
        for rest in (
            "",
            "kv@/kv?host=/run/postgresql",
            "%2Frun%2Fpostgresql/kv",
            "/kv?host=@abstract",
            "127.0.0.1:1,localhost,[::1]/kv?sslmode=disable",
            "db.invalid/kv?hostaddr=127.0.0.1",
        ):
            self.check(f"postgresql://{rest}", True)

    def test_remote(self):
        for rest in (
            f"{FAR}/kv?",
            "localhost,db.invalid/kv?",
            f"localhost/kv?hostaddr={FAR}&",
            f"localhost/kv?host={FAR}&",
            f"/kv?host=/run/postgresql&hostaddr={FAR}&",
            f"/kv?host=/run/postgresql,db.invalid&hostaddr=,{FAR}&",
        ):
            self.check(f"postgresql://{rest}user=kv", False)
            for mode in ("disable", "allow", "prefer", "require", "verify-ca", "verify-full"):
                self.check(f"postgresql://{rest}sslmode={mode}", mode == "verify-full")

    def test_environment(self):
        self.check("postgresql:///kv", False, PGHOST=FAR)
        self.check("postgresql://localhost/kv", False, PGHOSTADDR=FAR)
        self.check("postgresql://localhost/kv", True, PGHOST=FAR)
        self.check(f"postgresql://{FAR}", True, PGSSLMODE="verify-full")
        self.check(f"postgresql://{FAR}?sslmode=require", False, PGSSLMODE="verify-full")

    def test_service_file(self):
        self.services.write_text(f"[weak]\nhost={FAR}\n[safe]\nhost={FAR}\nsslmode=verify-full\n")
        file = {"PGSERVICEFILE": str(self.services)}
        self.check("postgresql://?service=safe", True, **file)
        self.check("postgresql://?service=weak", False, **file)
        self.check("postgresql://", False, PGSERVICE="weak", **file)
        self.check("postgresql://?service=safe", True, PGSSLMODE="disable", **file)
        self.check("postgresql://localhost?service=weak", True, **file)

    def test_service_file_that_changes(self):
        """The gateway reads it again for each connection, which is only recorded here."""

        def in_thread(reactor, threads, function, *arguments, **options):
            if function != psycopg.connect:
                return Deferred.fromCoroutine(called(function, *arguments))
            modes.append((options["host"], options.get("sslmode")))
            return fail(psycopg.OperationalError("not tried"))

        async def called(function, *arguments):
            return function(*arguments)

        modes = []
        for module in (hosts, pool):
            self.patch(module, "deferToThreadPool", in_thread)
        self.enterContext(mock.patch.dict(os.environ, PGSERVICEFILE=str(self.services)))
        reactor = SimpleNamespace(getThreadPool=list, callLater=Clock().callLater)
        for is_insecure in (False, True):
            self.services.write_text("[kv]\nhost=127.0.0.1\n")
            engine = open_engine(reactor, "postgresql://?service=kv", is_insecure)
            self.services.write_text(f"[kv]\nhost=127.0.0.1,{FAR}\n")
            self.failureResultOf(engine.prepare(), EngineUnavailable)
        local = "127.0.0.1", None
        self.assertEqual(modes, [local, (FAR, "verify-full"), local, (FAR, None)])

    def test_lists_that_do_not_fit(self):
        with self.assertRaisesRegex(ConfigurationError, "lists of different lengths"):
            open_engine(Clock(), "postgresql://a,b/kv?hostaddr=127.0.0.1")

    def test_old_libpq(self):
        self.patch(psycopg.pq, "version", lambda: 130_020)
        with self.assertRaisesRegex(ConfigurationError, "needs libpq 14"):
            open_engine(Clock(), "postgresql://")
