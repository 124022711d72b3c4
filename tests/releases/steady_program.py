"""Counts, watches and holds a lock: ``steady_program.py PEERS NAME``.

It runs with the library of the last release or today's, until the file "enough" exists. It prints
"steady" when all has begun. Any error ends it.
"""

import sys
from pathlib import Path

from twisted.internet import defer, task

from kvtwist.client import Client

COUNTERS = 4
PAUSE_SECONDS = 0.1
LOCK_SECONDS = 6
"""So short that the lock must be renewed during the test."""


async def count(reactor, client, name, held):
    """Each round also writes a new key, because a watch may skip values that are overwritten."""
    number = 0
    while not Path("enough").exists():
        number += 1
        counted = await defer.gatherResults(
            [client.increment(f"{name}/count-{at}") for at in range(COUNTERS)], consumeErrors=True
        )
        assert {each.number for each in counted} == {number}, (number, counted)
        await client.put(f"{name}/seen/{number}", "")
        await client.put(f"{{{name}}}/guarded", str(number), held=held)
        if number == 1:
            print("steady", flush=True)
        await task.deferLater(reactor, PAUSE_SECONDS)
    await client.put(f"{name}/seen/last", str(number))


async def watch(client, name, cursor):
    """The keys are in all partitions, so the last one may overtake others."""
    seen, last = set(), None
    async for change in client.watch(f"{name}/seen/", after=cursor):
        assert change.kind == "put", change
        seen.add(change.key)
        if change.key.endswith(b"/last"):
            last = int(change.value)
        if last is not None and len(seen) == last + 1:
            return


async def main(reactor):
    client, name = Client(reactor, sys.argv[1]), sys.argv[2]
    scan = client.scan(f"{name}/seen/")
    assert [item async for item in scan] == []
    async with client.lock(f"{{{name}}}/lock", ttl_seconds=LOCK_SECONDS) as held:
        work = watch(client, name, scan.cursor), count(reactor, client, name, held)
        await defer.gatherResults([*map(defer.ensureDeferred, work)], consumeErrors=True)
    await client.close()


if __name__ == "__main__":
    task.react(lambda reactor: defer.ensureDeferred(main(reactor)))
