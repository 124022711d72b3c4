"""Numbers, times and databases in the arguments of commands."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from kvtwist.proxies.redis.resp import Error

INT64_MIN: Final = -(1 << 63)
INT64_MAX: Final = (1 << 63) - 1
SYNTAX: Final = "ERR syntax error"

_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")


class Unit(NamedTuple):
    """How a command or option gives the time at which a key expires."""

    ms: int
    is_absolute: bool

    def end_ms(self, command: str, text: bytes, now_ms: int, least: int = INT64_MIN) -> int:
        number = integer(text)
        end_ms = number * self.ms + (0 if self.is_absolute else now_ms)
        if number < least or number * self.ms < INT64_MIN or end_ms > INT64_MAX:
            raise Error(f"ERR invalid expire time in '{command}' command")
        return end_ms


EX, PX, EXAT, PXAT = Unit(1000, False), Unit(1, False), Unit(1000, True), Unit(1, True)
UNITS: Final = {b"EX": EX, b"PX": PX, b"EXAT": EXAT, b"PXAT": PXAT}


class Databases(NamedTuple):
    """Database 3 has the keys that begin with *prefix* and ``3:``."""

    prefix: bytes
    total: int

    def number(self, text: bytes) -> int:
        number = integer(text)
        if not 0 <= number < self.total:
            raise Error("ERR DB index is out of range")
        return number

    def prefix_of(self, number: int) -> bytes:
        return b"%b%d:" % (self.prefix, number)


def integer(text: bytes) -> int:
    if _INTEGER.fullmatch(text) and INT64_MIN <= (number := int(text)) <= INT64_MAX:
        return number
    raise Error("ERR value is not an integer or out of range")


def check_arity(name: str, arity: int, count: int) -> None:
    """:param arity: the number of words, with the name; negative for at least so many."""
    if count != arity and not 0 < -arity <= count:
        raise wrong_arguments(name)


def wrong_arguments(name: str) -> Error:
    return Error(f"ERR wrong number of arguments for '{name}' command")
