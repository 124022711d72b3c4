"""Joins a cluster that has been founded before: asks its members until their map lists this node.

The request names a result, so it may be repeated, also by another start of this node. The node then
saves the map. From that moment on it is a member like any other, and gets its share of the replicas
(`kvtwist.core.controller.planner`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.address import Address
from kvtwist.core.cluster.bootstrap import JoinRules
from kvtwist.core.cluster.cluster_version import Support
from kvtwist.core.cluster.groups import LEAVING
from kvtwist.core.cluster.meta import decode
from kvtwist.core.cluster.topology import Topology
from kvtwist.errors import ConfigurationError, KvtwistError, Refused, Unavailable
from kvtwist.node.membership.bootstrap import OnFatalError
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.peers import Peers
from kvtwist.wire.commands import REQUEST_TIMEOUT_MS, ChangeMap, ReadTopology, Status
from kvtwist.wire.survey import brief

PAUSE_SECONDS: Final = 0.2
ANSWER_SECONDS: Final = 5.0
LOG_SECONDS: Final = 5.0
REQUEST_MS: Final = REQUEST_TIMEOUT_MS + 1000
"""By then a request to join has ended, and the members have the map that it led to."""
SETTLED_MS: Final = 3000
"""By then a member that has stopped is silent."""

_log = Logger(namespace="kvtwist.node")


def arrive(cluster: Cluster, rules: JoinRules, topology: Topology) -> None:
    """Begin to work with a map that lists this node.

    :raises StorageError: when the map cannot be saved.
    """
    cluster.save_first_map(topology)
    rules.accept(topology.bootstrap_record)
    cluster.advance()


class Join:
    """Lets one node join.

    :param replaces: whether the node takes the place of a member whose disk is lost.
    :param on_fatal_error: called with the reason when the node can never join.
    """

    def __init__(
        self,
        reactor: Any,
        cluster: Cluster,
        rules: JoinRules,
        peers: Peers,
        support: Support,
        replaces: bool,
        on_fatal_error: OnFatalError,
    ) -> None:
        self._reactor = reactor
        self._cluster = cluster
        self._rules = rules
        self._support = support
        self._peers = peers
        self._replaces = replaces
        self._on_fatal_error = on_fatal_error
        self._joining: Deferred[None] | None = None

    def start(self) -> None:
        if self._cluster.topology is None:
            _log.info(
                "{me} at {address} bootstraps no cluster, and joins that of {members}",
                me=self._cluster.me.name,
                address=self._cluster.me.address,
                members=",".join(map(str, self._cluster.others)),
            )
            self._joining = Deferred.fromCoroutine(self._join())
            self._joining.addErrback(self._failed)

    def stop(self) -> None:
        if self._joining is not None:
            self._joining.cancel()

    async def _join(self) -> None:
        next_log = self._reactor.seconds() + LOG_SECONDS
        while True:
            for address in self._cluster.others:
                try:
                    topology = await self._ask(address)
                except Refused as error:
                    raise ConfigurationError(str(error)) from error
                except KvtwistError as error:
                    refused = self._peers.bulk(address).refused
                    if refused is not None and refused.reason == "name":
                        raise ConfigurationError(str(refused)) from error
                    self._note(address, error)
                else:
                    if topology is not None:
                        arrive(self._cluster, self._rules, topology)
                        return
            if self._reactor.seconds() >= next_log:
                next_log += LOG_SECONDS
                _log.info("cannot join yet: {why}", why=", ".join(self._cluster.waiting_for()))
            await deferLater(self._reactor, PAUSE_SECONDS, lambda: None)

    def _note(self, address: Address, error: KvtwistError) -> None:
        """`ChangeMap` names missing nodes only if the node has no cluster itself."""
        if isinstance(error, Unavailable) and error.waiting_for:
            self._rules.note_no_cluster(address)
        else:
            self._rules.note_unreachable(address, brief(error))

    async def _ask(self, address: Address) -> Topology | None:
        """Ask the member at *address*. Returns its map if that lists this node already."""
        me, link = self._cluster.me, self._peers.bulk(address)
        subjects = [me.name, me.identity, str(me.address), "replace" if self._replaces else ""]
        version = self._support.version
        request = {"change": "join", "subjects": subjects, "cluster_version": version}
        await link.call(ChangeMap, request, ANSWER_SECONDS)
        topology = await self._read_map(address)
        identities = {member.identity for member in topology.members}
        return topology if me.identity in identities else None

    async def _read_map(self, address: Address) -> Topology:
        answer = await self._peers.bulk(address).call(ReadTopology, {}, ANSWER_SECONDS)
        return decode(answer["topology"], answer["epoch"])

    def _failed(self, failure: Failure) -> None:
        if failure.check(CancelledError):
            return
        if failure.check(KvtwistError):
            self._on_fatal_error(failure.value)  # type: ignore[arg-type]
        else:
            _log.failure("a bug: this node does not join", failure)


class Rejoin(Join):
    """Lets a node whose data directory is an old copy take its own place, with a new identity.

    To the cluster, its disk is lost. The controller agrees only while each group has a majority
    without it. Until then the node keeps asking, and keeps its data for ``kvcli salvage``.

    :param old_map: the map in the copy.
    """

    def __init__(
        self,
        reactor: Any,
        cluster: Cluster,
        rules: JoinRules,
        peers: Peers,
        support: Support,
        old_map: Topology,
        uptime_ms: Callable[[], int],
        on_fatal_error: OnFatalError,
    ) -> None:
        super().__init__(reactor, cluster, rules, peers, support, True, on_fatal_error)
        self._uptime_ms = uptime_ms
        self._old_map = old_map
        self._asked_ms = 0  # an earlier process may have asked just before this one started

    async def _ask(self, address: Address) -> Topology | None:
        me, old_map = self._cluster.me, self._old_map
        topology = await self._read_map(address)
        if topology.cluster_id != old_map.cluster_id or topology.epoch < old_map.epoch:
            raise Unavailable("it has an earlier map, or that of another cluster")
        members = {member.identity: member for member in topology.members}
        if me.identity in members:
            return topology
        old = members.get(old_map.member(me.name).identity)
        if old is None and self._uptime_ms() - self._asked_ms < REQUEST_MS:
            raise Unavailable("its map may lack the result of the last request")
        if old is None:
            raise Refused(
                f"this data directory is an old copy, and {me.name} has been removed or replaced "
                "since: start it with its present --data-dir, or with --join and an empty one"
            )
        if old.address != me.address and await self._is_heard_by(address):
            raise Refused(
                f"this data directory is an old copy, and {me.name} runs at {old.address}: "
                "do not start the copy"
            )
        if old.state == LEAVING:
            raise Unavailable(f"{me.name} is leaving the cluster")
        self._asked_ms = self._uptime_ms()
        try:
            return await super()._ask(address)
        except Refused as error:
            raise Unavailable(str(error)) from error

    async def _is_heard_by(self, address: Address) -> bool:
        """Whether the member at *address* hears another process under the name of this node."""
        status = await self._peers.bulk(address).call(Status, {}, ANSWER_SECONDS)
        is_settled = min(self._uptime_ms(), status["uptime_ms"]) > SETTLED_MS
        return is_settled and self._cluster.me.name not in status["silent"]
