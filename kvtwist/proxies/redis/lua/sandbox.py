"""Runs one script in a fresh Lua 5.1 state, with the globals of ``sandbox.lua``. Its time is not
bounded here."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache, partial
from hashlib import sha1
from importlib.resources import files
from math import isfinite
from typing import Any, Final, NoReturn

from lupa.lua51 import LuaError, LuaMemoryError, LuaRuntime, lua_type

from kvtwist.errors import TooLarge
from kvtwist.proxies.redis.commands.arguments import INT64_MAX, INT64_MIN, Databases
from kvtwist.proxies.redis.commands.declaration import COMMANDS, bind
from kvtwist.proxies.redis.commands.unsupported import Unsupported
from kvtwist.proxies.redis.lua import cjson
from kvtwist.proxies.redis.lua.messages import (
    COMPILE,
    RUN,
    RUN_READ_ONLY,
    Outcome,
    Slot,
    Task,
    stopped,
)
from kvtwist.proxies.redis.resp import (
    ARGUMENT_BYTES,
    Encoded,
    Error,
    Reply,
    Request,
    bytes_of,
    encode,
    status,
    text_of,
)
from kvtwist.proxies.redis.view import NEVER, View

DEPTH_MAX: Final = 100
LOG_BYTES_MAX: Final = 1000

_SHEBANG: Final = re.compile(rb"#!lua(?: +flags=([\w,-]*))? *\r?(?=\n)")
_FLAGS: Final = {
    b"no-writes",
    b"allow-oom",
    b"allow-stale",
    b"no-cluster",
    b"allow-cross-slot-keys",
}
_BYTECODE: Final = b"\x1b"
_NO_MEMORY: Final = b"not enough memory"


def answer(words: Request, databases: Databases, bytes_max: int) -> Request:
    """The words of an `Outcome`, for those of a `Task`."""
    try:
        return _Script(Task.read(words), databases, bytes_max).run().words()
    except TooLarge as error:
        return stopped(str(error))
    except LuaMemoryError, MemoryError:
        return stopped(f"the script has used more memory than --script-bytes-max={bytes_max}")


class _Script:
    def __init__(self, task: Task, databases: Databases, bytes_max: int) -> None:
        self._task = task
        self._databases = databases
        self._bytes_max = bytes_max
        self._lua = _runtime()
        records = {
            key: None if value is None else (value, 1, None if ttl_ms == NEVER else ttl_ms / 1000)
            for key, value, ttl_ms in task.slots
        }
        self._declared = records.keys()
        self._view = View(records, task.now_ms)
        self._may_write = task.mode == RUN
        self._log = b""
        self._unsupported: set[str] = set()
        self._fatal: Exception | None = None  # a script may catch it, but that does not help

    def run(self) -> Outcome:
        try:
            reply = self._evaluate(self._task.source)
        except Error as error:
            reply = error
        if self._fatal is not None:
            raise self._fatal
        slots = [Slot(key, b"", 0) for key in self._view.undone]
        slots += [Slot(key, *change) for key, change in self._view.changes.items()]
        unsupported = "\n".join(sorted(self._unsupported)).encode()
        return Outcome(encode(reply, self._task.protocol), self._log, unsupported, slots)

    def _evaluate(self, source: bytes) -> Reply:
        task, lua = self._task, self._lua
        digest = sha1(source, usedforsecurity=False).hexdigest()
        if shebang := _SHEBANG.match(source):
            flags = {*filter(None, (shebang[1] or b"").split(b","))}
            if unknown := flags - _FLAGS:
                raise Error(f"ERR Unexpected flag in script shebang: {text_of(min(unknown))}")
            self._may_write = b"no-writes" not in flags
            if self._may_write and task.mode == RUN_READ_ONLY:
                raise Error("ERR Can not execute a script with write flag using *_ro command.")
            source = source[shebang.end() :]  # from its newline on
        if source.startswith(_BYTECODE):
            raise Error("ERR Error compiling script (new function): bytecode is not allowed")
        keys = lua.table_from([each.key[len(task.here) :] for each in task.slots])
        kind, result = self._sandbox()(
            source, None if task.mode == COMPILE else keys, lua.table_from(task.arguments)
        )
        if kind == b"reply":
            return digest.encode() if task.mode == COMPILE else self._reply(result, DEPTH_MAX)
        text, line = (result[1], result[2]) if lua_type(result) == "table" else (result, None)
        if text in (_NO_MEMORY, b"ERR " + _NO_MEMORY):
            raise MemoryError
        if kind == b"syntax":
            raise Error(f"ERR Error compiling script (new function): {text_of(text)}")
        if lua_type(result) != "table":  # describing the error has failed, too
            text = b"ERR the script has failed"
        line = line or ("?" if b"\n" in source else 1)
        raise Error(f"{text_of(text[:1000])} script: {digest}, on @user_script:{line}.")

    def _sandbox(self) -> Any:
        lua = self._lua
        null = lua.globals().newproxy()
        functions: dict[bytes, Callable[..., Any]] = {
            b"command": self._command,
            b"sha1hex": _sha1hex,
            b"log": self._note,
            b"encode": cjson.encode,
            b"decode": partial(cjson.decode, lua, null),
        }
        guarded = {name: partial(self._guard, each) for name, each in functions.items()}
        limits = (partial(lua.set_max_memory, each) for each in (self._bytes_max, 0))
        return lua.execute(_sandbox_code(), lua.table_from(guarded), null, self._bytes_max, *limits)

    def _guard(self, function: Callable[..., Any], *arguments: Any) -> tuple[Any, bytes | None]:
        try:
            return function(*arguments), None
        except TypeError:
            return None, b"wrong number or type of arguments"
        except (Error, ValueError, RecursionError) as error:
            return None, bytes_of(error).removeprefix(b"ERR ")
        except (TooLarge, LuaError, MemoryError) as error:
            self._fatal = error
            return None, bytes_of(error)

    def _command(self, *arguments: Any) -> Any:
        try:
            if not arguments:
                raise Error("ERR Please specify at least one argument for this redis lib call")
            words = [*map(_word, arguments)]
            if words[0].lower() not in COMMANDS:
                name = text_of(words[0][:64])
                text = f"ERR a script cannot call '{name}': only commands on its string keys"
                raise Unsupported(text, words[0], where="in a script")
            call = bind(words, self._databases, self._task.here)
            if call.writes and not self._may_write:
                raise Error("ERR Write commands are not allowed from read-only scripts.")
            for key in call.keys:
                if key not in self._declared:
                    name = text_of(key.removeprefix(self._task.here)[:128])
                    raise Error(f"ERR the script uses the key '{name}': pass it in KEYS")
        except Error as error:
            if isinstance(error, Unsupported):
                self._unsupported.add(error.name)
            return self._value(error)
        return self._value(call.run(self._view))

    def _note(self, level: int, *parts: Any) -> None:
        if level >= 2:  # Redis logs from `LOG_NOTICE` on
            self._log = b" ".join([self._log, *map(_word, parts)])[:LOG_BYTES_MAX].strip()

    def _value(self, reply: Reply) -> Any:
        """A reply, as a script sees it."""
        table = self._lua.table_from
        match reply:
            case bytes():
                return reply
            case int():
                return float(reply)
            case Encoded(data):
                return table({b"ok": data[1:-2]})
            case Error():
                return table({b"err": bytes_of(reply)})
            case list():
                return table([*map(self._value, reply)])
            case dict():
                return self._value([each for pair in reply.items() for each in pair])
        return False

    def _reply(self, value: Any, depth: int) -> Reply:
        """The reverse. A table may contain itself, or another one many times."""
        self._view.use(len(value) if isinstance(value, bytes) else ARGUMENT_BYTES)
        match value:
            case bytes():
                return value
            case bool():
                return 1 if value else None
            case int() | float():
                is_int64 = isfinite(value) and INT64_MIN <= value <= INT64_MAX
                return int(value) if is_int64 else INT64_MIN
        if lua_type(value) != "table":
            return None
        if not depth:
            raise Error("ERR reached lua stack limit")
        fields = {key: each for key, each in value.items() if key is not True}  # True == 1
        if isinstance(text := fields.get(b"err"), bytes):
            self._view.use(len(text))
            return Error(text_of(text))
        if isinstance(text := fields.get(b"ok"), bytes):
            self._view.use(len(text))
            return status(text.partition(b"\0")[0])
        if fields.keys() & {b"map", b"set", b"double", b"big_number", b"verbatim_string"}:
            return Error("ERR kvtwist runs scripts with RESP version 2 only")
        items: list[Reply] = []
        while len(items) + 1 in fields:
            items.append(self._reply(fields[len(items) + 1], depth - 1))
        return items


def _sha1hex(value: Any) -> bytes:
    """Redis takes what is no string or number as empty."""
    text = _word(value) if type(value) in (bytes, int, float) else b""
    return sha1(text, usedforsecurity=False).hexdigest().encode()


def _word(value: Any) -> bytes:
    if isinstance(value, bytes):
        return value
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise Error("ERR Lua redis lib command arguments must be strings or integers")
    return b"%.17g" % value


def _runtime() -> Any:
    return LuaRuntime(
        encoding=None,
        register_eval=False,
        register_builtins=False,
        unpack_returned_tuples=True,
        attribute_filter=_no_attributes,
        max_memory=0,  # no limit yet
    )


def _no_attributes(*_: object) -> NoReturn:
    raise AttributeError("Python objects are closed to Lua")


@cache
def _sandbox_code() -> bytes:
    """Compiled once, and not for each script."""
    source = files(__package__).joinpath("sandbox.lua").read_bytes()
    code: bytes = _runtime().execute("return string.dump(loadstring(..., '=sandbox'))", source)
    return code
