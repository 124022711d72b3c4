"""The tasks of `contract`."""

import os
import signal
import threading

from django.tasks import task
from django.utils.module_loading import import_string

from kvtwist.django.clients import shared_client

calls = []


class SoldOut(Exception):
    pass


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
            print("the task hangs", flush=True)
            threading.Event().wait()
        case "return a set":
            return {1}
    return context.task_result.id


@task(takes_context=True)
def tick(context, prefix):
    due_at = context.task_result.task.run_after.isoformat()
    shared_client().queue("ticks").put(context.task_result.id)
    return prefix + due_at
