"""The contract of ``django.tasks``, on Django 6 or with the backport, with real nodes and workers.

``make test-django`` runs this with kvtwist's pytest plugin, which redirects all clients.
"""

import asyncio
import os
import pickle
import re
import signal
import socket
import subprocess
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta
from importlib import import_module
from unittest import SkipTest

import django
import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.test import override_settings
from freezegun import freeze_time
from opentelemetry.sdk.trace import TracerProvider

from kvtwist.blocking import Job
from kvtwist.blocking.log import thread_log
from kvtwist.django.management.commands import kvworker
from kvtwist.django.tasks import KvtwistBackend, loops
from kvtwist.django.tasks.queues import TaskQueue
from kvtwist.django.tasks.records import Call, encoded, read_history
from kvtwist.errors import DiskFull, JobFailed, LockLost, TooLarge
from kvtwist.otel import Telemetry
from kvtwist.testing.processes import Processes
from tests.django_tasks import framework
from tests.django_tasks.framework import (
    InvalidTask,
    TaskResultDoesNotExist,
    TaskResultMismatch,
    default_task_backend,
    signals,
    task_backends,
)
from tests.django_tasks.settings import BACKEND, TICK
from tests.late_refusals import after_no_answer
from tests.processes import test_last_examples, test_readme
from tests.releases import LAST, RELEASES, breaks, checkout
from tests.releases.stored import Stored, since

SETTINGS = "tests.django_tasks.settings"
with pytest.MonkeyPatch.context() as patch:
    patch.setenv("DJANGO_SETTINGS_MODULE", SETTINGS)
    django.setup()
shop = import_module("tests.django_tasks.shop")


def drain(*arguments):
    call_command("kvworker", "--until-empty", *arguments)


def outcome(result):
    result.refresh()
    return result.status, result.attempts, [each.exception_class for each in result.errors]


def returned(result):
    result.refresh()
    assert not result.errors, result.errors[0].traceback
    return result.return_value


def job_id(result):
    return result.id.partition(":")[2]


def with_backend(**params):
    return override_settings(TASKS={"default": {"BACKEND": BACKEND, **params}})


@pytest.fixture
def jobs(kvtwist_client):
    return kvtwist_client.queue("django:default")


@pytest.fixture
def start_worker(kvtwist_cluster):
    redirect = [f"{name}={value}" for name, value in os.environ.items() if "KVTWIST" in name]
    names = iter("abc")

    def start(*arguments, python=(sys.executable,)):
        command = "env", *redirect, *python, "-m", "django", "kvworker", "--settings", SETTINGS
        return processes.run((*command, *arguments), next(names))

    with closing(Processes(nodes=0)) as processes:
        yield start


@pytest.fixture
def sent():
    def receive(sender, signal, task_result, **_):
        assert sender is KvtwistBackend
        seen.append((names[signal], task_result.status, sys.exc_info()[0]))
        raise RuntimeError("a broken receiver")

    seen = []
    names = {getattr(signals, f"task_{name}"): name for name in ("enqueued", "started", "finished")}
    for each in names:
        each.connect(receive)
    yield seen
    for each in names:
        each.disconnect(receive)


@pytest.mark.parametrize("task", [shop.echo, shop.async_echo, shop.echo.using(queue_name="a:b")])
def test_a_result(task, kvtwist_client):
    result = task.enqueue((1, 2), name=b"x")
    assert (result.task, result.args, result.kwargs) == (task, [[1, 2]], {"name": "x"})
    assert task.get_result(result.id) == result
    assert (*outcome(result), result.started_at) == ("READY", 0, [], None)
    drain()
    assert outcome(result) == ("SUCCESSFUL", 1, [])
    assert result.return_value == [[[1, 2]], {"name": "x"}]
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    assert pickle.loads(pickle.dumps(result)) == result
    assert [b":result:" in each.key for each in kvtwist_client.scan("django:")] == [True]


def test_a_task_takes_a_claim_and_one_more_request():
    calls = []
    with override_settings(KVTWIST={"timeout_seconds": 30, "on_call": calls.append}):
        with with_backend():
            shop.echo.enqueue()  # the first of its module takes more
            result = shop.echo.enqueue()
            thread_log.flush()
            calls.clear()
            drain()
        thread_log.flush()
    own = [each.operation for each in calls if job_id(result).encode() in each.key]
    assert own == ["batch", "transaction"]
    assert outcome(result) == ("SUCCESSFUL", 1, [])


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_older_workers_and_readers_find_the_first_attempt(pool, start_worker, kvtwist_client):
    """They know only the history's key, and cannot rebuild it from the job's note."""
    shop.echo.enqueue()
    result = shop.act.enqueue("hang")
    worker = start_worker(f"--pool={pool}")
    pid = worker.wait_for("the task hangs").split()[-1]
    key = "django:default:kvtwist-queue{django:default}:history:" + job_id(result)
    (run,) = read_history(kvtwist_client.get(key).value).runs
    assert run.worker == f"{socket.gethostname()}:{pid}"
    assert (int(pid) == worker.pid) == (pool == "thread")
    assert outcome(result) == ("RUNNING", 1, [])


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_a_crash_during_the_import_is_no_attempt(pool, start_worker, kvtwist_client):
    call = Call("tests.django_tasks.fragile.attempt", [], {})
    jobs = kvtwist_client.queue("r:default")
    job = jobs.put(encoded(call))
    worker = start_worker("--backend=retrying", "--claim-ttl=3", f"--pool={pool}")
    if pool == "thread":
        assert worker.wait() == -signal.SIGKILL
        start_worker("--backend=retrying")
    jobs.wait(job, timeout_seconds=60)
    result = task_backends["retrying"].get_result(f"default:{job}")
    assert (*outcome(result), result.return_value) == ("SUCCESSFUL", 1, [], 1)


