"""Takes a node from its cluster map to a later one: first on its disk, then in memory."""

from __future__ import annotations

from collections.abc import Callable

from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.cluster.topology import Topology
from kvtwist.errors import HelloRefused, KvtwistError
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.peers import Peers
from kvtwist.node.membership.revocations import Revocations
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.storage.directory import NODE_MARK, put_map, read_map
from kvtwist.storage.engine import Batch
from kvtwist.storage.opening import Storage
from kvtwist.storage.store import StoreCondition

_log = Logger(namespace="kvtwist.node")


class MapFollower:
    """:param on_fatal_error: called when this node is no longer a member."""

    def __init__(
        self,
        cluster: Cluster,
        peers: Peers,
        storage: Storage,
        host: ReplicaHost,
        revocations: Revocations,
        on_fatal_error: Callable[[KvtwistError], None],
    ) -> None:
        self._cluster = cluster
        self._peers = peers
        self._directory = storage.directory
        self._store = storage.store
        self._host = host
        self._revocations = revocations
        self._on_fatal_error = on_fatal_error
        self._is_saving = self._is_stopped = False
        self._store.on_reopened(self._store_reopened)

    def start(self) -> None:
        self._peers.on_refusal = self._refused

    def stop(self) -> None:
        """Ignore the maps that are still on their way, because the store closes."""
        self._is_stopped = True

    def follow(self, topology: Topology) -> None:
        """Save a map if it is later than that of this node, and then work with it.

        One synced batch has the map, deletes the replicas that have ended, and begins the new ones.
        So the map on a disk always says which replicas the disk has (M3). If the disk is full, the
        node stays with its map, and gets the later one again. Revocations wait for no disk.
        """
        self._revocations.hear(topology.revoked)
        if self._is_stopped or self._is_saving or not self._is_later(topology):
            return
        try:
            self._cluster.check_membership(topology)
        except KvtwistError as error:
            self._on_fatal_error(error)
            return
        if self._store.condition is not StoreCondition.OPEN or not self._host.can_follow(topology):
            return
        self._is_saving = True
        batch = Batch()
        put_map(batch, topology)
        added = self._host.change_replicas(topology, batch)
        mark = self._directory.map_watermark(topology.epoch)
        saving = self._store.write(batch, sync=True, watermarks={NODE_MARK: mark})
        saving.addCallbacks(self._saved, _ignore_errors, (topology, added))
        saving.addErrback(lambda failure: _log.failure("a bug: a map is not followed", failure))
        saving.addBoth(self._saving_ended)

    def _is_later(self, topology: Topology) -> bool:
        saved = self._cluster.saved
        return saved is not None and topology.epoch > saved.epoch

    def _saved(self, _: None, topology: Topology, added: list[int]) -> None:
        self._host.work_with(topology, added)
        self._cluster.follow(topology)
        self._host.replicas.add(added)

    def _saving_ended(self, _: object) -> None:
        self._is_saving = False

    def _store_reopened(self) -> None:
        """The disk has free space again. It may have a later map than this node, because the
        outcome of the last writes was unknown."""
        saved = read_map(self._directory.engine)
        if saved is not None and self._is_later(saved):
            self._host.work_with(saved)
            self._cluster.follow(saved)
        self._host.reload()

    def _refused(self, refusal: HelloRefused) -> None:
        """If another disk has the place of this one, no member accepts a connection from here. So
        this node may get no later map, and then learns that from the refusal."""
        try:
            self._cluster.check_replaced(refusal, self._host.is_alive)
        except KvtwistError as error:
            self._on_fatal_error(error)


def _ignore_errors(failure: Failure) -> None:
    failure.trap(KvtwistError)
