"""A user's program that is never run: ``make check`` checks it with ``mypy --strict``."""

from datetime import timedelta
from typing import Any, assert_type

from kvtwist import aio, blocking, client
from kvtwist.blocking import Condition, Counted, Delete, Get, Increment, Put, Record, Touch


def is_deletion(change: blocking.Change) -> bool:
    return change.kind == "delete"  # type: ignore[comparison-overlap]


def blocking_program(kv: blocking.Client) -> int:
    version, counted = kv.batch(Put("{a}1", "x"), Increment("{a}2"), when=[Condition("{a}1", 0)])
    assert_type(kv.with_timeout(timedelta(seconds=1)).batch(Get("a")), tuple[Record | None])
    assert_type(kv.batch(*[Get(key) for key in "ab"]), tuple[Any, ...])
    kv.batch("a")  # type: ignore[call-overload]
    kv.batch(Get("a"), held=5)  # type: ignore[call-overload]
    assert_type(kv.mirror("config/").get("config/theme"), bytes | None)
    nothing, number = kv.transaction(Put("a", "x"), Increment("b"), when=[Condition("c", 0)])
    assert_type(nothing, None)
    assert_type(number, int)
    kv.transaction("a")  # type: ignore[call-overload]
    assert_type(kv.update_many(["a"], lambda records: {"a": "x"}), dict[str, bytes | None])
    return version + counted.number


async def other_programs(kv: aio.Client, twisted: client.Client) -> None:
    four = Get("a"), Delete("a"), Increment("a"), Touch("a", timedelta(hours=1))
    a, b, c, d = four
    assert_type(await kv.batch(a, b, c, d), tuple[Record | None, bool, Counted, bool])
    assert_type(await kv.transaction(a, b, c, d), tuple[Record | None, bool, int, bool])
    assert_type(await twisted.transaction(a, c), tuple[Record | None, int])
    assert_type(await twisted.batch(a, b, c), tuple[Record | None, bool, Counted])
    assert_type(await twisted.batch(a, b, c, d, a), tuple[Any, ...])
