"""This node's part in the meta group, which stores the map of the cluster.

* **Each voter** follows the latest map that its replica has applied. The other nodes learn of it by
  `Gossip`.
* **The leader** is the *controller*: only it changes the map. It writes the new map on the
  condition that no other one was written since (M1). If that fails, or the outcome is unknown, it
  begins again with the latest map. It never sends the same map twice.

The map changes for three reasons:

1. A member has moved to another address. The leader knows that because it hears the member there
   (`kvtwist.node.membership.cluster`).
2. Somebody has asked for it (`kvtwist.core.controller.members`).
3. It follows from what the members report (`kvtwist.core.controller.planner`).

Partitions elect leaders and serve requests without the meta group, except during a switch of the
layout. A node whose replica of the meta group has stopped goes on with the map that it has.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.cluster.groups import META
from kvtwist.core.cluster.meta import TOPOLOGY_KEY, decode, encode
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller.planner import next_map
from kvtwist.core.controller.seen import Seen
from kvtwist.core.state.answers import Answer, Written
from kvtwist.core.state.commands import NO_SESSION, Command, Write
from kvtwist.core.state.operations import Put
from kvtwist.core.state.records import FoundRecord
from kvtwist.errors import (
    ConfigurationError,
    KvtwistError,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
)
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.replication.serving.partition import Partition

REQUESTS_MAX: Final = 100
"""So many requests for another map can wait."""

Edit: TypeAlias = Callable[[Topology, Seen], Topology]
"""Returns the wanted map; the same one if everything is so already."""

_log = Logger(namespace="kvtwist.node")


class MetaGroup:
    """The map of one node, and the one in the meta group.

    :param replica: returns this node's replica of the meta group; ``None`` if there is none, or it
        has stopped.
    :param follow: called with a later map.
    :param on_fatal_error: called if this release cannot read the map.
    :param seen: returns what the controller sees.

    :ivar written: the last map that this node has committed on request. It follows it later.
    """

    def __init__(
        self,
        cluster: Cluster,
        replica: Callable[[], Partition | None],
        follow: Callable[[Topology], None],
        on_fatal_error: Callable[[KvtwistError], None],
        seen: Callable[[], Seen],
    ) -> None:
        self._cluster = cluster
        self._replica = replica
        self._follow = follow
        self._on_fatal_error = on_fatal_error
        self._seen = seen
        self.written: Topology | None = None
        self._is_busy = False
        self._requests: dict[Deferred[None], Edit] = {}

    def change(self, edit: Edit) -> Deferred[None]:
        """Ask for another map. Fires when it is committed.

        :raises NotLeader: when this node is not the controller.
        """
        self._check_leads()
        if len(self._requests) >= REQUESTS_MAX:
            raise Overloaded(f"{REQUESTS_MAX} changes of the cluster are waiting: try again later")

        def forget(done: Deferred[None]) -> None:
            self._requests.pop(done, None)

        done: Deferred[None] = Deferred(forget)
        self._requests[done] = edit
        self.check()
        return done

    def _check_leads(self) -> None:
        replica, me = self._replica(), self._cluster.me.name
        if replica is None or not replica.leads:
            group = self._cluster.founded().groups[META]
            leader = group.member_of(replica.raft.leader) if replica is not None else None
            raise NotLeader(f"{me} does not control the map of the cluster", leader=leader or "")

    def check(self) -> None:
        """Read a later map, or write one. Called regularly.

        The map is the only record of the group, so the version of the latest change is its epoch.
        """
        replica, saved = self._replica(), self._cluster.saved
        if self._is_busy or saved is None:
            return
        if self._requests and (replica is None or not replica.leads):
            self._fail_requests()
        if replica is None:
            return
        epoch = replica.revision
        if epoch > saved.epoch:
            self._begin(replica.read(TOPOLOGY_KEY).addCallback(self._found))
        elif not replica.leads:
            return
        elif epoch == 0:
            self._begin(self._write(replica, saved, epoch))
        elif epoch == saved.epoch and self._requests:
            # Another leader may know a later map: a request must not be answered by an old one.
            self._begin(replica.read(TOPOLOGY_KEY).addCallback(self._answer_requests, replica))
        elif epoch == saved.epoch:
            current = self._cluster.founded()
            wanted = next_map(current, self._seen()) or current
            if wanted is not saved:
                self._begin(self._write(replica, wanted, epoch))

    def _answer_requests(
        self, record: FoundRecord | None, replica: Partition
    ) -> Deferred[None] | None:
        """*record* has the map of this moment. Write the first other map that is wanted."""
        saved = self._cluster.saved
        if record is None or saved is None or record[1] != saved.epoch:
            self._found(record)
            return None
        current = self._cluster.founded()
        for done, edit in [*self._requests.items()]:
            try:
                wanted = edit(current, self._seen())
            except Exception as error:  # it concerns this request only, even if it is a bug
                del self._requests[done]
                done.errback(error)
                continue
            if wanted is not current:
                return self._write(replica, wanted, saved.epoch, done)
            del self._requests[done]
            done.callback(None)
        return None

    def _write(
        self,
        replica: Partition,
        topology: Topology,
        epoch: int,
        done: Deferred[None] | None = None,
    ) -> Deferred[None]:
        """:param done: the request for this map. If it is not written, the request stays."""
        writing = replica.propose(self._write_command(replica, topology, epoch))

        def answered(answer: Answer) -> None:
            if isinstance(answer, Written) and done in self._requests:
                self.written = replace(topology, epoch=replica.revision)
                del self._requests[done]
                done.callback(None)

        def lost(failure: Failure) -> Failure:
            # If it stayed, a later refusal would say that nothing was done.
            if failure.check(OutcomeUnknown) and done in self._requests:
                del self._requests[done]
                done.errback(failure)
            return failure

        return writing.addCallbacks(answered, lost)

    def _fail_requests(self) -> None:
        """Another node is the controller now. It may have the maps that these requests led to."""
        requests, self._requests = self._requests, {}
        error = OutcomeUnknown("another node controls the map of the cluster now: ask again")
        for done in requests:
            done.errback(error)

    def _write_command(
        self, replica: Partition, topology: Topology, epoch: int
    ) -> Callable[[int], Command]:
        """Write *topology* only if the group still has the map of *epoch*; 0: if it has none.
        Another leader may have written one in the meantime."""
        put = Put(TOPOLOGY_KEY, encode(topology), version=epoch)
        generation = replica.log.generation
        return lambda stamp_ms: Write(stamp_ms, generation, NO_SESSION, 0, 0, (put,))

    def _found(self, record: FoundRecord | None) -> None:
        if record is not None:
            value, epoch, _ = record
            self._follow(decode(value, epoch))

    def _begin(self, work: Deferred[Any]) -> None:
        self._is_busy = True
        work.addErrback(self._failed)
        work.addBoth(self._ended)

    def _ended(self, _: object) -> None:
        self._is_busy = False

    def _failed(self, failure: Failure) -> None:
        """There is no leader now, or the answer was lost: the next check begins again."""
        if isinstance(failure.value, ConfigurationError):
            self._on_fatal_error(failure.value)
        elif not isinstance(failure.value, KvtwistError):
            _log.failure("a bug in the meta group", failure)