def test_a_job_that_its_scope_has_put_back_is_no_attempt_of_the_task():
    result = shop.act.using(backend="retrying").enqueue("return")
    drain("--backend=retrying", "--job-scope=tests.django_tasks.shop:refusing_once")
    assert outcome(result) == ("SUCCESSFUL", 1, [])


def test_a_job_without_a_value_leaves_no_history(kvtwist_client):
    shop.echo.enqueue()
    kvtwist_client.delete_prefix("django:default:kvtwist-queue{django:default}:data:")
    drain()
    assert [*kvtwist_client.scan("django:")] == []


def test_a_worker_in_frozen_time():
    with freeze_time("2024-01-01"):
        result = shop.echo.enqueue()
        drain()
        assert outcome(result) == ("SUCCESSFUL", 1, [])
    assert result.started_at.year == 2024


def test_the_async_methods():
    result = asyncio.run(shop.act.aenqueue("return"))
    call_command("kvworker", until_empty=True, concurrency=2)
    assert asyncio.run(shop.act.aget_result(result.id)).return_value == result.id


@pytest.mark.parametrize("kind", [shop.SoldOut, SystemExit, KeyboardInterrupt])
def test_an_error_keeps_its_class(kind, sent):
    result = shop.fail.enqueue(f"{kind.__module__}.{kind.__name__}")
    drain()
    assert outcome(result) == ("FAILED", 1, [kind])
    assert result.errors[0].traceback.endswith("a misleading text\n")
    assert result.started_at <= result.finished_at
    assert sent[2:] == [("finished", "FAILED", kind)]


def test_retries_keep_all_errors_and_finish_once(sent):
    result = shop.act.using(backend="retrying").enqueue("raise", "raise another", "return")
    drain("--backend=retrying")
    assert outcome(result) == ("SUCCESSFUL", 3, [shop.SoldOut, TypeError])
    assert result.started_at < result.last_attempted_at
    started = [("started", "RUNNING", None)] * 3
    assert sent == [("enqueued", "READY", None), *started, ("finished", "SUCCESSFUL", None)]


def test_the_history_is_bounded():
    with with_backend(OPTIONS={"attempts_max": 22, "backoff": 0}):
        result = shop.fail.enqueue("builtins.KeyError")
        drain()
        assert outcome(result) == ("FAILED", 22, [KeyError] * 20)


def test_an_operator_retries_a_task_that_timed_out(jobs):
    result = shop.act.enqueue("hang", "return")
    drain("--job-timeout=3s")
    assert outcome(result) == ("FAILED", 1, [TimeoutError])
    assert jobs.retry(job_id(result))
    assert (*outcome(result), result.finished_at) == ("READY", 1, [TimeoutError], None)
    drain()
    assert outcome(result) == ("SUCCESSFUL", 2, [TimeoutError])


def test_a_dead_letter_outlives_its_history(kvtwist_client):
    result = shop.act.enqueue("raise")
    drain()
    kvtwist_client.delete_prefix("django:default:kvtwist-queue{django:default}:history:")
    assert outcome(result) == ("FAILED", 1, [JobFailed])
    assert "SoldOut" in result.errors[0].traceback


def test_a_crash_is_retried(start_worker, kvtwist_client):
    result = shop.act.using(backend="retrying").enqueue("raise", "crash", "return")
    assert (
        start_worker("--backend=retrying", "--claim-ttl=3", "--pool=thread").wait()
        == -signal.SIGKILL
    )
    second = start_worker("--backend=retrying", "--pool=thread")
    kvtwist_client.queue("r:default").wait(job_id(result), timeout_seconds=60)
    assert outcome(result) == ("SUCCESSFUL", 3, [shop.SoldOut, LockLost])
    assert result.worker_ids[2].endswith(f":{second.pid}")


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_by_default_a_killed_worker_fails_no_task(pool, start_worker, jobs):
    result = shop.act.enqueue("hang", "return")
    worker = start_worker("default", "--claim-ttl=3", f"--pool={pool}")
    worker.wait_for("the task hangs")
    worker.kill()
    start_worker("default")
    jobs.wait(job_id(result), timeout_seconds=60)
    assert outcome(result) == ("SUCCESSFUL", 2, [LockLost])


