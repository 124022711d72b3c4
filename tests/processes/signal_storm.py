"""A program whose signal handler keeps raising, as Ctrl-C and the time limits of job queues do.

    python -m tests.processes.signal_storm {blocking,asyncio,nodes} [PEERS]

It prints the name of each sort of call that it has survived.
"""

import asyncio
import inspect
import logging
import os
import random
import signal
import sys
from contextlib import suppress
from itertools import count, cycle

from kvtwist import aio, blocking
from kvtwist.blocking import direct_gets
from kvtwist.client import Get, Increment, Put
from kvtwist.core.ring import partition_of, partitions_of
from kvtwist.core.state.operations import number_of
from kvtwist.node.transactions.hybrid_clock import Ages

SIGNALS = 500
SIGNALS_PER_CLIENT = 25
"""An exception in its event loop can leave an asyncio client in any state."""
KEYS = [f"key:{number}" for number in range(10)]
_names = map("name:{}".format, count())  # an exception would end a generator


async def result(value):
    return await value if inspect.isawaitable(value) else value


async def enter(block):
    if hasattr(block, "__aenter__"):
        async with block:
            return
    with block:
        return


async def scan(kv):
    items = kv.scan("key:")
    return [each async for each in items] if hasattr(items, "__anext__") else [*items]


async def job(kv):
    jobs = kv.queue(next(_names))
    await result(jobs.put("value"))
    await enter(jobs.take())


CALLS = {
    "get": lambda kv: kv.get(random.choice(KEYS)),
    "recent get": lambda kv: kv.get(random.choice(KEYS), consistency="recent"),
    "recent get_json": lambda kv: kv.get_json(random.choice(KEYS), consistency="recent"),
    "recent get_many": lambda kv: kv.get_many(KEYS, consistency="recent"),
    "reported recent get_many": lambda kv: kv.get_many(KEYS, consistency="recent"),
    "put": lambda kv: kv.put(random.choice(KEYS), "1", ttl_seconds=10**12),
    "large put": lambda kv: kv.put("large", bytes(100_000)),
    "large recent get": lambda kv: kv.get("large", consistency="recent"),
    "batch": lambda kv: kv.batch(Put("one", "1"), Get("one")),
    "increment": lambda kv: kv.increment(next(_names), 2**63 - 1),
    "update": lambda kv: kv.update(next(_names), lambda _: "1"),
    "get_many": lambda kv: kv.get_many(KEYS),
    "put_many": lambda kv: kv.put_many(dict.fromkeys(KEYS, "1")),
    "atomic read": lambda kv: kv.transaction(*map(Get, KEYS)),
    "transaction": lambda kv: kv.transaction(*map(Increment, KEYS[:3])),
    "scan": scan,
    "watch": lambda kv: enter(kv.watch("key:")),
    "lock": lambda kv: enter(kv.lock(next(_names))),
    "job": job,
}
_old_ages = Ages(cycle([0.0, 1e6]).__next__)
NODES = {
    "partition": lambda: (partition_of(b"apple", 16), partitions_of([b"banana"], 16)),
    "age": _old_ages.new,
    "number": lambda: number_of(b"9223372036854775807"),
}
"""The large numbers of a simulated cluster, whose nodes run on the thread of the user's tests."""


class Storm:
    """:ivar signals: how many times the handler has raised."""

    def __init__(self):
        self.signals, self._is_armed = 0, False
        signal.signal(signal.SIGALRM, self._raise)

    def _raise(self, *_):
        if self._is_armed:
            self.signals += 1
            raise KeyboardInterrupt if self.signals % 2 else RuntimeError

    def interrupt(self, work):
        """Call *work* again and again, until a signal has ended it."""
        before = self.signals
        while True:
            try:  # also a later signal may come at any moment, until the storm is disarmed
                try:
                    self._is_armed = True
                    signal.setitimer(signal.ITIMER_REAL, random.uniform(0.0001, 0.003), 0.02)
                    while self.signals == before:
                        work()
                finally:
                    self._is_armed = False
            except BaseException:
                self._is_armed = False
                if self.signals == before:
                    raise
            return signal.setitimer(signal.ITIMER_REAL, 0)


def has_free_socket():
    return any(each.free for each in [*direct_gets._slots.values()])


def storm_blocking(storm, name, peers):
    direct_gets.GETS_BEFORE_DIAL, direct_gets.IDLE_SECONDS = 1, 0.1
    direct_gets.REDIAL_SECONDS = direct_gets.REFUSED_REDIAL_SECONDS = 0
    direct_gets.AVOID_SECONDS, call = 0, CALLS[name]
    hook = id if name.startswith("reported") else None
    with blocking.Client(peers, timeout_seconds=20, on_call=hook) as kv:

        def work():
            with suppress(StopIteration):
                result(call(kv)).send(None)

        work()
        # Most calls only wait on this thread, but a recent read runs here once it has a socket.
        is_direct = "recent" in name and "large" not in name
        for number in range(SIGNALS * (10 if is_direct else 1)):
            while is_direct and number % 10 == 0 and not has_free_socket():
                work()
            storm.interrupt(work)
        work()


def storm_asyncio(storm, name, peers):
    async def connect():
        return aio.Client(peers, timeout_seconds=20)

    async def once():
        await result(CALLS[name](kv))

    for _ in range(SIGNALS // SIGNALS_PER_CLIENT):
        asyncio._set_running_loop(None)  # a signal may have cut asyncio's own clean-up short
        loop = asyncio.new_event_loop()
        kv = loop.run_until_complete(connect())
        loop.run_until_complete(once())
        for _ in range(SIGNALS_PER_CLIENT):
            # Only the end of the process counts. An earlier signal's exception may come late.
            with suppress(Exception, KeyboardInterrupt):
                storm.interrupt(lambda loop=loop: loop.run_until_complete(once()))


def main(form, peers=""):
    logging.disable()
    storm = Storm()
    for name, call in (NODES if form == "nodes" else CALLS).items():
        if form == "nodes":
            for _ in range(SIGNALS):
                storm.interrupt(call)
        else:
            {"blocking": storm_blocking, "asyncio": storm_asyncio}[form](storm, name, peers)
        print(name, flush=True)
    os._exit(0)  # the event loops were not closed


if __name__ == "__main__":
    main(*sys.argv[1:])
