"""``kvcli queue work``: its options, and its exit codes."""

from __future__ import annotations

import sys
import traceback
from contextvars import copy_context
from typing import Any, Final

import click

from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.group import Invocation
from kvtwist.cli.quantities import DELAY, DURATION
from kvtwist.cli.queues.commands import queue_group
from kvtwist.errors import KvtwistError
from kvtwist.runtime.startup import end_imports

EXIT_FAILED: Final = 1


@queue_group.command()
@click.argument("handler", metavar="MODULE:FUNCTION")
@click.argument("names", metavar="[QUEUE]...", nargs=-1)
@click.option(
    "--concurrency",
    multiple=True,
    metavar="[QUEUE=]N",
    help="Run N jobs of each queue at once, or of this QUEUE. Can be repeated.  [default: 1]",
)
@click.option(
    "--job-timeout",
    multiple=True,
    metavar="[QUEUE=]TIME",
    help="Fail a job of each queue, or of this QUEUE, after this time. Can be repeated.",
)
@click.option(
    "--pool",
    type=click.Choice(["thread", "process"]),
    help="With process, each slot is a child process, which the worker can kill.  "
    "[default: process; thread for async handlers, with gevent, and on Windows]",
)
@click.option("--jobs-per-process", metavar="N", help="Replace a child process after N jobs.")
@click.option(
    "--job-scope",
    metavar="MODULE:NAME",
    help="A function from a job to a context manager that surrounds its handler.",
)
@click.option(
    "--keep-context",
    is_flag=True,
    help="Let later jobs of a thread have the context variables that a plain handler sets.",
)
@click.option(
    "--empty-context",
    is_flag=True,
    help="Give jobs none of the context variables that the imports have set.",
)
@click.option(
    "--no-watchdog",
    is_flag=True,
    help="Do not exit if a job with a timeout freezes the worker. This frees faulthandler's timer.",
)
@click.option(
    "--attempts",
    metavar="N",
    help='Make a job a dead letter after N attempts, or never with "unlimited".  [default: 5]',
)
@click.option(
    "--backoff",
    metavar="TIME,...",
    help="The pauses between attempts. The last one repeats.  [default: 5s,1m,10m,1h]",
)
@click.option(
    "--jitter",
    metavar="FRACTION",
    help="Lengthen each of those pauses by up to this fraction, from 0 to 1.  [default: 0.5]",
)
@click.option(
    "--strict-attempts",
    " /--no-strict-attempts",
    default=None,
    help="Also count the attempts that a shutdown, an outage or a crash interrupts; by default "
    "only with one attempt.",
)
@click.option(
    "--claim-ttl",
    "ttl_seconds",
    type=DURATION,
    help="Other workers get the jobs of a crashed worker after this time.  [default: 30s]",
)
@click.option(
    "--grace",
    "grace_seconds",
    type=DELAY,
    help="How long running jobs get to finish after SIGTERM or Ctrl-C.  [default: 8s]",
)
@click.option("--until-empty", is_flag=True, help="Leave each queue once it has no waiting job.")
@click.option(
    "--schedules",
    metavar="MODULE:NAME",
    help="Also run this list of (queue, name, schedule, value) tuples. "
    'A fifth item can be {"overlap": False}.',
)
@click.option("--prefix", help='The PREFIX that "kvcli queue list" shows. QUEUE begins with it.')
@click.option(
    "--log-level",
    type=click.Choice(("debug", "info", "warning", "error", "critical"), case_sensitive=False),
    help="The level of the root logger, which other libraries inherit. kvtwist's own stays info.  "
    "[default: warning]",
)
@click.pass_obj
def work(
    invocation: Invocation,
    /,
    *,
    handler: str,
    names: tuple[str, ...],
    concurrency: tuple[str, ...],
    job_timeout: tuple[str, ...],
    pool: str | None,
    jobs_per_process: str | None,
    job_scope: str | None,
    keep_context: bool,
    empty_context: bool,
    no_watchdog: bool,
    attempts: str | None,
    backoff: str | None,
    jitter: str | None,
    strict_attempts: bool | None,
    schedules: str | None,
    prefix: str | None,
    log_level: str | None,
    **work_options: Any,
) -> None:
    """Call a Python function for each job of the queues.

    MODULE is imported from the current directory. A plain FUNCTION runs in child processes, and an
    async one on an asyncio loop.

    FUNCTION can also be a dict from queues to functions, and then QUEUE defaults to all of them.
    A key is a name, or a queue object, which brings its own types, prefix and retry settings.

    SIGTERM or Ctrl-C stops the worker, which exits with 0. A second signal ends the grace time.
    After SIGHUP, it waits for its jobs however long they take. It exits with 1 if a schedule's
    function fails, or if handlers that have exceeded --job-timeout block all slots of a queue for
    30 seconds.
    """
    from kvtwist.workers import child_invocation

    if owns_process := child_invocation.has("queue", "work"):
        child_invocation.leave_pid_1()

    from kvtwist.cli.queues.application import Application
    from kvtwist.cli.run import report
    from kvtwist.workers import logs, options, plan, process
    from kvtwist.workers.group import WorkerFailed

    end_imports()
    given = {name: value for name, value in work_options.items() if value is not None}
    code = EXIT_OK
    try:
        with process.starting():
            try:
                given["policy"] = options.parse_policy(attempts, backoff, strict_attempts, jitter)
                application = Application(invocation, handler, names, prefix)
                slots = options.parse_concurrency(concurrency, application.handlers)
                limits = options.parse_timeouts(job_timeout, application.handlers)
                given["job_scope"] = None if job_scope is None else application.load(job_scope)
                entries = [] if schedules is None else application.load(schedules)
                given["pool"] = options.parse_pool(
                    pool,
                    jobs_per_process,
                    owns_process,
                    no_watchdog=no_watchdog,
                    keep_context=keep_context,
                    empty_context=empty_context,
                    is_async=application.is_async,
                )
                consumers = [
                    plan.checked_consumer(
                        application.queue(name),
                        handle,
                        concurrency=slots[name],
                        timeout_seconds=limits[name],
                        **given,
                    )
                    for name, handle in application.handlers.items()
                ]
                repeated = plan.checked_schedules(entries, application.queue)
            except (TypeError, ValueError) as error:
                raise click.UsageError(str(error)) from error
            if not child_invocation.CHILD:
                application.check_prefixes()
        logs.configure(log_level)
        logs.escape_tracebacks()
        if not child_invocation.CHILD:
            # Log handlers, such as Sentry's, set variables, which are not those of the imports.
            copy_context().run(application.warn_of_conflicting_settings)
        copy_context().run(process.warn_of_commas, names)
        process.serve(consumers, repeated)
    except KvtwistError as error:
        code = report(error, invocation.printer)
    except WorkerFailed as error:
        invocation.printer.error(str(error))
        code = _exit_code(error.__cause__)
    process.limit_exit(code)
    sys.exit(code)


def _exit_code(cause: BaseException | None) -> int:
    """Also prints the traceback of an error in the application's code."""
    from kvtwist.cli.run import exit_code_of
    from kvtwist.client.queues.working.pools import HandlersHang

    if isinstance(cause, KvtwistError):
        return exit_code_of(cause)
    if not isinstance(cause, HandlersHang | ChildProcessError):
        traceback.print_exception(cause)
    return EXIT_FAILED