def test_by_default_two_crashes_of_a_child_are_free_but_no_exception(start_worker, jobs):
    lucky = shop.act.enqueue("crash", "crash", "return")
    raising = shop.act.enqueue("crash", "raise", "return")
    start_worker("default")
    jobs.wait(job_id(lucky), timeout_seconds=60)
    with pytest.raises(JobFailed):
        jobs.wait(job_id(raising), timeout_seconds=60)
    assert outcome(lucky) == ("SUCCESSFUL", 3, [JobFailed, JobFailed])
    assert outcome(raising) == ("FAILED", 2, [JobFailed, shop.SoldOut])


def test_a_crash_in_a_strict_attempt(start_worker, jobs):
    result = shop.act.using(backend="strict").enqueue("crash")
    worker = start_worker("--backend=strict", "--claim-ttl=3", "--pool=thread")
    assert worker.wait() == -signal.SIGKILL
    start_worker()
    with pytest.raises(JobFailed):
        jobs.wait(job_id(result), timeout_seconds=60)
    assert outcome(result) == ("FAILED", 1, [LockLost])
    assert result.started_at < result.finished_at


def test_a_rotating_log_that_a_later_import_adds_is_refused(start_worker, tmp_path):
    source = "import logging.handlers as h; from contextlib import nullcontext as scope\n"
    source += f"kept = h.TimedRotatingFileHandler({str(tmp_path / 'log')!r})"
    (tmp_path / "rotating.py").write_text(source)
    worker = start_worker(f"--pythonpath={tmp_path}", "--job-scope=rotating:scope", "--until-empty")
    assert worker.wait() == 1, worker.output
    assert "would rotate" in worker.output and "--pool thread" in worker.output


def test_the_process_pool(start_worker):
    result = shop.act.using(backend="retrying").enqueue("hang", "crash", "raise", "raise")
    other = shop.async_echo.using(backend="retrying").enqueue()
    worker = start_worker(
        "--backend=retrying", "--pool=process", "--job-timeout=2", "--until-empty"
    )
    assert worker.wait() == 0, worker.output
    errors = [TimeoutError, JobFailed, shop.SoldOut, shop.SoldOut]  # the crash does not count
    assert outcome(result) == ("FAILED", 4, errors)
    assert outcome(other) == ("SUCCESSFUL", 1, [])
    with pytest.raises(CommandError, match="call_command"):
        drain("--pool=process")


@pytest.mark.parametrize("option", ["--backend=keeping --pool=thread", "--pool=process"])
def test_async_tasks_share_a_connection_but_no_context(option, start_worker):
    results = [shop.share_a_connection.enqueue(name) for name in "abc"]
    slot = shop.slot.enqueue()
    assert start_worker("default", "--until-empty", *option.split()).wait() == 0
    assert [*map(returned, results)] == [[name, None, returned(slot)] for name in "abc"]


def test_an_async_task_that_blocks_holds_up_no_other_slot():
    results = [shop.block_the_loop.enqueue() for _ in range(4)]
    drain("--backend=keeping", "--concurrency=2")
    assert [*map(returned, results)] == [None] * 4


def test_what_an_async_task_leaves_behind_ends_with_it(capsys):
    shop.leave_work_behind.enqueue()
    plain = shop.has_a_private_loop.enqueue()
    drain("--backend=keeping")
    lines = capsys.readouterr().out.splitlines()
    assert sorted(lines) == ["the task has cleaned up", "the thread has finished"]
    assert returned(plain)


def test_an_exit_on_the_event_loop_fails_only_its_task():
    results = shop.exit_in_a_callback.enqueue(), shop.async_echo.enqueue()
    drain("--backend=keeping", "--job-timeout=30")
    assert [*map(outcome, results)] == [("FAILED", 1, [SystemExit]), ("SUCCESSFUL", 1, [])]


def test_a_kill_cancels_an_async_task(start_worker):
    result = shop.async_hang.enqueue()
    worker = start_worker("default", "--pool=process", "--job-timeout=2", "--until-empty")
    assert worker.wait() == 0
    assert outcome(result) == ("FAILED", 1, [TimeoutError])
    assert "the task has cleaned up" in worker.output


def test_threads_close_each_event_loop_by_default():
    shop.keep_the_loop.enqueue()
    drain()
    assert shop.kept.pop("loop").is_closed()


def test_one_slot_keeps_its_thread_beside_many_schedules(start_worker):
    worker = start_worker("--backend=busy", "--pool=thread")
    worker.wait_for(r"(?s:on thread \d+\..*?){5}")
    assert len({*re.findall(r"on thread \d+\.", worker.output)}) == 1


