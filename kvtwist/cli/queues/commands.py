"""The commands of ``kvcli queue``. Each command is one function."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from kvtwist.cli.confirmation import confirm_deletion, yes_option
from kvtwist.cli.data.command import data_command
from kvtwist.cli.exit_codes import EXIT_NOT_FOUND, EXIT_OK
from kvtwist.cli.group import Invocation, bytes_argument, cli, json_too
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.quantities import DELAY
from kvtwist.cli.queues.celery_tasks import job_of_task
from kvtwist.cli.queues.django_tasks import resolve_id, task_job_id
from kvtwist.cli.queues.output import (
    print_job,
    print_jobs,
    print_queues,
    print_schedules,
    print_workers,
    queue_fields,
)
from kvtwist.cli.show import Printer, counted, field_of
from kvtwist.core.address import parse_address
from kvtwist.core.text import excerpt
from kvtwist.errors import ConfigurationError, KvtwistError

if TYPE_CHECKING:
    from kvtwist.cli.queues.names import Named
    from kvtwist.client import Client
    from kvtwist.client.queues.inspection import JobState

LIMIT: Final = 100
LIMIT_MAX: Final = 100_000


def _checked_id(_: click.Context, __: click.Parameter, given: str | None) -> str | None:
    if given is not None:
        from kvtwist.client.queues.model.layout import stored

        try:
            stored(given)
        except UnicodeError:
            raise click.BadParameter("the id of a job is UTF-8 text") from None
        except ValueError as error:
            raise click.BadParameter(str(error)) from error
    return given


def _job_or_task_id(
    context: click.Context, parameter: click.Parameter, given: str | None
) -> str | None:
    """The id that Django logs also has the queue's name, so it can be longer than a job's."""
    job_id = given and task_job_id(context.params.get("name") or b"", given)
    _checked_id(context, parameter, job_id or given)
    return given


def _id_unless_all(
    context: click.Context, parameter: click.Parameter, given: str | None
) -> str | None:
    if given is None and not context.params.get("is_all"):
        raise click.UsageError("Missing argument ID, or --all.", context)
    if given is not None and context.params.get("is_all"):
        raise click.UsageError("ID and --all exclude each other.", context)
    return _job_or_task_id(context, parameter, given)


_prefix_option = click.option(
    "--prefix",
    callback=lambda _, __, given: None if given is None else os.fsencode(given),
    help='The PREFIX that "kvcli queue list" shows. Needed if several queues may have NAME.',
)


@cli.group("queue")
def queue_group() -> None:
    """List queues and workers; show, put, retry and cancel jobs.

    NAME is what "kvcli queue list" prints. The queue of with_prefix("app:").queue("mail") is
    app:mail there, with the PREFIX app:. That of queue("app:mail") is another one, without a
    PREFIX. If both exist, choose with --prefix=app: or --prefix=''.

    ID can also be the id of a task that Django or Celery logs. For Celery, that reads all jobs.

    Looking changes nothing. Texts are escaped as by `kvcli scan`, and cut in tables; --json is
    exact. An unknown queue or job exits with 1.
    """


@data_command(name="list", group=queue_group)
@bytes_argument("prefix", default="")
@click.option(
    "--scan-all",
    is_flag=True,
    help="Also find queues that no client has used for 30 days. Reads all keys.",
)
@json_too
async def list_queues(client: Client, printer: Printer, prefix: bytes, scan_all: bool) -> int:
    """Count the jobs of the queues whose names begin with PREFIX.

    OLDEST is how long the first waiting job has been due. Queues are found in an index, where they
    stay for 30 days after their last use. With a limited certificate, it lists those that you may
    read.
    """
    from kvtwist.cli.queues.listing import read_index
    from kvtwist.client.queues.managing.stats import stats_of

    index = await read_index(client._kv, prefix, scan_all)
    listing = await index.read_each(partial(stats_of, client._kv))
    print_queues(printer, [each.stats for each in listing.rows.values()])
    listing.check_complete()
    if not listing.rows and not printer.as_json:
        printer.error(
            "no queues" if scan_all else "no queues in the index; --scan-all reads all keys"
        )
    return EXIT_OK


@data_command(group=queue_group)
@bytes_argument("name")
@click.argument("job_id", metavar="[ID]", required=False, callback=_job_or_task_id)
@click.option(
    "--state",
    type=click.Choice(("waiting", "delayed", "running", "dead")),
    help="Only the jobs in this state.",
)
@click.option(
    "--limit",
    type=click.IntRange(1, LIMIT_MAX),
    metavar="N",
    help=f"Print N jobs at most.  [default: {LIMIT}]",
)
@click.option(
    "--reverse", is_flag=True, help="Reverse the order, so the jobs that were due last come first."
)
@_prefix_option
@json_too
async def show(
    client: Client,
    printer: Printer,
    name: bytes,
    job_id: str | None,
    state: JobState | None,
    limit: int | None,
    reverse: bool,
    prefix: bytes | None,
) -> int:
    """Print the jobs of a queue, or all details of one job.

    Jobs come in the order of their due times, and then the dead letters. Times are in UTC. With
    --state=running, the table also has the start, the worker and the progress of each attempt.
    On a terminal, it shows a task of Django or Celery as its name and arguments.
    """
    from kvtwist.client.queues.inspection import listed

    if job_id is not None and (state or limit):
        raise ConfigurationError("--state and --limit choose among jobs: leave out them or ID")
    if job_id is not None and reverse:
        raise ConfigurationError("--reverse orders a list of jobs: leave out --reverse or ID")
    if (named := await _existing(client, printer, name, prefix)) is None:
        return EXIT_NOT_FOUND
    if job_id is not None:
        job_id = await resolve_id(named.queue, name, job_id)
        if (job := await named.queue.show(job_id)) is None:
            return await _no_job(printer, named, name, job_id)
        print_job(printer, job)
        return EXIT_OK
    limit = limit or LIMIT
    jobs = await listed(named.queue._source, state, limit + 1, reverse)
    print_jobs(printer, jobs[:limit], state == "running")
    if len(jobs) > limit:
        printer.flush()
        printer.error(f"more jobs follow the first {limit:,}: raise --limit, or choose a --state")
    elif not jobs and not printer.as_json:
        printer.error(f"no {state} jobs" if state else "no jobs")
    return EXIT_OK


@data_command(is_write=True, group=queue_group)
@bytes_argument("name")
@bytes_argument("value")
@click.option(
    "--id",
    "job_id",
    metavar="ID",
    callback=_checked_id,
    help="Add nothing while a job has this id. Fails if that job is dead or has another value.",
)
@click.option("--delay", type=DELAY, metavar="TIME", help="No worker gets the job earlier.")
@_prefix_option
@json_too
async def put(
    client: Client,
    printer: Printer,
    name: bytes,
    value: bytes,
    job_id: str | None,
    delay: float | None,
    prefix: bytes | None,
) -> int:
    """Add a job, and print its id.

    If VALUE is -, it is read from standard input, byte for byte. If the queue is new, there is a
    warning; give it the --prefix that its workers will have. With --id, it is safe to repeat the
    command until the job is done.
    """
    from kvtwist.client.queues.putting import put_job

    named = await _find(client, printer, name, prefix)
    job = named.queue.enqueue(value, id=job_id, delay_seconds=delay or 0)
    added = await put_job(named.queue._source, job)
    if printer.as_json:
        fields = {"id": job_id or added, "added": bool(added), "new_queue": not named.exists}
        printer.object({**queue_fields(name, named.prefix), **fields})
    else:
        printer.line(field_of(str(job_id or added).encode()))
    if not added:
        printer.error("a job has this id already: nothing was added")
    if not named.exists:
        printer.error(f"warning: the queue {excerpt(name)} is new: no worker is known for it")
    return EXIT_OK


@data_command(is_write=True, group=queue_group)
@bytes_argument("name")
@click.argument("job_id", metavar="[ID]", required=False, callback=_id_unless_all)
@click.option("--all", "is_all", is_flag=True, is_eager=True, help="Retry all dead letters.")
@_prefix_option
@json_too
async def retry(
    client: Client,
    printer: Printer,
    name: bytes,
    job_id: str | None,
    is_all: bool,
    prefix: bytes | None,
) -> int:
    """Let a dead letter begin again, or end a job's delay.

    The job keeps its id, and goes to the end of the queue. A dead letter has all its attempts
    again. Exits with 1 if the job is waiting or running.
    """
    if (named := await _existing(client, printer, name, prefix)) is None:
        return EXIT_NOT_FOUND
    fields = queue_fields(name, named.prefix)
    if job_id is None:
        number = await named.queue.retry_all()
        if printer.as_json:
            printer.object({**fields, "retried": number})
        else:
            printer.line(f"{counted(number, 'job')} retried")
        return EXIT_OK
    job_id = await resolve_id(named.queue, name, job_id)
    is_retried = await named.queue.retry(job_id)
    job = None if is_retried else await named.queue.show(job_id)
    if printer.as_json:
        printer.object({**fields, "id": job_id, "retried": is_retried})
    if job is not None:
        printer.error(f"the job {excerpt(job_id)} was not dead or delayed: it is {job.state}")
        return EXIT_NOT_FOUND
    return EXIT_OK if is_retried else await _no_job(printer, named, name, job_id)


def _confirm_cancelling(
    invocation: Invocation,
    name: bytes,
    is_all: bool,
    state: str | None,
    prefix: bytes | None,
    **_: object,
) -> None:
    async def amount(client: Client) -> str:
        from kvtwist.cli.queues.names import find

        queue = (await find(client, name, prefix, is_strict=True)).queue
        stats = await (queue.dead_letters if state else queue).stats()
        dead = f"{counted(stats.dead, 'dead letter')} of the queue {excerpt(name)}"
        jobs = counted(stats.waiting + stats.delayed + stats.running, "job")
        return dead if state else f"{jobs} and {dead}"

    if is_all:
        confirm_deletion(invocation, "cancel", amount)


@data_command(
    is_write=True,
    group=queue_group,
    confirm=_confirm_cancelling,
    advice="jobs may have been cancelled. Repeat the command to cancel those that are left",
)
@bytes_argument("name")
@click.argument("job_id", metavar="[ID]", required=False, callback=_id_unless_all)
@click.option(
    "--all", "is_all", is_flag=True, is_eager=True, help="Remove all jobs and dead letters."
)
@click.option("--state", type=click.Choice(("dead",)), help="With --all, only the dead letters.")
@_prefix_option
@yes_option
@json_too
async def cancel(
    client: Client,
    printer: Printer,
    name: bytes,
    job_id: str | None,
    is_all: bool,
    state: str | None,
    prefix: bytes | None,
) -> int:
    """Remove a job in any state.

    If the job is running, its worker can no longer commit it. On a terminal, --all asks first;
    elsewhere it needs --yes. It is not atomic, and jobs that are put meanwhile may stay. With
    --state=dead, a job that is retried meanwhile stays.
    """
    from kvtwist.client.queues.queue import cancel_all

    if state and not is_all:
        raise ConfigurationError("--state chooses among jobs: leave it out, or replace ID by --all")
    if (named := await _existing(client, printer, name, prefix, is_strict=is_all)) is None:
        return EXIT_NOT_FOUND
    fields = queue_fields(name, named.prefix)
    if job_id is None:
        progress = ProgressLine(sys.stderr)

        def report(done: int, total: int) -> None:
            progress.show_share(done, total, f"{done:,} of {counted(total, 'job')}")

        def warn(message: str) -> None:
            progress.clear()
            printer.error(f"warning: {message}")

        try:
            queue = named.queue.dead_letters if state else named.queue
            number = await cancel_all(queue, report, warn)
        finally:
            progress.clear()
        if printer.as_json:
            printer.object({**fields, "cancelled": number})
        else:
            printer.line(f"{counted(number, 'job')} cancelled")
        return EXIT_OK
    given, job_id = job_id, await resolve_id(named.queue, name, job_id)
    is_cancelled = await named.queue.cancel(job_id)
    # Celery's task may have been stored twice, by a send whose outcome was unknown.
    while job_id != given and (copy := await job_of_task(named.queue, name, given)):
        is_cancelled |= await named.queue.cancel(copy)
    if printer.as_json:
        printer.object({**fields, "id": job_id, "cancelled": is_cancelled})
    return EXIT_OK if is_cancelled else await _no_job(printer, named, name, job_id)


@data_command(group=queue_group)
@bytes_argument("prefix", default="")
@json_too
async def workers(client: Client, printer: Printer, prefix: bytes) -> int:
    """List the workers of the queues whose names begin with PREFIX.

    A process has one row for each of its queues. FINISHED and FAILED count attempts since its
    start, and MEAN is their mean duration. OLDEST JOB has been running since SINCE. Times are in
    UTC.

    Only "kvcli queue work" and "manage.py kvworker" list themselves.
    The figures lag by up to 3 seconds. A killed worker stays for a minute after REPORTED.
    """
    from kvtwist.cli.queues.listing import read_index
    from kvtwist.client.queues.managing.workers import list_workers

    index = await read_index(client._kv, prefix)
    listing = await index.read_each(partial(list_workers, client._kv))
    found = [(queue, each) for queue, own in listing.rows.items() for each in own]
    print_workers(printer, found)
    listing.check_complete()
    if not found and not printer.as_json:
        printer.error("no workers are listed; programs that call work() or take() never are")
    return EXIT_OK


@data_command(group=queue_group)
@bytes_argument("prefix", default="")
@json_too
async def schedules(client: Client, printer: Printer, prefix: bytes) -> int:
    """List the schedules of the queues whose names begin with PREFIX.

    Times are in UTC. If NEXT has passed, no process runs that schedule. SKIPPED appears once a
    schedule with overlap=False has left out a time.
    """
    from kvtwist.cli.queues.listing import read_index
    from kvtwist.client.queues.scheduling.listing import list_schedules

    index = await read_index(client._kv, prefix)
    listing = await index.read_each(partial(list_schedules, client._kv))
    found = [(queue, each) for queue, own in listing.rows.items() for each in own]
    print_schedules(printer, found)
    listing.check_complete()
    if not found and not printer.as_json:
        printer.error("no schedules")
    return EXIT_OK


@data_command(is_write=True, group=queue_group)
@bytes_argument("name")
@click.argument("schedule")
@_prefix_option
@json_too
async def unschedule(
    client: Client, printer: Printer, name: bytes, schedule: str, prefix: bytes | None
) -> int:
    """Remove the schedule that is called SCHEDULE from a queue.

    Its jobs stay. A process that still runs the schedule starts it again, so first remove it from
    your program.
    """
    if (named := await _existing(client, printer, name, prefix)) is None:
        return EXIT_NOT_FOUND
    try:
        is_removed = await named.queue.unschedule(schedule)
    except ValueError as error:
        raise ConfigurationError(f"SCHEDULE is invalid: {error}") from None
    if printer.as_json:
        fields = queue_fields(name, named.prefix)
        printer.object({**fields, "name": schedule, "removed": is_removed})
    if not is_removed:
        printer.error(f"the queue {excerpt(name)} has no schedule {excerpt(schedule)}")
    return EXIT_OK if is_removed else EXIT_NOT_FOUND


@data_command(in_shell=False, group=queue_group)
@bytes_argument("prefix", default="")
@click.option(
    "--listen",
    default=":8190",
    show_default=True,
    metavar="HOST:PORT",
    help="Without HOST, only for this machine. Whoever reaches it sees queue and host names.",
)
@click.option(
    "--count-max",
    type=click.IntRange(1),
    default=500_000,
    show_default=True,
    metavar="N",
    help="Stop counting the jobs of a queue when one state has more than N.",
)
@click.option(
    "--check-host",
    is_flag=True,
    help="Answer only requests from this machine for localhost, against DNS rebinding.",
)
async def metrics(
    client: Client, printer: Printer, prefix: bytes, listen: str, count_max: int, check_host: bool
) -> int:
    """Serve the figures of queues and workers to Prometheus, until Ctrl-C.

    Each request for /metrics counts the jobs of the queues whose names begin with PREFIX. During an
    outage the answer is 503. After a restore of the cluster, it exits.

    It keeps an unused queue that has jobs in the index, or warns if it may not write there.
    """
    from twisted.internet import reactor

    from kvtwist.cli.queues.metrics import Exporter

    address = parse_address(listen)
    exporter = Exporter(client, printer, prefix, count_max)
    exporter.listen(reactor, address, check_host)
    printer.error(f"serving http://{address}/metrics")
    return await exporter.ended


async def _find(
    client: Client, printer: Printer, name: bytes, prefix: bytes | None, is_strict: bool = False
) -> Named:
    from kvtwist.cli.queues.names import find

    named = await find(client, name, prefix, is_strict)
    if named.warning:
        printer.error(f"warning: {named.warning}")
    return named


async def _existing(
    client: Client, printer: Printer, name: bytes, prefix: bytes | None, is_strict: bool = False
) -> Named | None:
    named = await _find(client, printer, name, prefix, is_strict)
    if not named.exists:
        detail = "" if prefix is None else f" with the prefix {excerpt(prefix)}"
        printer.error(f"there is no queue {excerpt(name)}{detail}: see kvcli queue list")
    return named if named.exists else None


async def _no_job(printer: Printer, named: Named, name: bytes, job_id: str) -> int:
    from kvtwist.client.queues.managing.results import read_result
    from kvtwist.client.queues.model.layout import stored

    why = "it may be done"
    with suppress(KvtwistError):  # the answer stands without its explanation
        if await read_result(named.queue._source, stored(job_id)) is not None:
            why = "it is done, and its result is stored"
    printer.error(f"the queue {excerpt(name)} has no job {excerpt(job_id)}: {why}")
    return EXIT_NOT_FOUND
