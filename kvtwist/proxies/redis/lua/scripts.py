"""``EVAL``, ``EVALSHA`` and ``SCRIPT``: the script cache, and scripts as calls on a view."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from hashlib import sha1
from typing import Final

from twisted.internet.defer import Deferred

from kvtwist.core.text import printable
from kvtwist.proxies.redis.commands.arguments import integer
from kvtwist.proxies.redis.commands.declaration import Call, answered
from kvtwist.proxies.redis.lua.messages import COMPILE, RUN, RUN_READ_ONLY, Outcome, Slot, Task
from kvtwist.proxies.redis.resp import Encoded, Error, Reply, Request
from kvtwist.proxies.redis.view import View

EVALS: Final = (b"eval", b"evalsha", b"eval_ro", b"evalsha_ro")
SOURCE_BYTES_MAX: Final = 1 << 20
CACHE_BYTES_MAX: Final = 8 << 20
_ENTRY_BYTES: Final = 256


class Scripts:
    """The scripts of one proxy. It forgets the least recently used ones, and clients send them
    again after ``NOSCRIPT``.

    :param ask: has the words of a `Task` answered.
    :param log: takes what a script has given to ``redis.log``.
    :param unsupported: takes the name of each command that a script has called in vain.
    """

    def __init__(
        self,
        ask: Callable[[Request], Deferred[Request]],
        log: Callable[[str], None],
        unsupported: Callable[[str], None],
    ) -> None:
        self._ask = ask
        self._log = log
        self._unsupported = unsupported
        self._sources: dict[bytes, bytes] = {}
        self._size_bytes = 0

    def has(self, digest: bytes) -> bool:
        return digest.lower() in self._sources

    def flush(self) -> None:
        self._sources, self._size_bytes = {}, 0

    def load(self, source: bytes) -> Call:
        """The call that compiles *source*, and remembers it if that works."""

        def compiled(outcome: Outcome) -> Reply:
            if not outcome.reply.startswith(b"-"):
                self._remember(source)
            return Encoded(outcome.reply)

        _check_length(source)
        return Call(lambda _: self._outcome(Task(COMPILE, source)).addCallback(compiled))

    def bind(self, request: Request, here: bytes, protocol: int) -> Call:
        """One of `EVALS`, as `kvtwist.proxies.redis.commands.declaration.bind` does for other
        commands."""
        name, source, count, *rest = request
        name = name.lower()
        try:
            if (key_count := integer(count)) < 0:
                raise Error("ERR Number of keys can't be negative")
            if key_count > len(rest):
                raise Error("ERR Number of keys can't be greater than number of args")
            if name.startswith(b"evalsha"):
                if not self.has(source):
                    raise Error("NOSCRIPT No matching script. Please use EVAL.")
                digest = source.lower()
                source = self._sources[digest] = self._sources.pop(digest)
            else:
                _check_length(source)
                self._remember(source)
        except Error as error:
            return answered(error)
        keys, writes = [here + key for key in rest[:key_count]], not name.endswith(b"_ro")
        task = Task(RUN if writes else RUN_READ_ONLY, source, protocol, 0, here, rest[key_count:])
        return Call(partial(self._run, task, keys), (), keys, writes)

    def _run(self, task: Task, keys: Sequence[bytes], view: View) -> Deferred[Reply]:
        def apply(outcome: Outcome) -> Reply:
            view.use(len(outcome.reply))
            for key, value, ttl_ms in outcome.slots:
                if value is None:
                    view.delete(key)
                else:
                    view.set(key, value, ttl_ms)
            if outcome.log:
                self._log(f"a script says: {printable(outcome.log.decode(errors='replace'))}")
            for name in outcome.unsupported.decode().splitlines():
                self._unsupported(name)
            return Encoded(outcome.reply)

        slots = [Slot(key, view.get(key), view.ttl_ms(key)) for key in keys]
        return self._outcome(task._replace(now_ms=view.now_ms, slots=slots)).addCallback(apply)

    def _outcome(self, task: Task) -> Deferred[Outcome]:
        return self._ask(task.words()).addCallback(Outcome.read)

    def _remember(self, source: bytes) -> None:
        digest, sources = sha1(source, usedforsecurity=False).hexdigest().encode(), self._sources
        if sources.pop(digest, None) is None:
            self._size_bytes += len(source) + _ENTRY_BYTES
        sources[digest] = source
        while self._size_bytes > CACHE_BYTES_MAX:
            self._size_bytes -= len(sources.pop(next(iter(sources)))) + _ENTRY_BYTES


def _check_length(source: bytes) -> None:
    if len(source) > SOURCE_BYTES_MAX:
        raise Error(f"ERR a script has at most {SOURCE_BYTES_MAX:,} bytes")