def test_sigterm_gives_a_task_back(start_worker):
    result = shop.act.enqueue("hang")
    worker = start_worker("--grace=0")
    worker.wait_for("the task hangs")
    assert outcome(result) == ("RUNNING", 1, [])
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert "working on" in worker.output
    assert (*outcome(result), result.started_at) == ("READY", 0, [], None)


def test_two_workers_share_a_schedule(start_worker, kvtwist_client):
    for worker in [start_worker("--backend=ticking") for _ in range(2)]:
        worker.wait_for("running the schedule")
    times = set()
    for _ in range(3):
        with kvtwist_client.queue("ticks").take(wait_seconds=60) as job:
            result = task_backends["ticking"].get_result(job.value.decode())
        kvtwist_client.queue("t:default").wait(job_id(result), timeout_seconds=60)
        result.refresh()
        times.add(due_at := result.task.run_after)
        assert result.id == f"default:schedule:a@b@{due_at:%FT%T}Z"
        assert result.return_value == f"tick:{due_at.isoformat()}"
    assert len(times) == 3


@pytest.mark.parametrize("zone", [UTC, None])
def test_run_after(zone, jobs):
    with override_settings(USE_TZ=zone is not None):
        times = [datetime.now(zone) + timedelta(hours=hours) for hours in (-1, 1)]
        past, future = (shop.echo.using(run_after=each).enqueue() for each in times)
        drain()
        assert (outcome(past)[0], outcome(future)[0]) == ("SUCCESSFUL", "READY")
        assert shop.echo.get_result(future.id).task.run_after == times[1]
        assert jobs.show(job_id(future)).due_at == pytest.approx(times[1].timestamp(), abs=0.1)


@pytest.mark.parametrize("zone", [UTC, None])
def test_run_after_a_duration_counts_from_the_enqueue(zone, jobs):
    with override_settings(USE_TZ=zone is not None):
        task = shop.echo.using(run_after=timedelta(hours=1))
        before, result, after = datetime.now(zone), task.enqueue(), datetime.now(zone)
        run_after = shop.echo.get_result(result.id).task.run_after
        assert before <= run_after - timedelta(hours=1) <= after
        assert jobs.show(job_id(result)).state == "delayed"
        with pytest.raises(InvalidTask, match="priority"):
            task.using(priority=1)
        with pytest.raises(InvalidTask, match="datetime or timedelta, not int"):
            task.using(run_after=60)


@pytest.mark.skipif(django.VERSION >= (6,), reason="needs the backport")
def test_the_backport_may_give_its_exceptions_the_names_of_django():
    program = """
from django.conf import settings
settings.configure()
from django_tasks import exceptions
for name in "InvalidTask", "InvalidTaskBackend":
    kind = vars(exceptions)[name] = vars(exceptions).pop(f"{name}Error")
    kind.__name__ = kind.__qualname__ = name
from kvtwist.django.tasks.framework import stored_error_path, tasks
assert tasks.exceptions.InvalidTaskBackend is exceptions.InvalidTaskBackend
assert stored_error_path(exceptions.InvalidTask) == "django.tasks.exceptions.InvalidTask"
"""
    subprocess.run((sys.executable, "-c", program), check=True)


@pytest.mark.parametrize(
    ("options", "name"), [({}, "staging:django:default"), ({"prefix": "django:"}, "django:default")]
)
def test_the_prefix_of_the_site_precedes_only_the_default_prefix(options, name, kvtwist_client):
    with override_settings(KVTWIST_PREFIX="staging:"), with_backend(OPTIONS=options):
        result = shop.echo.enqueue()
    assert [each.id for each in kvtwist_client.queue(name).list()] == [job_id(result)]


def test_what_cannot_be_enqueued(jobs):
    for change in ({"priority": 1}, {"queue_name": "other"}, {"run_after": datetime.now()}):
        with pytest.raises(InvalidTask):
            shop.echo.using(**change)
    with pytest.raises(InvalidTask, match="is not a task"):
        framework.task(shop.plain).enqueue()
    with pytest.raises(TypeError):
        shop.echo.enqueue({1})
    assert jobs.count() == 0


def test_a_task_with_a_priority_for_another_backend():
    task = shop.urgent.using(backend="default", priority=0)
    result = task.enqueue()
    drain()
    assert (result.task, *outcome(result)) == (task, "SUCCESSFUL", 1, [])


