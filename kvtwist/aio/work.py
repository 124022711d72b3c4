"""``work`` for asyncio: each job is a task."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context
from inspect import isawaitable

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.aio import django_jobs
from kvtwist.client.queues.working import timeout_stacks
from kvtwist.client.queues.working.handlers import Running, check_result
from kvtwist.client.queues.working.worker import Stoppable


def start(call: Callable[[], object], context: Context) -> Running:
    result: Deferred[object] = Deferred()

    async def run() -> object:
        try:
            await django_jobs.queue_check()
            returned = call()
            return check_result(await returned if isawaitable(returned) else returned)
        except Exception, SystemExit:
            return Failure()

    def ended(task: asyncio.Task[object]) -> None:
        try:
            outcome = task.result()
        except BaseException:
            outcome = Failure()
        result.callback(outcome)  # of a failure, its errback

    task = asyncio.get_running_loop().create_task(run(), context=context)
    task.add_done_callback(ended)
    return Running(result, task.cancel, stack=lambda: timeout_stacks.of_coroutine(task.get_coro()))


async def work_until_stopped(worker: Stoppable, stop: asyncio.Event | None) -> None:
    """A first cancellation is a stop, and a second one ends the grace time."""
    working = worker.run().asFuture(asyncio.get_running_loop())
    stopping = asyncio.ensure_future((stop or asyncio.Event()).wait())
    stopping.add_done_callback(lambda task: None if task.cancelled() else worker.stop())
    cancellation = None
    try:
        while not working.done():
            try:
                await asyncio.wait([working])
            except asyncio.CancelledError as error:
                cancellation = error
                worker.stop()
    finally:
        stopping.cancel()
    await django_jobs.flush()
    working.result()
    if cancellation is not None:
        raise cancellation
