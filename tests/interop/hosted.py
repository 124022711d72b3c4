"""An application for `tests.interop.test_hosts`, whose client is used at import and at exit."""

import atexit
import os
import sys
import threading
from contextlib import suppress

from kvtwist import aio, blocking
from kvtwist.errors import Unavailable

kv = blocking.Client(timeout_seconds=20).with_prefix(os.environ["PREFIX"])
async_kv = aio.Client(timeout_seconds=20).with_prefix(os.environ["PREFIX"])
kv.increment("count", 0)  # opens a session, which no child may use
atexit.register(lambda: kv.put(f"exited:{os.getpid()}", ""))

if os.environ["FORKS_WITHOUT_GIL"] == "True":
    # A worker would hang inside uWSGI if the I/O thread ran at the moment of the fork.
    sys.setswitchinterval(1000)  # so the thread gives up the GIL only when it waits
    parked, free = threading.Event(), threading.Event()
    blocking.calls.worker.loop.call_soon_threadsafe(lambda: (parked.set(), free.wait()))
    parked.wait()
    sys.setswitchinterval(0.005)
    master = os.getpid()  # in a worker, waking a thread that has not survived the fork would crash
    atexit.register(lambda: os.getpid() == master and free.set())


class CallsWhenFreed:
    def __del__(self, kv=kv, expected=suppress(Unavailable)):  # noqa: B008
        """Python may have cleared the globals by now."""
        with expected:
            kv.get("count")


freed_at_exit = CallsWhenFreed()


def count():
    return f"{os.getpid()} {kv.increment('count').number}"


def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [count().encode()]


async def asgi(scope, receive, send):
    counted = await async_kv.increment("count")
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": f"{os.getpid()} {counted.number}".encode()})


if "CELERY_BROKER_URL" in os.environ:
    from celery import Celery

    app = Celery()

    @app.task(name="count")
    def count_into(key):
        kv.put(key, count())
