"""Which commands a caller may send to a node.

Each connection gets the responders for the kind of its caller, so a command cannot escape this
check. The rights for keys are checked where a key gets its partition
(`kvtwist.node.requests.router`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NoReturn

from twisted.logger import Logger
from twisted.protocols import amp

from kvtwist.core.rights import Kind
from kvtwist.core.text import printable
from kvtwist.errors import Forbidden
from kvtwist.wire.commands import NEEDS, ChangeMap, OpenBackup
from kvtwist.wire.connection.connection import Arguments, Connection, Responder, Responders
from kvtwist.wire.connection.requests import responders

_LENGTH_MAX: Final = 200
"""Of a line in the log, in characters."""

_log = Logger(namespace="kvtwist.node")


def responders_by_kind(
    all_of_them: Mapping[type[amp.Command], Responder],
) -> dict[Kind, Responders]:
    """The responders for each kind of caller.

    :raises KeyError: when a command is missing in `NEEDS`.
    """
    return {
        kind: responders(
            {
                command: _for_kind(kind, command, responder)
                for command, responder in all_of_them.items()
            }
        )
        for kind in Kind
    }


def _for_kind(kind: Kind, command: type[amp.Command], responder: Responder) -> Responder:
    if kind < NEEDS[command]:
        return _refuse(command)
    if NEEDS[command] is Kind.ADMIN and kind is Kind.ADMIN:
        responder = _logged(command, responder)
    has_forwarded = any(name == b"forwarded" for name, _ in command.arguments)
    return _at_first_hand(responder) if kind < Kind.NODE and has_forwarded else responder


def _refuse(command: type[amp.Command]) -> Responder:
    needed = f"{NEEDS[command].name.lower()}s"

    def refuse(connection: Connection, _: Arguments) -> NoReturn:
        raise Forbidden(
            f"{command.__name__} is for {needed}, and this is the certificate of "
            f"{connection.principal}"
        )

    return refuse


def _logged(command: type[amp.Command], responder: Responder) -> Responder:
    """Let the log name the admins who change or copy the cluster."""
    if command not in (ChangeMap, OpenBackup):
        return responder

    def respond(connection: Connection, arguments: Arguments) -> Any:
        what = (
            " ".join((arguments["change"], *arguments["subjects"][:8]))
            if command is ChangeMap
            else f"backup of partition {arguments['partition']}"
        )
        _log.info(
            "{who} asks for: {what}", who=connection.principal, what=printable(what[:_LENGTH_MAX])
        )
        return responder(connection, arguments)

    return respond


def _at_first_hand(responder: Responder) -> Responder:
    """Refuse requests that claim to come from another node."""

    def respond(connection: Connection, arguments: Arguments) -> Any:
        if arguments["forwarded"]:
            raise Forbidden(f"only nodes forward requests, and this is {connection.principal}")
        return responder(connection, arguments)

    return respond
