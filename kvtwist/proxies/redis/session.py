"""The state of one connection, and what its requests mean in that state."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from kvtwist.errors import ConditionsFailed, Overloaded
from kvtwist.proxies.redis import server_info
from kvtwist.proxies.redis.commands.arguments import check_arity
from kvtwist.proxies.redis.commands.declaration import COMMANDS, Call, answered, bind
from kvtwist.proxies.redis.commands.unsupported import Unsupported, unknown_subcommand
from kvtwist.proxies.redis.config import ProxyConfig
from kvtwist.proxies.redis.jobs import KEYS_MAX, Job, Replies, Watched
from kvtwist.proxies.redis.key_count import Census
from kvtwist.proxies.redis.keyspace import Keyspace
from kvtwist.proxies.redis.login import NO_AUTH, Login
from kvtwist.proxies.redis.lua.scripts import EVALS, Scripts
from kvtwist.proxies.redis.resp import (
    OK,
    OVERSIZED,
    Error,
    NullArray,
    Reply,
    Request,
    size_bytes,
    status,
)
from kvtwist.proxies.redis.store import REFUSALS, Store

RUN_COMMANDS_MIN: Final = 8
RUN_COMMANDS_MAX: Final = 100
"""Consecutive commands of a pipeline share a transaction. Fewer are faster one by one."""

Result: TypeAlias = "list[Reply] | Deferred[Any]"
"""The replies to some requests, now or later."""

_QUEUED: Final = status(b"QUEUED")
_DELETES: Final = (b"del", b"unlink")


class Shared(NamedTuple):
    """What all sessions of a proxy use.

    :ivar stats: for ``INFO``, by section.
    :ivar unsupported: is told the name of each command that the proxy lacks.
    """

    config: ProxyConfig
    store: Store
    keyspace: Keyspace
    scripts: Scripts
    census: Census
    stats: Callable[[], server_info.Stats]
    unsupported: Callable[[str], None]


class Session:
    """A method whose name is a command takes its arguments, and returns its reply, or a coroutine.

    :ivar is_over: whether the connection is to be closed, without running further requests.
    :ivar queued_bytes: of the requests since ``MULTI``, and of the watched keys.
    """

    def __init__(self, shared: Shared, number: int) -> None:
        self.shared = shared
        self._config = shared.config
        self.login = Login(shared.config, number)
        self._alone = 0  # so many requests do not share a transaction: that has failed
        self._read: deque[Replies | Exception] = deque()  # the outcomes of the next requests
        self._queued: list[Call] | None = None  # since ``MULTI``
        self._watched: Watched | None = None
        self._is_doomed = False
        self.queued_bytes = 0
        self.is_over = False

    def take(self, requests: deque[Request]) -> Result:
        """Begin one or more *requests*, which are removed when their replies or their common
        failure come. Wait for that before the next call."""
        if self._read:
            return self._next_read(requests)
        if self._alone:
            self._alone -= 1
        elif len(requests) > 1 and self._queued is None and self.login.is_authenticated:
            calls = self._run_of(requests)
            if len(calls) >= RUN_COMMANDS_MIN:
                if any(call.writes for call in calls):
                    return self._together(calls, requests)
                return Deferred.fromCoroutine(self._read_together(calls))
        try:
            return self._one(requests.popleft())
        except Error as error:
            return [error.with_traceback(None)]

    # -- requests to jobs -----------------------------------------------------------------------

    def _one(self, request: Request) -> Result:
        name = request[0].lower()
        own = _OWN.get(name)
        if name in (b"post", b"host:"):  # a web page has made a browser send this
            self.is_over = True
            return []
        if not self.login.is_authenticated and name not in (b"auth", b"hello", b"quit", b"reset"):
            raise Error(NO_AUTH)
        try:
            if request is OVERSIZED:
                limit = self._config.limits.request_bytes_max
                raise Error(f"ERR the request is over --request-bytes-max={limit}")
            if own is not None:
                check_arity(name.decode(), own[0], len(request))
            if self._queued is not None and name not in _NOT_QUEUED:
                return [self._queue(self._queued, name, request)]
        except Error:
            self._is_doomed = self._queued is not None
            raise
        if own is None:
            return self._run(name, self._bind(name, request))
        reply = own[1](self, *request[1:])
        if isinstance(reply, Coroutine):
            return Deferred.fromCoroutine(reply).addCallback(_only_reply)
        return [reply]

    def _bind(self, name: bytes, request: Request) -> Call:
        if name not in EVALS:
            return bind(request, self._config.databases, self.login.here)
        check_arity(name.decode(), -3, len(request))
        return self.shared.scripts.bind(request, self.login.here, self.login.protocol)

    def _run(self, name: bytes, call: Call) -> Result:
        store, watched = self.shared.store, self._watched
        if name in _DELETES and len(call.keys) > KEYS_MAX and len({*call.keys}) > KEYS_MAX:
            return Deferred.fromCoroutine(self._delete_in_pieces(call.keys))
        if watched is None and name in _DELETES:
            return store.delete(call.keys).addCallback(_only_reply)
        if watched is None and not call.writes and len(call.keys) == 1 and name not in EVALS:
            return store.read(call)
        return store.run(Job([call], watched))

    async def _delete_in_pieces(self, keys: Sequence[bytes]) -> list[Reply]:
        """No transaction holds so many keys, and caches clear themselves with one such command."""
        deleted = await self.shared.keyspace.delete(keys)
        if self._watched is not None:
            self._watched.has_changed |= not deleted.isdisjoint(self._watched.versions)
        return [len(deleted)]

    def _run_of(self, requests: deque[Request]) -> list[Call]:
        calls = []
        for request in islice(requests, RUN_COMMANDS_MAX):
            try:
                calls.append(bind(request, self._config.databases, self.login.here))
            except Error:
                break
        return calls

    def _together(self, calls: list[Call], requests: deque[Request]) -> Result:
        """Try one transaction. Nobody has asked for it, so its limits and conflicts fail none."""

        def done(replies: Replies | Failure) -> Any:
            if isinstance(replies, Failure) and replies.check(*REFUSALS, ConditionsFailed):
                self._alone = len(calls)
                return []
            for _ in calls:
                requests.popleft()
            return replies

        return self.shared.store.run(Job(calls, self._watched), attempts_max=1).addBoth(done)

    async def _read_together(self, calls: list[Call]) -> list[Reply]:
        """It answers none of them: `_next_read` does, because some may have failed."""
        try:
            self._read += await self.shared.store.read_each(calls, self._watched)
        except (*REFUSALS, Overloaded):
            self._alone = len(calls)
        except Exception as error:
            self._read += [error] * len(calls)
        return []

    def _next_read(self, requests: deque[Request]) -> Result:
        requests.popleft()
        outcome = self._read.popleft()
        return fail(outcome) if isinstance(outcome, Exception) else outcome or []

    # -- transactions ---------------------------------------------------------------------------

    def multi(self) -> Reply:
        if self._queued is not None:
            raise Error("ERR MULTI calls can not be nested")
        self._queued = []
        return OK

    def _queue(self, queued: list[Call], name: bytes, request: Request) -> Reply:
        if name in _OWN and name != b"unwatch":
            text = f"ERR kvtwist cannot run '{name.decode()}' inside MULTI"
            raise Unsupported(text, name, where="in MULTI")
        call = answered(OK) if name in _OWN else self._bind(name, request)
        limit = self._config.limits.request_bytes_max
        if self.queued_bytes + size_bytes(request) > limit:
            raise Error(f"ERR the transaction is over --request-bytes-max={limit}")
        queued.append(call)
        self.queued_bytes += size_bytes(request)
        return _QUEUED

    async def exec(self) -> Reply:
        calls, watched, is_doomed = self._queued, self._watched, self._is_doomed
        if calls is None:
            raise Error("ERR EXEC without MULTI")
        self.unwatch()
        if is_doomed:
            raise Error("EXECABORT Transaction discarded because of previous errors.")
        if watched is not None and watched.has_changed:
            return NullArray()
        replies = await self.shared.store.run(Job(calls, watched, is_exec=True))
        return NullArray() if replies is None else replies

    def discard(self) -> Reply:
        if self._queued is None:
            raise Error("ERR DISCARD without MULTI")
        return self.unwatch()

    async def watch(self, *names: bytes) -> Reply:
        if self._queued is not None:
            raise Error("ERR WATCH inside MULTI is not allowed")
        watched = self._watched = self._watched or Watched()
        keys = sorted({self.login.here + name for name in names} - watched.versions.keys())
        had_changed, watched.has_changed = watched.has_changed, True  # unless this succeeds
        if len(watched.versions) + len(keys) > KEYS_MAX:
            raise Error(f"ERR a connection can watch at most {KEYS_MAX:,} keys")
        await self.shared.store.watch(watched, keys)
        watched.has_changed = had_changed
        self.queued_bytes += size_bytes(keys)
        return OK

    def unwatch(self) -> Reply:
        """It also ends a ``MULTI``, inside of which the command is only queued."""
        self._queued, self._watched, self._is_doomed, self.queued_bytes = None, None, False, 0
        return OK

    # -- other commands -------------------------------------------------------------------------

    def reset(self) -> Reply:
        self.unwatch()
        self.login = Login(self._config, self.login.number)
        return status(b"RESET")

    def quit(self, *_: bytes) -> Reply:
        self.is_over = True
        return OK

    def command(self, *words: bytes) -> Reply:
        return server_info.command(sorted([*COMMANDS, *EVALS, *_OWN]), *words)

    async def info(self, *words: bytes) -> Reply:
        if server_info.is_wanted("Keyspace", words):
            await self.shared.census.refresh()
        return server_info.info(self.shared.stats(), *words)

    async def script(self, action: bytes, *words: bytes) -> Reply:
        scripts = self.shared.scripts
        match action.lower(), words:
            case b"load", (source,):
                replies = await self.shared.store.run(Job([scripts.load(source)]))
                return replies and replies[0]
            case b"exists", (_, *_):
                return [int(scripts.has(digest)) for digest in words]
            case b"flush", () | (_,) if {w.upper() for w in words} <= {b"SYNC", b"ASYNC"}:
                scripts.flush()
                return OK
        raise unknown_subcommand("SCRIPT", action, "LOAD, EXISTS and FLUSH")

    async def flushdb(self, *words: bytes) -> Reply:
        return await self.shared.keyspace.flush([self.login.here], *words)

    async def flushall(self, *words: bytes) -> Reply:
        databases = self._config.databases
        prefixes = [*map(databases.prefix_of, range(databases.total))]
        return await self.shared.keyspace.flush(prefixes, *words)


def _of_login(method: Callable[..., Reply]) -> Callable[..., Reply]:
    return lambda session, *words: method(session.login, *words)


def _of_keyspace(method: Callable[..., Any]) -> Callable[..., Any]:
    return lambda session, *words: method(session.shared.keyspace, session.login.here, *words)


_OWN: Final[dict[bytes, tuple[int, Callable[..., Any]]]] = {
    b"auth": (-2, _of_login(Login.auth)),
    b"client": (-2, _of_login(Login.client)),
    b"command": (-1, Session.command),
    b"config": (-2, lambda session, *words: server_info.config(session.shared.config, *words)),
    b"dbsize": (1, _of_keyspace(Keyspace.dbsize)),
    b"discard": (1, Session.discard),
    b"exec": (1, Session.exec),
    b"flushall": (-1, Session.flushall),
    b"flushdb": (-1, Session.flushdb),
    b"hello": (-1, _of_login(Login.hello)),
    b"info": (-1, Session.info),
    b"keys": (2, _of_keyspace(Keyspace.keys)),
    b"multi": (1, Session.multi),
    b"quit": (-1, Session.quit),
    b"randomkey": (1, _of_keyspace(Keyspace.randomkey)),
    b"reset": (1, Session.reset),
    b"scan": (-2, _of_keyspace(Keyspace.scan)),
    b"script": (-2, Session.script),
    b"select": (2, _of_login(Login.select)),
    b"unwatch": (1, Session.unwatch),
    b"watch": (-2, Session.watch),
}
"""The commands that are no call on a view, with their arity."""
_NOT_QUEUED: Final = (b"discard", b"exec", b"multi", b"quit", b"reset", b"watch")


def _only_reply(reply: Reply) -> list[Reply]:
    return [reply]