@pytest.mark.parametrize("release", since("0.6.0"))
def test_the_tasks_that_a_release_has_stored(kvtwist_client, jobs, release):
    stored = Stored(release)
    records = stored.records("backup").items()
    kvtwist_client.put_many({key: each[0] for key, each in records if key.startswith(b"django:")})
    done, failed, ready = map(
        default_task_backend.get_result, stored.expected("backup")["tasks"].values()
    )
    assert (*outcome(done), done.return_value) == ("SUCCESSFUL", 1, [], [["é"], {}])
    assert outcome(failed) == ("FAILED", 1, [shop.SoldOut])
    assert jobs.retry(job_id(failed))
    drain()
    assert outcome(failed) == ("SUCCESSFUL", 2, [shop.SoldOut])
    assert (*outcome(ready), ready.return_value) == ("SUCCESSFUL", 1, [], [[], {"name": 1}])


@pytest.mark.parametrize("error", [DiskFull(), after_no_answer(DiskFull())])
def test_a_task_runs_although_a_full_disk_refuses_its_history(error, monkeypatch):
    def store(*_):
        refused.append(error)
        raise error

    refused = []
    monkeypatch.setattr(TaskQueue, "_store", store)
    with with_backend():  # a new backend has imported no task, so no claim stores a history
        result = shop.echo.enqueue()
        drain()
        assert (*outcome(result), refused) == ("SUCCESSFUL", 1, [], [error])


def test_unknown_results():
    ids = (7, "", "default:", "default:x", "}:x", "default:\ud800", "q" * 99_999 + ":x")
    for queues in ([], ["default"]):
        for each in ids:
            with with_backend(QUEUES=queues), pytest.raises(TaskResultDoesNotExist):
                default_task_backend.get_result(each)
    with pytest.raises(TaskResultMismatch):
        shop.act.get_result(shop.echo.enqueue().id)


def test_a_job_calls_only_tasks(jobs):
    errors = {
        encoded(Call(f"{shop.__name__}.plain", [], {})): "is not a task",
        encoded(Call("tests.django_tasks.__main__.run", [], {})): "is not a task",
        encoded(Call(f"{shop.__name__}.gone", [], {})): "cannot import the task",
        b"[1]": "not a Django task",
    }
    ids = [*map(jobs.put, errors)]
    drain()
    assert shop.calls == []
    for each, error in zip(ids, errors.values(), strict=True):
        assert error in jobs.show(each).error


@pytest.fixture
def put_unknown(jobs):
    def put(age_seconds=0, due_seconds_ago=None):
        run_after = due_seconds_ago and now.timestamp() - due_seconds_ago
        call = Call(f"{shop.__name__}.new", [], {}, now.timestamp() - age_seconds, run_after)
        return jobs.put(encoded(call))

    with freeze_time(now := datetime(2024, 1, 1, tzinfo=UTC)):
        yield put


def test_by_default_an_unknown_task_fails_after_15_minutes(jobs, put_unknown):
    young, old = put_unknown(899), put_unknown(900)
    drain()
    assert (jobs.show(young).attempts, jobs.show(young).error) == (0, None)
    assert jobs.show(old).state == "dead"
    assert re.search(
        "InvalidTask(Error)?: cannot import.*unknown_task_seconds", jobs.show(old).error
    )


@pytest.mark.parametrize("strict", [False, True])
def test_an_old_worker_leaves_a_new_task_to_others(strict, jobs, put_unknown, caplog, monkeypatch):
    with with_backend(OPTIONS={"unknown_task_seconds": 900, "strict_attempts": strict}):
        shop.echo.enqueue()  # from now on, a claim in this module also stores a history
        ids = [put_unknown(age_seconds=6) for _ in range(5)]
        known = shop.echo.enqueue()
        drain()
        assert outcome(known) == ("SUCCESSFUL", 1, [])
        assert {(each.attempts, each.error) for each in map(jobs.show, ids)} == {(0, None)}
        (line,) = [each for each in caplog.messages if "other workers" in each]
        assert 'does not define a "new" attribute' in line
        monkeypatch.setattr(shop, "new", shop.echo, raising=False)
        while not all(map(jobs.result, ids)):
            assert jobs.stats().dead == 0
            drain()
        for each in ids:
            result = default_task_backend.get_result(f"default:{each}")
            assert outcome(result) == ("SUCCESSFUL", 1, [])


def test_an_unknown_task_waits_longer_with_its_age_and_then_fails(jobs, put_unknown, monkeypatch):
    def release(job, seconds):
        pauses[job.id] = seconds

    pauses = {}
    monkeypatch.setattr(Job, "release", release)
    with with_backend(OPTIONS={"unknown_task_seconds": timedelta(minutes=15)}):
        ids = [*map(put_unknown, (0, 60, 600, 880, 900)), put_unknown(86_400, due_seconds_ago=10)]
        drain()
    assert [*map(pauses.get, ids)] == [1, 30, 60, 20, None, 5]
    old = jobs.show(ids[4])
    assert old.state == "dead" and "older than unknown_task_seconds (900)" in old.error


def test_the_fixtures_redirect_the_peers_of_the_settings(jobs):
    with closing(Processes()) as unused, override_settings(KVTWIST={"peers": unused.peers}):
        result = shop.echo.enqueue()
        drain()
    assert jobs.result(job_id(result))


