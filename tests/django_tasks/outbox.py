"""A task runs if, and only if, its transaction commits: on SQLite and on PostgreSQL.

``make test-django`` runs this after `contract`.
"""

import json
import os
import signal
import subprocess
import sys
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from math import inf
from types import SimpleNamespace

import pytest
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation
from django.core.handlers.base import BaseHandler
from django.core.management import CommandError, call_command
from django.db import OperationalError, connection, connections, transaction
from django.db.models.signals import post_delete, post_save
from django.test import SimpleTestCase, TestCase, modify_settings, override_settings
from freezegun import freeze_time

from kvtwist.blocking import Client
from kvtwist.django.tasks import outbox, sweeps
from kvtwist.django.tasks.queues import TaskQueue
from kvtwist.errors import DiskFull, OutcomeUnknown, Overloaded, TooLarge, Unavailable
from kvtwist.testing.processes import Processes
from tests.django_tasks import contract
from tests.django_tasks.contract import drain, job_id, outcome, returned, shop, with_backend
from tests.django_tasks.framework import TaskResultDoesNotExist, task_backends
from tests.processes import nodes
from tests.processes.postgresql import PostgresqlServer

jobs, sent, start_worker = contract.jobs, contract.sent, contract.start_worker
once = pytest.mark.parametrize("databases", ["sqlite"], indirect=True)
enqueue = shop.echo.enqueue
pytestmark = pytest.mark.filterwarnings("ignore:enqueue.*has added no job")  # of a patched batch


def use(databases):
    connections.close_all()
    for each in connections.all(initialized_only=True):
        del connections[each.alias]
    connections.settings = connections.configure_settings(databases)


@pytest.fixture(scope="module", params=["sqlite", "postgresql"], autouse=True)
def databases(request):
    """Only ``default`` is migrated. ``manual`` is the same database without autocommit."""
    with closing(nodes.Processes(nodes=0)) as processes, pytest.MonkeyPatch.context() as patch:
        if request.param == "sqlite":
            common = {"ENGINE": "django.db.backends.sqlite3"}
            names = [str(processes.directory / each) for each in "abc"]
        else:
            server, names = PostgresqlServer(processes), ["postgres", "b", "c"]
            server.sql("CREATE DATABASE b; CREATE DATABASE c")
            common = {"ENGINE": "django.db.backends.postgresql", "USER": "kv"}
            common |= {"HOST": "127.0.0.1", "PORT": server.port}
        aliases = zip(("default", "second", "third"), names, strict=True)
        chosen = {alias: common | {"NAME": name} for alias, name in aliases}
        chosen["manual"] = chosen["default"] | {"AUTOCOMMIT": False}
        patch.setenv("SHOP_DATABASES", json.dumps(chosen))
        use(chosen)
        call_command("migrate", verbosity=0)
        yield
        use(settings.DATABASES)


@pytest.fixture(autouse=True)
def clean(databases, monkeypatch):
    monkeypatch.setattr(outbox._Commit, "outage_ends_at", -inf)
    yield
    connections.close_all()
    rows().delete()


def rows():
    return outbox._model().objects.using("default")


def ids(jobs):
    return [each.id for each in jobs.list()]


def default_outbox():
    backend = task_backends["default"]
    return TaskQueue(backend, "default", backend._options).outbox


def outbox_in(alias):
    router = SimpleNamespace(db_for_write=lambda model, **_: alias)
    return override_settings(DATABASE_ROUTERS=[router])


@contextmanager
def rolled_back(alias=None):
    with suppress(shop.SoldOut), transaction.atomic(alias):
        yield
        raise shop.SoldOut


@contextmanager
def unmoved():
    """A transaction whose producer moves nothing, because an earlier callback raises."""
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        yield


@contextmanager
def failing(owner, name, error):
    def fail(*_, **__):
        calls.append(name)
        raise error

    calls = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, fail)
        yield calls


def failing_deletes():
    return failing(type(rows()), "_raw_delete", OperationalError("no delete"))


@once
def test_the_migration_matches_the_model():
    call_command("makemigrations", "kvtwist", "--check", "--dry-run", verbosity=0)


