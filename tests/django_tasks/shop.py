"""The tasks of `contract`."""

import asyncio
import logging
import os
import signal
import socket
import sys
import threading
from contextlib import contextmanager
from contextvars import ContextVar
from decimal import Decimal

from asgiref.sync import async_to_sync, sync_to_async
from django.db import connections, transaction
from django.utils.module_loading import import_string
from opentelemetry import trace

from kvtwist.django.clients import shared_client
from tests.django_tasks.framework import task

calls = []
kept = {}
user = ContextVar("user", default=None)
both = threading.Barrier(2, timeout=30)


class SoldOut(Exception):
    pass


@contextmanager
def refusing_once(job):
    if job.attempt == 1:
        raise SoldOut
    yield


def plain():
    calls.append("plain")


@task
def echo(*args, **kwargs):
    return args, kwargs


@task
async def async_echo(*args, **kwargs):
    return args, kwargs


@task(backend="other", priority=5)
def urgent():
    return "done"


@task
def fail(path):
    raise import_string(path)("ValueError: a misleading text")


@task(takes_context=True)
def act(context, *steps):
    """Does one of *steps* in each attempt."""
    match steps[context.attempt - 1]:
        case "raise":
            raise SoldOut
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "hang":
            print("the task hangs in", os.getpid(), flush=True)
            threading.Event().wait()
        case "raise another":
            raise TypeError
    return context.task_result.id


@task(takes_context=True)
def tick(context, prefix):
    due_at = context.task_result.task.run_after.isoformat()
    shared_client().queue("ticks").put(context.task_result.id)
    return prefix + due_at


@task
def slot():
    print(f"on thread {threading.get_native_id()}.")
    return threading.get_native_id(), id(connections["default"])


@task
async def share_a_connection(name):
    if not kept:
        kept["streams"] = [await asyncio.open_connection(sock=end) for end in socket.socketpair()]
    (reader, _), (_, writer) = kept["streams"]
    writer.write(name.encode())
    earlier = user.get()
    user.set(name)
    return await reader.read(1), earlier, await sync_to_async(slot.call)()


@task
async def block_the_loop():
    both.wait()


@task
async def keep_the_loop():
    kept["loop"] = asyncio.get_running_loop()


@task
def has_a_private_loop():
    async def running_loop():
        return asyncio.get_running_loop()

    return async_to_sync(running_loop)().is_closed()


@task
async def async_hang():
    try:
        await asyncio.Event().wait()
    finally:
        await sync_to_async(print)("the task has cleaned up")


@task
async def leave_work_behind():
    def finish():
        threading.Event().wait(0.3)
        print("the thread has finished")

    kept["task"] = asyncio.create_task(async_hang.acall())
    asyncio.get_running_loop().run_in_executor(None, finish)


@task
async def exit_in_a_callback():
    asyncio.get_running_loop().call_soon(sys.exit)
    await asyncio.Event().wait()


@task
def trace_id():
    return str(trace.get_current_span().get_span_context().trace_id)


@task
async def async_trace_id():
    return trace_id.func()


@task
def produce(what, *_):
    """Counts its runs, and returns so many characters, or a value that JSON lacks."""
    shared_client().increment("runs")
    (circle := []).append(circle)
    values = {"decimal": Decimal(1), "circle": circle, "bytes": b"\xff", "key": {(1, 2): 3}}
    return values[what] if what in values else "x" * what


@task
def count(name):
    shared_client().increment(f"runs:{name}")


@task
def enqueue_in_a_transaction():
    with transaction.atomic():
        count.enqueue("inner")


@task
async def async_enqueue_in_a_transaction():
    await sync_to_async(enqueue_in_a_transaction.func)()


@task
def log_a_secret():
    logging.getLogger("httpx").info("POST https://example.org/SECRET")
