"""Brings requests for another map of the cluster to the controller, the leader of the meta group.

Any node accepts them. If the leader is not known, the node asks the voters of the meta group, one
after the other, and silent ones last. Requests name a result. So they can be repeated until there
is an answer.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.task import deferLater
from twisted.protocols import amp

from kvtwist.core.cluster.cluster_version import FIRST_VERSION, Support
from kvtwist.core.cluster.groups import META
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller import members
from kvtwist.core.controller.seen import Seen
from kvtwist.errors import KvtwistError, NotDone, NotLeader, OutcomeUnknown, Refused, Unavailable
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.peers import Peers
from kvtwist.wire.commands import REQUEST_TIMEOUT_MS, REQUEST_TIMEOUT_MS_MAX, ChangeMap
from kvtwist.wire.connection.connection import Arguments, Connection, Responder

PAUSE_SECONDS: Final = 0.1

Change = Callable[[Callable[[Topology, Seen], Topology]], Deferred[None]]
"""`kvtwist.node.controller.meta_group.MetaGroup.change`."""


class MapRequests:
    """The responder of `ChangeMap`.

    :param change: carries out a request, if this node is the controller.
    :param is_alive: whether a member is not silent.
    :param seconds: a monotonic clock.
    """

    def __init__(
        self,
        reactor: Any,
        cluster: Cluster,
        peers: Peers,
        change: Change,
        is_alive: Callable[[str], bool],
        seconds: Callable[[], float],
    ) -> None:
        self._reactor = reactor
        self._cluster = cluster
        self._peers = peers
        self._change = change
        self._is_alive = is_alive
        self._seconds = seconds

    def responders(self) -> Mapping[type[amp.Command], Responder]:
        return {ChangeMap: self._respond}

    def _respond(self, _: Connection, arguments: Arguments) -> Deferred[Arguments]:
        timeout_ms = min(arguments["timeout_ms"] or REQUEST_TIMEOUT_MS, REQUEST_TIMEOUT_MS_MAX)
        deadline = self._seconds() + timeout_ms / 1000
        if arguments["forwarded"]:
            return Deferred.fromCoroutine(self._change_here(arguments, deadline))
        return Deferred.fromCoroutine(self._find_controller(arguments, deadline))

    async def _find_controller(self, arguments: Arguments, deadline: float) -> Arguments:
        """Ask one member after the other, and those first that others have named.

        If the disk of this node is full, its map may be old and lack the controller. Then the
        member that has named the controller passes the request on.
        """
        problem: KvtwistError = Unavailable("the time is up")
        may_be_done = False
        names = [self._cluster.me.name]
        guides: set[str] = set()
        while self._seconds() < deadline:
            if not names:
                await deferLater(self._reactor, PAUSE_SECONDS, lambda: None)
                voters = self._cluster.founded().groups[META].members
                names = sorted(voters, key=self._is_alive, reverse=True)
            name = names.pop(0)
            try:
                return await self._ask(name, arguments, deadline, name not in guides)
            except Refused as error:
                if may_be_done:
                    why = f"the change may have been made, and cannot be repeated: {error}"
                    raise OutcomeUnknown(why) from error
                raise
            except NotLeader as error:
                problem = error
                if error.leader:
                    known = {member.name for member in self._cluster.founded().members}
                    if error.leader not in known:
                        guides.add(name)
                    following = error.leader if error.leader in known else name
                    names = [following, *(each for each in names if each != following)]
            except (NotDone, OutcomeUnknown) as error:
                problem = error
                may_be_done = may_be_done or isinstance(error, OutcomeUnknown)
        kind = OutcomeUnknown if may_be_done else Unavailable
        raise kind(
            f"no member has changed the map of the cluster in time: {problem}. A change needs a "
            "majority of the meta group, and kvcli status shows which members are missing"
        )

    async def _ask(
        self, name: str, arguments: Arguments, deadline: float, is_last: bool
    ) -> Arguments:
        """:param is_last: whether that member must not pass the request on."""
        if name == self._cluster.me.name:
            return await self._change_here(arguments, deadline)
        left_seconds = max(0.001, deadline - self._seconds())
        try:
            member = self._cluster.founded().member(name)
        except KeyError:  # while another one was asked
            raise Unavailable(f"{name} has left the cluster") from None
        link = self._peers.to(member, is_bulk=True)
        forwarded = arguments | {"forwarded": is_last, "timeout_ms": int(left_seconds * 1000) + 1}
        return await link.call(ChangeMap, forwarded, left_seconds)

    async def _change_here(self, arguments: Arguments, deadline: float) -> Arguments:
        name, subjects = arguments["change"], arguments["subjects"]
        support = Support(arguments.get("cluster_version") or FIRST_VERSION)
        done = self._change(
            lambda topology, seen: members.change(topology, name, subjects, seen, support)
        )
        try:
            await done.addTimeout(max(0.001, deadline - self._seconds()), self._reactor)
        except TimeoutError:
            raise OutcomeUnknown("the map of the cluster has not changed in time") from None
        return {}
