"""A program that uses the client's basic methods: ``program.py PEERS``.

It runs with the library of the last release, and with today's. Its caller kills a node when it
prints "counting", and then creates the file "killed".
"""

import sys
from pathlib import Path
from typing import Any

from twisted.internet import defer, task

from kvtwist import errors
from kvtwist.client import Client
from kvtwist.wire import commands


async def failure(kind, deferred):
    try:
        result = await deferred
    except kind as error:
        return error
    raise AssertionError(f"{result!r} instead of {kind.__name__}")


async def single_keys(client):
    for value in (b"", b"\0\xff", b"large" * 500_000):
        version = await client.put("key", value)
        assert (await client.get("key"))[:2] == (value, version)
    version = await client.compare_and_set("key", "new", version)
    error = await failure(errors.VersionMismatch, client.compare_and_set("key", "other", 0))
    assert (error.value, error.version) == (b"new", version)
    await failure(errors.VersionMismatch, client.delete("key", version=version + 1))
    assert (await failure(errors.NotANumber, client.increment("key"))).version == version
    assert await client.delete("key", version=version)
    assert not await client.delete("key")
    assert await client.get("key") is None
    assert (await client.increment("key", 2**63 - 1)).number == 2**63 - 1
    await failure(errors.OutOfRange, client.increment("key"))
    assert (await failure(errors.TooLarge, client.put("k" * 5000, ""))).setting == "key_bytes_max"
    await client.delete("key")


async def many_keys(client):
    values = {f"many-{number}": b"%d" % number for number in range(2500)}
    versions = await client.put_many(values)
    found = await client.get_many([*values, "missing"])
    assert found.pop("missing") is None
    assert {key: found[key][:2] for key in found} == {
        key: (values[key], versions[key]) for key in values
    }
    error = await failure(errors.ManyFailed, client.put_many({"k" * 5000: "", "fits": ""}))
    assert [*error.results] == ["fits"]
    assert [*map(type, error.errors.values())] == [errors.TooLarge]


async def sessions(client):
    """The same write goes to each node, so some forward it. It is done once."""
    table = await client.topology()
    addresses = [member.address for member in table.members]
    for member in table.members:
        assert (await client.status(member.address))["name"] == member.name
    key = b"once"
    leader, _ = await client.ask_leader(table.partition_of(key), commands.Get, {"key": key})
    assert leader in table.members
    opened = await client.ask(addresses[0], commands.OpenSession, {"key": key, "idle_ms": 60_000})
    writes: dict[Any, Any] = {
        commands.Increment: ({"key": key, "delta": 1}, "request_id", "version"),
        commands.PutMany: ({"keys": [key], "values": [b"0"]}, "request_ids", "versions"),
    }
    for seq, (command, (arguments, field, result)) in enumerate(writes.items()):
        numbers = (opened["generation"], opened["session"], seq, 0)
        arguments[field] = b"".join(number.to_bytes(8) for number in numbers)
        answers = [(await client.ask(each, command, {**arguments}))[result] for each in addresses]
        assert answers == answers[:1] * len(addresses), answers


async def failover(client):
    async def count(key):
        number, after_the_kill = 0, 0
        while after_the_kill < 5:
            number += 1
            assert (await client.increment(key)).number == number
            after_the_kill += Path("killed").exists()
            if (key, number) == ("count-0", 5):
                print("counting", flush=True)

    counting = [defer.ensureDeferred(count(f"count-{number}")) for number in range(32)]
    await defer.gatherResults(counting)


async def main(reactor):
    client = Client(reactor, sys.argv[1], timeout_seconds=15)
    for part in (single_keys, many_keys, sessions, failover):
        await part(client)
    await client.close()


if __name__ == "__main__":
    task.react(lambda reactor: defer.ensureDeferred(main(reactor)))
