"""The key and expiry commands, and those without a key."""

from __future__ import annotations

from kvtwist.proxies.redis.commands.arguments import SYNTAX, Databases, Unit, wrong_arguments
from kvtwist.proxies.redis.resp import OK, Error, Reply, status, text_of
from kvtwist.proxies.redis.view import NEVER, View

_SAME = "ERR source and destination objects are the same"


def exists(view: View, *keys: bytes) -> Reply:
    return sum(map(view.has, keys))


def type_(view: View, key: bytes) -> Reply:
    return status(b"string" if view.has(key) else b"none")


def delete(view: View, *keys: bytes) -> Reply:
    found = [key for key in dict.fromkeys(keys) if view.has(key)]
    for key in found:
        view.delete(key)
    return len(found)


def ttl(unit: Unit, view: View, key: bytes) -> Reply:
    if not view.has(key):
        return -2
    left_ms = view.ttl_ms(key)
    if left_ms == NEVER:
        return -1
    return (left_ms + view.now_ms * unit.is_absolute + unit.ms // 2) // unit.ms


def expire(name: str, unit: Unit, view: View, key: bytes, time: bytes, *words: bytes) -> Reply:
    for word in words:
        if word.upper() not in (b"NX", b"XX", b"GT", b"LT"):
            raise Error(f"ERR Unsupported option {text_of(word[:128])}")
    flags = {word.upper() for word in words}
    if flags > {b"NX"}:
        raise Error("ERR NX and XX, GT or LT options at the same time are not compatible")
    if flags >= {b"GT", b"LT"}:
        raise Error("ERR GT and LT options at the same time are not compatible")
    end_ms, value = unit.end_ms(name, time, view.now_ms), view.get(key)
    if value is None:
        return 0
    old_ms, new_ms = view.ttl_ms(key), end_ms - view.now_ms
    holds = {
        b"NX": old_ms == NEVER,
        b"XX": old_ms != NEVER,
        b"GT": old_ms != NEVER and new_ms > old_ms,
        b"LT": old_ms == NEVER or new_ms < old_ms,
    }
    if not all(holds[flag] for flag in flags):
        return 0
    view.set_until(key, value, end_ms)
    return 1


def persist(view: View, key: bytes) -> Reply:
    value = view.get(key)
    if value is None or view.ttl_ms(key) == NEVER:
        return 0
    view.set(key, value, NEVER)
    return 1


def rename(view: View, source: bytes, target: bytes) -> Reply:
    if not view.has(source):
        raise Error("ERR no such key")
    if source != target:
        _copy(view, source, target)
        view.delete(source)
    return OK


def renamenx(view: View, source: bytes, target: bytes) -> Reply:
    if view.has(source) and view.has(target):
        return 0
    rename(view, source, target)
    return 1


def move(view: View, source: bytes, target: bytes) -> Reply:
    return renamenx(view, source, target) if view.has(source) else 0


def copy(view: View, source: bytes, target: bytes, *replace: bytes) -> Reply:
    if not view.has(source) or (not replace and view.has(target)):
        return 0
    _copy(view, source, target)
    return 1


def _copy(view: View, source: bytes, target: bytes) -> None:
    view.set(target, view.get(source) or b"", view.ttl_ms(source))


def move_arguments(databases: Databases, here: bytes, key: bytes, number: bytes) -> list[bytes]:
    """Turn the arguments of ``MOVE`` into the arguments of `move`.

    *here* is the prefix of the selected database.
    """
    there = databases.prefix_of(databases.number(number))
    if there == here:
        raise Error(_SAME)
    return [here + key, there + key]


def copy_arguments(
    databases: Databases, here: bytes, source: bytes, target: bytes, *words: bytes
) -> list[bytes]:
    there, replace, rest = here, [], iter(words)
    for word in map(bytes.upper, rest):
        if word == b"DB" and (number := next(rest, None)) is not None:
            there = databases.prefix_of(databases.number(number))
        elif word == b"REPLACE":
            replace = [word]
        else:
            raise Error(SYNTAX)
    if here + source == there + target:
        raise Error(_SAME)
    return [here + source, there + target, *replace]


def ping(view: View, *message: bytes) -> Reply:
    if len(message) > 1:
        raise wrong_arguments("ping")
    return echo(view, *message) if message else status(b"PONG")


def echo(view: View, message: bytes) -> Reply:
    view.use(len(message))
    return message


def time(view: View) -> Reply:
    return [b"%d" % (view.now_ms // 1000), b"%d" % (view.now_ms % 1000 * 1000)]