@pytest.mark.parametrize("backend", ["default", "committing"])
def test_a_job_waits_for_the_commit(backend, jobs, sent):
    echo = shop.echo.using(backend=backend)
    with transaction.atomic():
        result = echo.enqueue(arguments := ["é\0"])
        arguments.clear()
        later = echo.using(run_after=(when := datetime.now(UTC) + timedelta(hours=1))).enqueue()
        of_a_coroutine = async_to_sync(echo.aenqueue)()
        assert (jobs.count(), len(sent), outcome(result)) == (0, 3, ("READY", 0, []))
        with pytest.raises(TypeError):
            echo.enqueue({1})
    assert (jobs.count(), len(sent), rows().count()) == (3, 3, 0)
    drain()
    assert (returned(result), returned(of_a_coroutine)) == ([[["é\0"]], {}], [[], {}])
    assert jobs.show(job_id(later)).due_at == pytest.approx(when.timestamp(), abs=0.1)


def test_a_rollback_drops_only_its_jobs(jobs):
    with rolled_back():
        dropped = enqueue()
        with transaction.atomic():
            enqueue()
    assert connections["default"] not in outbox._commits
    with transaction.atomic():
        with rolled_back():
            enqueue()
        kept = [enqueue()]
        point = connection.savepoint()
        enqueue()
        transaction.savepoint_rollback(point)
        with transaction.atomic():
            kept.append(enqueue())
    with transaction.atomic():
        enqueue()
        transaction.set_rollback(True)
    assert (ids(jobs), rows().count()) == ([*map(job_id, kept)], 0)
    with pytest.raises(TaskResultDoesNotExist):
        dropped.refresh()


def test_many_jobs_keep_their_order_and_share_requests(jobs, monkeypatch):
    batches, batch = [], Client.batch
    monkeypatch.setattr(Client, "batch", lambda *a, **k: batches.append(1) or batch(*a, **k))
    with freeze_time(), transaction.atomic():
        results = [enqueue() for _ in range(40)]
    assert (ids(jobs), len(batches)) == ([*map(job_id, results)], 3)


def test_atomic_requests(jobs, monkeypatch):
    def view(divisor):
        return enqueue(divisor), 1 / divisor

    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    page = BaseHandler().make_view_atomic(view)
    with pytest.raises(ZeroDivisionError):
        page(0)
    assert [job_id(page(1)[0])] == ids(jobs)


def test_manual_commits(jobs):
    transaction.set_autocommit(False)
    enqueue()
    transaction.rollback()
    kept = enqueue()
    transaction.commit()
    transaction.set_autocommit(True)
    assert jobs.count() == 0
    drain()
    assert (outcome(kept)[0], len(jobs.list()), rows().count()) == ("SUCCESSFUL", 0, 0)


def test_an_outbox_without_autocommit():
    with outbox_in("manual"):
        dropped = enqueue()  # before the connection exists
        transaction.rollback("manual")
        with transaction.atomic("manual"):
            kept = enqueue()
        transaction.commit("manual")
        drain()
    assert (outcome(kept)[0], rows().count()) == ("SUCCESSFUL", 0)
    with pytest.raises(TaskResultDoesNotExist):
        dropped.refresh()


def test_without_a_transaction_or_the_option_a_job_is_stored_at_once(jobs):
    with failing(type(connections["default"]), "ensure_connection", ZeroDivisionError()):
        enqueue()
    with rolled_back():
        shop.echo.using(backend="hasty").enqueue()
    with transaction.atomic("manual"):  # no callback tells of its commit
        enqueue()
    assert jobs.count() == 3


def test_an_earlier_callback_that_raises_loses_no_task():
    with unmoved():
        result = enqueue()
    assert (outcome(result)[0], rows().count()) == ("READY", 1)
    drain()
    assert (outcome(result)[0], rows().count()) == ("SUCCESSFUL", 0)


@pytest.mark.parametrize(("outer", "inner"), [("default", "second"), ("second", "default")])
def test_of_several_databases_that_of_the_outbox_decides(outer, inner, jobs):
    for failed in ("default", "second"):
        with transaction.atomic(outer):
            with transaction.atomic(inner):
                enqueue()
                transaction.set_rollback(failed == inner, inner)
            transaction.set_rollback(failed == outer, outer)
        assert jobs.count() == (failed == "second")