@pytest.mark.parametrize(
    ("params", "message"),
    [
        ({"QUEUES": "mail"}, "list of names"),
        ({"OPTIONS": {"keep_event_loops": "no"}}, "True or False"),
        ({"OPTIONS": {"unknown_task_seconds": "15m"}}, "unknown_task_seconds"),
        ({"OPTIONS": {"unknown_task_seconds": True}}, "unknown_task_seconds"),
        ({"OPTIONS": {"unknown_task_seconds": -1}}, "at least 0"),
        ({"OPTIONS": {"on_commit": "yes"}}, "on_commit is True or False"),
        ({"OPTIONS": {"jitter": -1}}, "jitter"),
        ({"OPTIONS": []}, "expected a dictionary"),
        ({"OPTIONS": {"retries": 1}}, "no key 'retries', only attempts_max"),
        ({"OPTIONS": {"attempts_max": 0}}, "attempts_max"),
        ({"OPTIONS": {"result_ttl_seconds": 0}}, "more than 0"),
        ({"OPTIONS": {"schedules": [TICK]}}, "schedules is a dictionary"),
    ],
)
def test_bad_settings(params, message):
    with pytest.raises(ImproperlyConfigured, match=rf"TASKS\['x'\].*{message}"):
        KvtwistBackend("x", params)


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ({"schedule": 1}, "'task' is missing"),
        (TICK | {"schedule": "0 3 * * *"}, "time zone"),
        (TICK | {"task": f"{shop.__name__}.plain"}, "is not a task"),
        (TICK | {"queue_name": "other"}, "'other'"),
        (TICK | {"args": "x"}, "args is a list"),
        (TICK | {"overlap": "no"}, "overlap is True or False"),
    ],
)
def test_bad_schedules(entry, message):
    with with_backend(OPTIONS={"schedules": {"night": entry}}):
        for run in (drain, lambda: call_command("check")):
            with pytest.raises(CommandError, match=rf"\['night'\]: .*{message}"):
                run()


def test_a_schedule_without_overlap(monkeypatch):
    served = []
    serve = "kvtwist.django.management.commands.kvworker.serve"
    monkeypatch.setattr(serve, lambda _, schedules: served.extend(schedules))
    entry = {"task": shop.echo.module_path, "schedule": "@daily UTC"}
    with with_backend(OPTIONS={"schedules": {"a": entry, "b": entry | {"overlap": False}}}):
        call_command("kvworker")
    assert [each.series.overlap for each in served] == [True, False]


@pytest.mark.skipif(django.VERSION < (6,), reason="the backport pickles no tasks")
def test_the_app_leaves_the_tasks_of_other_backends_picklable():
    program = (
        "import django, pickle, kvtwist.blocking; from django.conf import settings;"
        "settings.configure(INSTALLED_APPS=['kvtwist.django']); django.setup();"
        "from django.tasks import task\n@task\ndef plain(): pass\n"
        "assert pickle.loads(pickle.dumps(plain)) == plain"
    )
    subprocess.run((sys.executable, "-c", program), check=True)


def test_check_finds_missing_arguments_before_any_task_is_imported(tmp_path):
    (tmp_path / "broken.py").write_text(
        "from tests.django_tasks.settings import *\ndel TICK['args']"
    )
    check = sys.executable, "-m", "django", "check", "--settings=broken", f"--pythonpath={tmp_path}"
    assert (
        "missing a required argument"
        in subprocess.run(check, capture_output=True, text=True).stderr
    )


@pytest.mark.parametrize(
    ("argument", "message"),
    [
        ("other", "has no 'other', only a:b, default"),
        ("--backend=other", "needs the BACKEND"),
        ("--concurrency=other=2", "not among the queues"),
        ("--job-timeout=soon", "invalid duration"),
    ],
)
def test_bad_arguments(argument, message):
    with pytest.raises(CommandError, match=message):
        drain(argument)


@pytest.mark.parametrize(
    ("arguments", "language"),
    [
        ("default", "de"),
        ("--concurrency=4 --pool=thread", "en-us"),
        ("default --pool=thread", "de"),
    ],
)
def test_each_task_gets_what_the_import_of_its_module_sets(arguments, language, jobs, start_worker):
    ids = [jobs.put(encoded(Call("tests.django_tasks.money.price", [], {}))) for _ in range(4)]
    worker = start_worker("--until-empty", *arguments.split())
    assert worker.wait() == 0
    for each in ids:
        assert f"2.67 {language}" in jobs.result(each).decode()
    warned = re.findall(r"these context variables: (.*?)\.", worker.output)
    assert warned == ([] if language == "de" else ["Django's active language"])


