"""Declares each command that works on a view, and turns a request into a call of it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from kvtwist.proxies.redis.commands import keys, strings
from kvtwist.proxies.redis.commands.arguments import EX, EXAT, PX, PXAT, Databases, check_arity
from kvtwist.proxies.redis.commands.lcs import lcs
from kvtwist.proxies.redis.commands.unsupported import Unsupported
from kvtwist.proxies.redis.resp import Error, Reply, Request, text_of
from kvtwist.proxies.redis.view import View

_NONE, _ONE, _TWO, _ALL, _PAIRS = slice(0), slice(1), slice(2), slice(None), slice(0, None, 2)


class Command(NamedTuple):
    """What the proxy knows of a command.

    :ivar arity: as for `check_arity`.
    :ivar keys: which arguments of *function* are keys.
    :ivar arguments: makes those arguments, if they name a database.
    """

    arity: int
    function: Callable[..., Reply]
    writes: bool
    keys: slice = _ONE
    arguments: Callable[..., list[bytes]] | None = None


class Call(NamedTuple):
    """A command with its arguments. That of a script returns a Deferred of its reply."""

    function: Callable[..., Any]
    arguments: Sequence[bytes] = ()
    keys: Sequence[bytes] = ()
    writes: bool = False

    def run(self, view: View) -> Any:
        try:
            return self.function(view, *self.arguments)
        except Error as error:
            return error.with_traceback(None)


_reads, _writes = partial(Command, writes=False), partial(Command, writes=True)

COMMANDS: Final[dict[bytes, Command]] = {
    b"append": _writes(3, strings.append),
    b"decr": _writes(2, strings.decrby),
    b"decrby": _writes(3, strings.decrby),
    b"get": _reads(2, strings.get),
    b"getdel": _writes(2, strings.getdel),
    b"getex": _writes(-2, strings.getex),
    b"getrange": _reads(4, strings.getrange),
    b"getset": _writes(3, strings.getset),
    b"incr": _writes(2, strings.incrby),
    b"incrby": _writes(3, strings.incrby),
    b"incrbyfloat": _writes(3, strings.incrbyfloat),
    b"lcs": _reads(-3, lcs, keys=_TWO),
    b"mget": _reads(-2, strings.mget, keys=_ALL),
    b"mset": _writes(-3, strings.mset, keys=_PAIRS),
    b"msetnx": _writes(-3, strings.msetnx, keys=_PAIRS),
    b"psetex": _writes(4, partial(strings.setex, "psetex", PX)),
    b"set": _writes(-3, strings.set_),
    b"setex": _writes(4, partial(strings.setex, "setex", EX)),
    b"setnx": _writes(3, strings.msetnx),
    b"setrange": _writes(4, strings.setrange),
    b"strlen": _reads(2, strings.strlen),
    b"substr": _reads(4, strings.getrange),
    b"copy": _writes(-3, keys.copy, keys=_TWO, arguments=keys.copy_arguments),
    b"del": _writes(-2, keys.delete, keys=_ALL),
    b"exists": _reads(-2, keys.exists, keys=_ALL),
    b"expire": _writes(-3, partial(keys.expire, "expire", EX)),
    b"expireat": _writes(-3, partial(keys.expire, "expireat", EXAT)),
    b"expiretime": _reads(2, partial(keys.ttl, EXAT)),
    b"move": _writes(3, keys.move, keys=_TWO, arguments=keys.move_arguments),
    b"persist": _writes(2, keys.persist),
    b"pexpire": _writes(-3, partial(keys.expire, "pexpire", PX)),
    b"pexpireat": _writes(-3, partial(keys.expire, "pexpireat", PXAT)),
    b"pexpiretime": _reads(2, partial(keys.ttl, PXAT)),
    b"pttl": _reads(2, partial(keys.ttl, PX)),
    b"rename": _writes(3, keys.rename, keys=_TWO),
    b"renamenx": _writes(3, keys.renamenx, keys=_TWO),
    b"touch": _reads(-2, keys.exists, keys=_ALL),
    b"ttl": _reads(2, partial(keys.ttl, EX)),
    b"type": _reads(2, keys.type_),
    b"unlink": _writes(-2, keys.delete, keys=_ALL),
    b"echo": _reads(2, keys.echo, keys=_NONE),
    b"ping": _reads(-1, keys.ping, keys=_NONE),
    b"time": _reads(1, keys.time, keys=_NONE),
}


def bind(request: Request, databases: Databases, here: bytes) -> Call:
    """:param here: the prefix of the selected database.
    :raises Error: for what makes Redis discard a ``MULTI``. Other errors come from the call.
    """
    name, arguments = request[0].lower(), request[1:]
    command = COMMANDS.get(name)
    if command is None:
        raise Unsupported(
            f"ERR unknown command '{text_of(request[0][:64])}': kvtwist serves strings, keys, "
            "transactions and scripts, but no other data types and no pub/sub",
            name,
        )
    if len(request) != command.arity:
        check_arity(name.decode(), command.arity, len(request))
    if command.arguments is None:
        arguments[command.keys] = [here + key for key in arguments[command.keys]]
    else:
        try:
            arguments = command.arguments(databases, here, *arguments)
        except Error as error:
            return answered(error)
    return Call(command.function, arguments, arguments[command.keys], command.writes)


def answered(reply: Reply) -> Call:
    """A call whose reply is known."""
    return Call(lambda _: reply)