def test_other_databases_write_the_row_at_their_commit(jobs):
    with rolled_back("second"), transaction.atomic("third"):
        enqueue()
    with transaction.atomic("second"), rolled_back("third"):
        enqueue()
    with transaction.atomic("second"):
        first = enqueue()
        assert (jobs.count(), rows().count()) == (0, 0)
    assert ids(jobs) == [job_id(first)]
    with failing(Client, "batch", Unavailable("down")), transaction.atomic("second"):
        second = enqueue()
    assert [each.id for each in rows()] == [job_id(second)]


def test_a_missing_table_is_an_error_but_stops_no_worker(jobs, caplog):
    with outbox_in("second"):
        advice = "manage.py migrate kvtwist --database second"
        with pytest.raises(ImproperlyConfigured, match=advice), transaction.atomic("second"):
            enqueue()
        with transaction.atomic("second"):
            with pytest.raises(TaskResultDoesNotExist):
                shop.echo.get_result("default:" + "0" * 30)
            connections["second"].cursor().execute("SELECT 1")
        with transaction.atomic("third"):  # it has committed when the error shows
            result = enqueue()
        assert advice in caplog.text
        caplog.clear()
        drain()
        assert outcome(result)[0] == "SUCCESSFUL"
        drain("--backend=hasty")
        assert caplog.text.count(advice) == 1


@once
def test_a_missing_app_is_an_error():
    without = modify_settings(INSTALLED_APPS={"remove": "kvtwist.django"})
    with without, pytest.raises(ImproperlyConfigured, match="INSTALLED_APPS"), transaction.atomic():
        enqueue()


@once
def test_a_plain_enqueue_cannot_leave_the_transaction_through_async_to_sync(jobs):
    async def helper():
        enqueue()

    with pytest.raises(SynchronousOnlyOperation, match="aenqueue"), transaction.atomic():
        async_to_sync(helper)()
    assert jobs.count() == 0
    async_to_sync(helper)()
    assert jobs.count() == 1


@once
def test_rows_send_no_signals_of_models(jobs):
    def receive(sender, **_):
        senders.append(sender)

    senders = []
    post_save.connect(receive), post_delete.connect(receive)
    with transaction.atomic():
        enqueue()
    post_save.disconnect(receive), post_delete.disconnect(receive)
    assert (senders, jobs.count()) == ([], 1)


@pytest.mark.parametrize(
    "task", [shop.enqueue_in_a_transaction, shop.async_enqueue_in_a_transaction]
)
def test_a_task_enqueues_in_a_transaction(task, kvtwist_client):
    task.enqueue()
    drain()
    assert kvtwist_client.get("runs:inner").value == b"1"


@pytest.mark.parametrize("error", [Unavailable("down"), OutcomeUnknown("no answer")])
def test_in_an_outage_many_commits_wait_one_timeout(error, jobs, caplog, monkeypatch):
    now, results = [0.0], []
    monkeypatch.setattr(outbox, "real_seconds", lambda: now[0])
    with failing(Client, "batch", error) as calls:
        for _ in range(3):
            with transaction.atomic():
                results += [enqueue() for _ in range(20)]
                transaction.on_commit(lambda: calls.append("later callback"))
    assert calls == ["batch", *["later callback"] * 3]
    assert caplog.text.count("stay in the outbox") == 1
    now[0] += outbox.OUTAGE_SECONDS
    with transaction.atomic():
        results.append(enqueue())
    assert jobs.count() == 1
    drain()
    assert {outcome(each)[:2] for each in results} == {("SUCCESSFUL", 1)}


def produce(code, **variables):
    """Run *code* in a transaction of another process, which prints a result's id."""
    program = f"""
import django, os
from django.conf import settings
django.setup()
from tests.django_tasks import shop
with django.db.transaction.atomic():
    {code}
    print(shop.count.enqueue("a").id, flush=True)
"""
    plain = {name: value for name, value in os.environ.items() if "KVTWIST" not in name}
    variables = plain | variables | {"DJANGO_SETTINGS_MODULE": contract.SETTINGS}
    ended = subprocess.run((sys.executable, "-c", program), env=variables, capture_output=True)
    return ended, shop.count.get_result(ended.stdout.decode().strip())


