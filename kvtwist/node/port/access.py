"""Which commands a caller may send to a node.

Each connection gets the responders for the kind of its caller, so a command cannot escape this
check. The rights for keys are checked where a key gets its partition
(`kvtwist.node.requests.router`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NoReturn

from twisted.logger import Logger
from twisted.protocols import amp

from kvtwist.core.rights import Kind
from kvtwist.core.text import printable
from kvtwist.errors import Forbidden, Refused
from kvtwist.node.events import DETAIL_CHARACTERS_MAX, NodeEvents
from kvtwist.wire.commands import (
    BACKUP_COMMANDS,
    NEEDS,
    ChangeMap,
    OpenBackup,
    PinBackup,
    ReadPolicy,
)
from kvtwist.wire.connection.connection import Arguments, Connection, Responder, Responders
from kvtwist.wire.connection.request_tally import RequestTally
from kvtwist.wire.connection.requests import responders

_log = Logger(namespace="kvtwist.node")


def described(command: str) -> str:
    """The name of a command for people, who do not know those that only prepare theirs."""
    return {
        "OpenSession": "a write",
        "ReadTopology": "an admin command",
        "SampleLoad": "kvcli top",
        "NotePrefixDelete": "a prefix delete",
    }.get(command, command)


def refusing(
    not_served: Iterable[type[amp.Command]], why: str
) -> dict[type[amp.Command], Responder]:
    """Responders for commands that this kind of node does not serve."""

    def refuse(connection: Connection, arguments: Arguments) -> NoReturn:
        raise Refused(why)

    return dict.fromkeys(not_served, refuse)


def responders_by_kind(
    all_of_them: Mapping[type[amp.Command], Responder],
    events: NodeEvents,
    tallies: Mapping[type[amp.Command], RequestTally],
) -> dict[Kind, Responders]:
    """The responders for each kind of caller.

    :raises KeyError: when a command is missing in `NEEDS`.
    """
    return {
        kind: responders(
            {
                command: _for_kind(kind, command, responder, events)
                for command, responder in all_of_them.items()
            },
            tallies,
        )
        for kind in Kind
    }


def _for_kind(
    kind: Kind, command: type[amp.Command], responder: Responder, events: NodeEvents
) -> Responder:
    if kind < NEEDS[command]:
        return _refuse(command)
    if kind < Kind.NODE and command in (ChangeMap, OpenBackup, PinBackup):
        responder = _audited(command, responder, events)
    if command in (*BACKUP_COMMANDS, ReadPolicy) and kind < Kind.ADMIN:
        what = "reading revocations and settings" if command is ReadPolicy else "a backup"
        responder = _reading_all_keys(what, responder)
    has_forwarded = any(name == b"forwarded" for name, _ in command.arguments)
    return _at_first_hand(responder) if kind < Kind.NODE and has_forwarded else responder


def _refuse(command: type[amp.Command]) -> Responder:
    needed = f"{NEEDS[command].name.lower()}s"

    def refuse(connection: Connection, _: Arguments) -> NoReturn:
        raise Forbidden(
            f"{described(command.__name__)} is for {needed}, and this is the certificate of "
            f"{connection.principal}"
        )

    return refuse


def _reading_all_keys(what: str, responder: Responder) -> Responder:
    def respond(connection: Connection, arguments: Arguments) -> Any:
        if not connection.principal.reading.has_all:
            raise Forbidden(
                f"{what} needs the right to read all keys, and {connection.principal} lacks it: "
                "use a certificate of `kvcli cert client NAME --read=`"
            )
        return responder(connection, arguments)

    return respond


def _audited(command: type[amp.Command], responder: Responder, events: NodeEvents) -> Responder:
    """Let the log and the events name who changes or copies the cluster."""

    def respond(connection: Connection, arguments: Arguments) -> Any:
        who = connection.principal
        if command is ChangeMap:
            what = " ".join((arguments["change"], *arguments["subjects"][:8]))
            events.security("asked", who, what)
        elif arguments.get("pin") is not None:
            return responder(connection, arguments)  # `PinBackup` has named the caller
        else:
            numbers = arguments.get("numbers", [arguments.get("partition")])
            what = f"backup of partition {', '.join(map(str, numbers[:DETAIL_CHARACTERS_MAX]))}"
            events.security("asked", who, "backup")
        _log.info("{who} asks for: {what}", who=who, what=printable(what[:DETAIL_CHARACTERS_MAX]))
        return responder(connection, arguments)

    return respond


def _at_first_hand(responder: Responder) -> Responder:
    """Refuse requests that claim to come from another node."""

    def respond(connection: Connection, arguments: Arguments) -> Any:
        if arguments["forwarded"]:
            raise Forbidden(f"only nodes forward requests, and this is {connection.principal}")
        return responder(connection, arguments)

    return respond
