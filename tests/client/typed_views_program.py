"""A user's program that is never run: CI checks it with mypy and with pyright."""

# pyright: reportUnnecessaryTypeIgnoreComment=error

import asyncio
from dataclasses import dataclass
from typing import TypedDict, assert_type

from kvtwist import aio, blocking, client
from kvtwist.blocking import Get, TypedChange, TypedItem


@dataclass
class User:
    name: str


class Limits(TypedDict):
    rate: int


def encode(user: User) -> str:
    return f'"{user.name}"'


def decode(text: bytes) -> User:
    return User(text.decode())


def greet(job: blocking.TypedJob[User, int]) -> None:
    job.done(result=len(job.value.name))
    job.done(result="five")  # type: ignore[arg-type]


def blocking_program(kv: blocking.Client) -> blocking.TypedView[User]:
    users = kv.with_prefix("app/").typed("user:", User)
    assert_type(users.get("42"), User | None)
    assert_type(users.update("42", lambda user: assert_type(user, User)), User)
    users.put("42", "alice")  # type: ignore[arg-type]
    users.get(b"42")  # type: ignore[arg-type]
    assert_type(next(users.scan()), TypedItem[User])
    assert_type(kv.typed("config/", Limits).mirror()["web"]["rate"], int)
    assert_type(kv.typed("", list[int]).get_many(["a"]), dict[str, list[int] | None])
    assert_type(kv.typed("", (encode, decode)).get("a"), User | None)
    _, record = kv.transaction(users.put_operation("1", User("")), Get(users.key("2")))
    assert_type(users.decode("2", record), User | None)
    jobs = kv.queue("greet").typed(User, int)
    jobs.work(greet, concurrency=2)
    assert_type(jobs.wait(jobs.put(User("alice"))), int | None)
    with jobs.take() as job:
        users.put("42", assert_type(job.value, User), held=job)
    return users


async def other_programs(kv: aio.Client, twisted: client.Client) -> None:
    users = kv.typed("user:", User)
    assert_type(await asyncio.create_task(users.get("42")), User | None)
    async for change in await users.watch():
        assert_type(change, TypedChange[User])
    async with kv.queue("greet").typed(User).take() as job:
        assert_type(job.value, User)
        await job.done()
    assert_type(await twisted.typed("user:", User).get("42"), User | None)
    twisted.typed("user:", User).get("42").cancel()