@pytest.mark.parametrize(
    ("code", "status", "logged", "pool"),
    [
        ('settings.KVTWIST["timeout_seconds"] = 1', 0, b"stay in the outbox", "process"),
        ("django.db.transaction.on_commit(lambda: os.kill(os.getpid(), 9))", -9, b"", "thread"),
    ],
    ids=["outage", "kill"],
)
def test_a_running_worker_moves_what_a_producer_has_left(
    code, status, logged, pool, start_worker, kvtwist_client
):
    worker = start_worker("default", f"--pool={pool}")
    with closing(Processes()) as not_started:
        ended, result = produce(code, KVTWIST_PEERS=not_started.peers)
    assert ended.returncode == status and logged in ended.stderr
    kvtwist_client.wait("runs:a", 0, timeout_seconds=60)
    worker.signal(signal.SIGTERM)
    assert (worker.wait(), outcome(result)) == (0, ("SUCCESSFUL", 1, []))
    assert kvtwist_client.get("runs:a").value == b"1"


def test_a_sweep_leaves_young_rows_to_their_producer(jobs):
    with freeze_time() as clock:
        with unmoved():
            enqueue()
        for seconds, moved in ((sweeps.SWEEP_SECONDS - 1, 0), (2, 1)):
            clock.tick(seconds)
            default_outbox().sweep(connection, sweeps.SWEEP_SECONDS)
            assert jobs.count() == moved


def test_a_sweep_recovers_and_logs_each_outage_once(jobs, caplog):
    backend = task_backends["default"]
    sweeper = sweeps._Sweeper([TaskQueue(backend, "default", backend._options)])
    for outages in (1, 2):
        with unmoved():
            enqueue()
        with failing(Client, "batch", Unavailable("down")):
            sweeper.sweep_apart(None), sweeper.sweep_apart(None)
        sweeper.sweep_apart(None)
        assert (caplog.text.count("cannot move"), jobs.count()) == (outages, outages)


@pytest.mark.parametrize("error", [Unavailable, Overloaded, DiskFull, OperationalError])
def test_a_worker_until_empty_fails_if_an_error_has_left_rows(error):
    with unmoved():
        result = enqueue()
    with failing(outbox.Outbox, "move", error("no")), pytest.raises(CommandError, match="outbox"):
        drain()
    drain()
    assert outcome(result)[0] == "SUCCESSFUL"


def test_a_worker_in_a_transaction_runs_no_uncommitted_task(kvtwist_client):
    with rolled_back():
        shop.count.enqueue("a")
        drain()
    assert kvtwist_client.get("runs:a") is None


@pytest.mark.parametrize("fate", ["waiting", "done", "dead", "cancelled", "no result", "no mark"])
def test_a_row_that_is_moved_twice_runs_once(fate, jobs, kvtwist_client):
    with failing_deletes(), transaction.atomic():
        result = shop.act.enqueue("raise" if fate == "dead" else "return")
    assert (jobs.count(), rows().count()) == (1, 1)
    box = default_outbox()
    mark, stored_result = box._traces(outbox.Row(job_id(result), "", None, False))
    if fate == "cancelled":
        assert jobs.cancel(job_id(result))
    elif fate != "waiting":
        with failing_deletes(), pytest.raises(CommandError, match="may be left in the outbox"):
            drain()
    if fate in ("cancelled", "no result", "no mark"):  # as if it had expired
        kvtwist_client.delete(mark if fate == "no mark" else stored_result)
    with unmoved():
        fresh = enqueue()
    assert rows().count() == 2
    box.sweep(connection, None)
    states = {each.id: each.state for each in jobs.list()}
    assert states.pop(job_id(result), None) == (fate if fate in ("waiting", "dead") else None)
    assert (states, rows().count()) == ({job_id(fresh): "waiting"}, 0)