@pytest.mark.parametrize("options", [(), ("--pool=thread",)])
def test_no_second_task_gets_a_mutable_object_of_a_late_import(options, jobs, start_worker):
    call = encoded(Call("tests.django_tasks.cart.add", ["fig"], {}))
    first, second = jobs.put(call), jobs.put(call)
    worker = start_worker("default", "--until-empty", *options)
    assert worker.wait() == 1, worker.output
    assert re.search(r"CommandError: .* variables: cart\. .*--empty-context", worker.output)
    assert jobs.result(first).count(b"fig") == 2  # its argument, and its return value
    assert (jobs.show(second).state, jobs.show(second).attempts) == ("waiting", 0)


def test_tasks_run_in_children_by_default(start_worker):
    result = shop.act.enqueue("hang")
    worker = start_worker("default", "--job-timeout=2", "--until-empty")
    assert worker.wait() == 0, worker.output
    assert outcome(result) == ("FAILED", 1, [TimeoutError])
    assert "runs on" not in worker.output


def test_a_project_without_a_time_zone(jobs):
    with override_settings(USE_TZ=False, TIME_ZONE=None):
        result = shop.trace_id.enqueue()
        drain()
        assert outcome(result) == ("SUCCESSFUL", 1, [])


def test_keep_context(jobs, start_worker):
    ids = [jobs.put(encoded(Call("tests.django_tasks.money.price", [], {}))) for _ in range(2)]
    assert (
        start_worker("--until-empty", "--keep-context", "--pool=thread", "--no-watchdog").wait()
        == 0
    )
    assert b"2.66 fr" in jobs.result(ids[1])


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_empty_context(pool, jobs, start_worker):
    ids = [jobs.put(encoded(Call("tests.django_tasks.money.price", [], {}))) for _ in range(2)]
    assert start_worker("default", "--until-empty", "--empty-context", f"--pool={pool}").wait() == 0
    assert b"2.66 en-us" in jobs.result(ids[1])


def test_the_timeout_of_an_async_task_names_its_line(jobs, start_worker):
    result = shop.async_hang.enqueue()
    start_worker("default", "--until-empty", "--pool=process", "--job-timeout=2").wait()
    assert "await asyncio.Event().wait()" in jobs.show(job_id(result)).traceback


def test_subclasses_read_the_timeout_as_seconds_unless_it_names_a_queue():
    parse = kvworker.Command().create_parser("manage.py", "kvworker").parse_args
    assert parse(["--job-timeout=1m"]).job_timeout == 60
    assert parse(["--job-timeout=1", "--job-timeout=q=2"]).job_timeout == ["1", "q=2"]


def test_without_the_private_attributes_of_django_and_asgiref(monkeypatch):
    monkeypatch.delattr("django.core.management.BaseCommand._called_from_command_line")
    monkeypatch.setattr(loops, "SyncToAsync", object)
    result = shop.async_echo.using(backend="keeping").enqueue(1)
    drain("--backend=keeping")
    assert returned(result) == [[1], {}]


@pytest.mark.skipif(django.VERSION < (6,), reason="the guide imports django.tasks")
def test_the_guide(request):
    """The last release's guide runs too, if its examples differ."""
    case, page = test_readme.DocumentTests(), test_last_examples.DJANGO_6_PAGE
    release, broken = checkout(RELEASES[LAST]), {}
    case.addCleanup = request.addfinalizer
    try:
        case.assert_runs(page)
        if test_last_examples.has_changed(release, page):
            status, output = case.read(page, root=release)
            broken = {page: output} if status else {}
    except SkipTest as reason:
        pytest.fail(str(reason))
    assert breaks.complaints(broken, {page} & {*breaks.EXAMPLES}) == [], broken


def test_a_task_runs_in_the_trace_that_has_enqueued_it():
    tracers = TracerProvider(shutdown_on_exit=False)
    with override_settings(KVTWIST={"on_call": Telemetry(tracer_provider=tracers)}):
        with tracers.get_tracer("test").start_as_current_span("request") as request:
            results = shop.trace_id.enqueue(), shop.async_trace_id.enqueue()
        drain()
    assert {*map(returned, results)} == {str(request.context.trace_id)}


@pytest.mark.parametrize(
    ("argument_size", "value_size", "keeps_arguments", "pool"),
    [
        (5_000_000, 1, True, "thread"),
        (1, 5_000_000, True, "process"),
        (9_000_000, 9_000_000, False, "process"),
    ],
)
def test_a_large_result_repeats_no_task(
    argument_size, value_size, keeps_arguments, pool, start_worker, kvtwist_client
):
    result = shop.produce.using(backend="retrying").enqueue(value_size, "x" * argument_size)
    assert start_worker("--backend=retrying", "--until-empty", f"--pool={pool}").wait() == 0
    result = task_backends["retrying"].get_result(result.id)
    assert (*outcome(result), len(result.return_value)) == ("SUCCESSFUL", 1, [], value_size)
    assert (len(result.args), kvtwist_client.get("runs").value) == (2 * keeps_arguments, b"1")
    assert [b":result:" in each.key for each in kvtwist_client.scan("r:")] == [True]


