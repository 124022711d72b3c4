"""What the proxy and its Lua process tell each other, as RESP arrays of bulk strings.

The script gets a copy of its keys, and the proxy repeats its changes on the real view.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple, Self

from kvtwist.errors import TooLarge
from kvtwist.proxies.redis.resp import Request
from kvtwist.proxies.redis.view import USED_BYTES_MAX

MESSAGE_BYTES_MAX: Final = 4 * USED_BYTES_MAX
RUN, RUN_READ_ONLY, COMPILE = b"run", b"read", b"compile"

_DONE, _STOPPED = b"done", b"stopped"
_ABSENT: Final = b"absent"


class Slot(NamedTuple):
    """A key, its value if it exists, and its TTL as `kvtwist.proxies.redis.view.View.set` takes
    it."""

    key: bytes
    value: bytes | None
    ttl_ms: int


class Task(NamedTuple):
    """A script to compile or to run.

    :ivar protocol: the RESP version of its reply.
    :ivar here: the prefix of the selected database.
    :ivar slots: one for each of ``KEYS``, with that prefix.
    """

    mode: bytes
    source: bytes
    protocol: int = 2
    now_ms: int = 0
    here: bytes = b""
    arguments: Sequence[bytes] = ()
    slots: Sequence[Slot] = ()

    def words(self) -> Request:
        numbers = (b"%d" % each for each in (self.protocol, self.now_ms, len(self.arguments)))
        return [self.mode, self.source, self.here, *numbers, *self.arguments, *_words(self.slots)]

    @classmethod
    def read(cls, words: Request) -> Self:
        rest = iter(words)
        mode, source, here, protocol, now_ms, count = islice(rest, 6)
        arguments = [*islice(rest, int(count))]
        return cls(mode, source, int(protocol), int(now_ms), here, arguments, _slots(rest))


class Outcome(NamedTuple):
    """The end of a script: its encoded reply, what it has logged, and its changes.

    :ivar unsupported: the names of the commands that it could not call, one on each line.
    """

    reply: bytes
    log: bytes = b""
    unsupported: bytes = b""
    slots: Sequence[Slot] = ()

    def words(self) -> Request:
        return [_DONE, self.reply, self.log, self.unsupported, *_words(self.slots)]

    @classmethod
    def read(cls, words: Request) -> Self:
        """:raises TooLarge: for `stopped`."""
        if words[0] == _STOPPED:
            raise TooLarge(words[1].decode())
        return cls(words[1], words[2], words[3], _slots(iter(words[4:])))


def stopped(why: str) -> Request:
    """In the place of an `Outcome`: the script has exceeded a limit, and changes nothing."""
    return [_STOPPED, why.encode()]


def _words(slots: Sequence[Slot]) -> Iterator[bytes]:
    for key, value, ttl_ms in slots:
        yield from (key, b"", _ABSENT) if value is None else (key, value, b"%d" % ttl_ms)


def _slots(words: Iterator[bytes]) -> list[Slot]:
    return [
        Slot(key, None, 0) if ttl == _ABSENT else Slot(key, value, int(ttl))
        for key, value, ttl in zip(words, words, words, strict=True)
    ]