def test_a_slow_mover_repeats_no_task_that_a_fast_one_has_moved(kvtwist_client, monkeypatch):
    def put(self, selected):
        if threading.current_thread() is not threading.main_thread():
            has_selected.set()
            assert has_run.wait(60)
        real_put(self, selected)

    def sweep():
        with closing(connection):
            default_outbox().sweep(connection, None)

    has_selected, has_run, real_put = threading.Event(), threading.Event(), outbox.Outbox._put
    monkeypatch.setattr(outbox.Outbox, "_put", put)
    with unmoved():
        for number in range(10):
            shop.count.enqueue(number)
    with ThreadPoolExecutor() as threads:
        slow = threads.submit(sweep)
        assert has_selected.wait(60)
        drain()
        has_run.set()
        slow.result()
    drain()
    assert [each.value for each in kvtwist_client.scan("runs:")] == [b"1"] * 10


def test_large_tasks(jobs):
    with transaction.atomic():
        kept = enqueue("x" * 5_000_000), enqueue()
        with pytest.raises(TooLarge, match="value_bytes_max"):
            enqueue("x" * 17_000_000)
        with failing(Client, "batch", Unavailable("down")):
            kept += (enqueue("x" * 100_000),)
            with pytest.raises(TooLarge, match="at most 16,777,216 bytes"):
                enqueue("x" * 17_000_000)
    assert (ids(jobs), rows().count()) == ([*map(job_id, kept)], 0)


@once
def test_a_row_that_the_nodes_refuse_holds_up_no_other(jobs, caplog, monkeypatch):
    def put(self, selected):
        if any("too large" in each.value for each in selected):
            raise TooLarge("over a lowered limit")
        real_put(self, selected)

    real_put, box = outbox.Outbox._put, default_outbox()
    with unmoved():
        refused, *others = enqueue("too large"), *(enqueue() for _ in range(20))
    monkeypatch.setattr(outbox.Outbox, "_put", put)
    box.sweep(connection, None), box.sweep(connection, None)
    assert (jobs.count(), [each.id for each in rows()]) == (len(others), [job_id(refused)])
    assert caplog.text.count("until the nodes accept its size") == 1


@pytest.mark.parametrize("moving", [transaction.atomic, unmoved])
def test_a_row_says_whether_its_task_runs_at_most_once(moving, jobs):
    with moving():
        results = [shop.echo.using(backend=each).enqueue() for each in ("default", "strict") * 2]
    default_outbox().sweep(connection, None)
    for _ in results:
        with pytest.raises(KeyboardInterrupt), jobs.take(wait_seconds=0):
            raise KeyboardInterrupt
    assert ids(jobs.dead_letters) == [job_id(each) for each in results[1::2]]


def test_sites_and_backends_that_share_a_database_do_not_mix():
    with unmoved():
        ours, of_a_backend = enqueue(), shop.echo.using(backend="retrying").enqueue()
    with override_settings(KVTWIST_PREFIX="staging:"), with_backend():
        with unmoved():
            theirs = enqueue()
        drain()
        assert (outcome(theirs)[0], rows().count()) == ("SUCCESSFUL", 2)
        with pytest.raises(TaskResultDoesNotExist):
            ours.refresh()
    drain()
    assert [each.id for each in rows()] == [job_id(of_a_backend)]


def test_the_test_cases_of_django_need_no_captured_callbacks(jobs, caplog):
    class WithDatabases(TestCase):
        databases = frozenset({"default", "second"})

        def runTest(self):
            results = [enqueue()]
            assert jobs.count() == 1
            for alias in self.databases:
                with transaction.atomic(alias):
                    results.append(enqueue())
            with rolled_back():
                shop.fail.enqueue("builtins.KeyError")
            drain()
            assert [outcome(each)[0] for each in results] == ["SUCCESSFUL"] * 3
            assert jobs.stats().dead == 0
            with self.captureOnCommitCallbacks(execute=True), transaction.atomic():
                enqueue()
            assert jobs.count() == 1

    class WithoutDatabases(SimpleTestCase):
        def runTest(self):
            result = enqueue()
            drain()
            assert outcome(result)[0] == "SUCCESSFUL"
            self.assertRaises(TaskResultDoesNotExist, shop.echo.get_result, "default:" + "0" * 30)

    for case in (WithDatabases, WithoutDatabases):
        case.setUpClass()
        try:
            case()(report := unittest.TestResult())
        finally:
            case.tearDownClass()
            case.doClassCleanups()
        assert (report.testsRun, report.errors, report.failures) == (1, [], [])
    assert "outbox" not in caplog.text