@pytest.mark.parametrize(
    ("what", "kind"),
    [
        ("decimal", TypeError),
        ("key", TypeError),
        ("bytes", ValueError),
        ("circle", RecursionError),
        (17_000_000, TooLarge),
    ],
)
def test_a_value_that_cannot_be_stored_fails_its_task_once(what, kind, sent, kvtwist_client):
    result = shop.produce.using(backend="retrying").enqueue(what)
    drain("--backend=retrying")
    assert (*outcome(result), kvtwist_client.get("runs").value) == ("FAILED", 1, [kind], b"1")
    assert sent[2:] == [("finished", "FAILED", kind)]
    assert "has run, but its return value cannot be stored" in result.errors[0].traceback


def announced(start_worker, *arguments, python=(sys.executable,)):
    """Return what the receiver of `tests.django_tasks.apps` has printed in a worker."""
    worker = start_worker("--backend=watched", "--until-empty", *arguments, python=python)
    assert worker.ends_within(120) and worker.status == 0, worker.output
    return sorted(re.findall("^finished: (.*)", worker.output, re.M))


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_a_timeout_of_the_last_attempt_is_announced(pool, start_worker):
    result = shop.act.using(backend="watched").enqueue("raise", "hang")
    lines = announced(start_worker, f"--pool={pool}", "--job-timeout=4")
    assert lines == [f"{result.id} {shop.act.module_path} FAILED SoldOut TimeoutError TimeoutError"]


def test_a_crashed_child_is_announced_without_an_import(start_worker, kvtwist_client):
    result = shop.act.using(backend="watched").enqueue("raise", "crash")
    path = "tests.django_tasks.deadly.task"
    deadly = kvtwist_client.queue("w:default").put(encoded(Call(path, [], {})))
    unstorable = shop.produce.using(backend="watched").enqueue("decimal")
    assert announced(start_worker, "--pool=process") == [
        f"{result.id} {shop.act.module_path} FAILED SoldOut JobFailed ChildProcessError",
        f"default:{deadly} {path} FAILED JobFailed ChildProcessError",
        f"{unstorable.id} {shop.produce.module_path} FAILED TypeError TypeError",
    ]


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_a_timeout_in_a_receiver_announces_nothing_more(pool, start_worker):
    shop.act.using(backend="watched").enqueue("raise", "raise")
    shop.produce.using(backend="watched").enqueue("decimal")
    python = "RECEIVER_HANGS=1", sys.executable
    flags = f"--pool={pool}", "--job-timeout=5", "--concurrency=2"
    lines = announced(start_worker, *flags, python=python)
    assert [each.split()[-1] for each in lines] == ["SoldOut", "TypeError"]


def test_any_error_of_an_import_leaves_the_job_to_others(jobs, caplog, sent):
    path = "tests.django_tasks.uninstalled.task"
    now = datetime.now(UTC).timestamp()
    *young, old = (jobs.put(encoded(Call(path, [], {}, now - age))) for age in (600, 600, 900))
    with with_backend(OPTIONS={"unknown_task_seconds": 900}):
        drain()
    thread_log.flush()
    assert {(each.state, each.attempts) for each in map(jobs.show, young)} == {("delayed", 0)}
    (record,) = (each for each in caplog.records if "other workers" in each.message)
    assert record.exc_info[0] is RuntimeError
    assert jobs.show(old).state == "dead" and "uninstalled.py" in jobs.show(old).traceback
    assert sent == [("finished", "FAILED", RuntimeError)]


def test_the_other_django_runs_these_jobs(start_worker):
    results = shop.echo.enqueue(1), shop.fail.enqueue("builtins.KeyError")
    invalid = shop.fail.enqueue(f"{framework.__name__}.InvalidTask")
    assert start_worker("--until-empty", python=[os.environ["OTHER_DJANGO"]]).wait() == 0
    assert (returned(results[0]), outcome(results[1])) == ([[1], {}], ("FAILED", 1, [KeyError]))
    assert outcome(invalid) == ("FAILED", 1, [InvalidTask])


def test_retries_have_jitter(jobs):
    with with_backend(OPTIONS={"attempts_max": 2, "backoff": 1000}):
        results = [shop.act.enqueue("raise") for _ in range(10)]
        drain()
    pauses = [each.due_at - each.failed_at for each in map(jobs.show, map(job_id, results))]
    assert 990 < min(pauses) < max(pauses) - 50 < 1460


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_the_log_level_quiets_only_other_libraries(pool, start_worker):
    for flags in ((), ("--log-level=INFO",)):
        shop.log_a_secret.enqueue()
        worker = start_worker("default", "--until-empty", f"--pool={pool}", *flags)
        assert worker.wait() == 0
        assert ("SECRET" in worker.output, "with success" in worker.output) == (bool(flags), True)
