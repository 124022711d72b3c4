"""Which commands count in metrics and status, and as what.

A command counts unless it is listed here, and it is a read unless it is a write. The connection
does the counting (`kvtwist.wire.connection.requests`), so a responder cannot forget it.
"""

from __future__ import annotations

from typing import Final

from twisted.protocols import amp

from kvtwist.core.rights import Kind
from kvtwist.wire import commands
from kvtwist.wire.connection.connection import Arguments
from kvtwist.wire.connection.request_tally import RequestTally

_NO_LOAD: Final = (
    commands.Hello,
    commands.Ping,
    commands.Tunnel,
    commands.Unpark,
    commands.Fragment,
    commands.DescribeTopology,
    commands.GetEpoch,
    commands.ReadClock,
    commands.ReadTopology,
    commands.Status,
    commands.DescribeReplicas,
    commands.DescribeDisks,
    commands.ReadEvents,
    commands.SampleLoad,
    commands.NotePrefixDelete,
)
"""The upkeep of connections, and monitoring. An idle cluster has these, too."""
_NO_DATA: Final = (commands.OpenSession, commands.ChangeMap)
"""They are in the metrics, but neither reads nor writes."""


class Tallies:
    """The requests of clients that a node has answered since its start.

    :ivar by_command: two commands can share a tally.
    :ivar by_label: by the label ``command`` of the metrics.
    """

    def __init__(self) -> None:
        self._own = {
            command: RequestTally()
            for command, kind in commands.NEEDS.items()
            if kind < Kind.NODE and command not in (*_NO_LOAD, commands.ObserveKeys)
        }
        self.by_label = {command.__name__: tally for command, tally in self._own.items()}
        self.by_command: dict[type[amp.Command], RequestTally] = {
            **self._own,
            commands.ObserveKeys: self._own[commands.GetMany],  # both are `Client.get_many`
        }

    def status(self) -> Arguments:
        """The fields ``reads``, ``writes`` and ``durations`` of `kvtwist.wire.commands.Status`."""
        data = {command: tally for command, tally in self._own.items() if command not in _NO_DATA}
        writes = sum(tally.count for command, tally in data.items() if command in commands.WRITES)
        durations = [tally.durations().counts for tally in data.values()]
        return {
            "reads": sum(tally.count for tally in data.values()) - writes,
            "writes": writes,
            "durations": [*map(sum, zip(*durations, strict=True))],
        }
