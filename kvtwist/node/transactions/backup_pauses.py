"""Lets a backup find a moment without transactions (`kvtwist.cli.files.backup_cut`).

A pause only helps the backup to get there: no backup is wrong because a pause has ended early. So a
node decides alone, and in favour of transactions. No request extends a pause, and after a pause
none begins for as long as it has lasted.
"""

from __future__ import annotations

from typing import Final
from weakref import WeakSet

from twisted.internet.defer import Deferred, gatherResults
from twisted.protocols import amp

from kvtwist.core.cluster.groups import is_seal
from kvtwist.errors import Unavailable
from kvtwist.node.replication.serving.group_log import SWITCHING
from kvtwist.node.requests.backup_server import check_partitions
from kvtwist.node.requests.router import Router
from kvtwist.node.transactions.coordinator import Coordinator
from kvtwist.wire.commands import PauseTransactions, SurveyTransactions
from kvtwist.wire.connection.connection import Arguments, Connection, Responder

PAUSE_SECONDS_MAX: Final = 1.0


class Pauses:
    """The responder of the commands that come before and after `PinBackup`."""

    def __init__(self, router: Router, coordinator: Coordinator) -> None:
        self._router = router
        self._coordinator = coordinator
        self._began = float("-inf")
        self._holders: set[Connection] = set()
        self._watched: WeakSet[Connection] = WeakSet()

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {PauseTransactions: self._pause, SurveyTransactions: self._survey}

    def _pause(self, connection: Connection, arguments: Arguments) -> Arguments:
        if not arguments["paused"]:
            self._release(connection)
            return {}
        now, until = self._router.seconds(), self._coordinator.paused_until
        if now >= until:
            if now - until < until - self._began:
                return {}
            self._began = now
            self._coordinator.pause(now + PAUSE_SECONDS_MAX)
            self._holders.clear()
        self._holders.add(connection)
        if connection not in self._watched:
            self._watched.add(connection)
            connection.when_lost(lambda _: self._release(connection))
        return {}

    def _release(self, connection: Connection) -> None:
        if self._holders == {connection}:
            coordinator = self._coordinator
            coordinator.paused_until = min(coordinator.paused_until, self._router.seconds())
        self._holders.discard(connection)

    def _survey(self, connection: Connection, arguments: Arguments) -> Deferred[Arguments]:
        numbers = arguments["numbers"]
        check_partitions(self._router, connection, numbers)

        replicas = [self._coordinator.leading_replica(number) for number in numbers]
        if any(
            is_seal(each.log.generation) for each in replicas
        ):  # layout successors may repeat these terms
            raise Unavailable(SWITCHING)
        answer = {
            "terms": [each.raft.term for each in replicas],
            "indexes": [each.transactions.latest for each in replicas],
            "applied": [each.log.applied_index for each in replicas],
            "counts": [self._coordinator.count_open(each) for each in replicas],
        }
        rounds = [each.catch_up() for each in replicas if arguments["confirmed"]]
        return gatherResults(rounds, consumeErrors=True).addCallbacks(
            lambda _: answer, lambda failure: failure.value.subFailure
        )
