"""The certificates that a node refuses.

A revocation is committed before any node hears of it, and it is for ever. So, unlike the rest of a
map, it may take effect before it is saved, and from any source in any order.

Rule 1. A node refuses a certificate from the moment at which it hears of the revocation.

Rule 2. Members tell each other all revocations in `Hello`. So a node that was away knows them
before it can forward a request or reach a quorum.

Rule 3. A node saves them beside its store, which may be full (`kvtwist.storage.revocations`). It
confirms only those that are on its disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.cluster.policy import REVOKED_MAX, SERIAL
from kvtwist.core.cluster.topology import Topology
from kvtwist.errors import StorageError
from kvtwist.node.membership.cluster import Cluster
from kvtwist.storage.opening import Storage
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.tls import Tls

_log = Logger(namespace="kvtwist.node")


class Revocations:
    """The revoked certificates that a node knows of. The revocations in the data directory are in
    force once this object exists.

    :raises StorageError: when they cannot be read.

    :ivar serials: all that this node has heard of.
    :ivar on_change: must close the connections that *tls* refuses now.
    """

    def __init__(self, cluster: Cluster, storage: Storage, tls: Tls | None) -> None:
        directory = storage.directory
        self._cluster = cluster
        self._tls = tls
        self._file = directory.revocations
        self._worker = storage.side_worker if tls is not None else None
        self._in_file = self._file.read()
        if damage := self._file.damage():
            _log.warn(
                "{damage}. This node gets them again from its map and the other members: check "
                "the disk, and run kvcli cert revoked",
                damage=damage,
            )
        self.serials: frozenset[str] = frozenset()
        self.on_change: Callable[[Tls], None] = lambda _: None
        self._enforce(self._in_file.union((directory.topology or directory.first_policy).revoked))

    def start(self, topology: Topology) -> None:
        """The node has its first map. Take the space for the file while there is some."""
        self._enforce(topology.revoked)
        self._save()

    def stop(self) -> Deferred[None]:
        worker, self._worker = self._worker, None
        return succeed(None) if worker is None else worker.stop()

    @property
    def saved(self) -> frozenset[str]:
        """The serial numbers whose revocation is in force, and will be after a restart."""
        return self._in_file.union(self._cluster.founded().revoked)

    def hear(self, serials: Iterable[str]) -> None:
        if self._enforce(serials):
            self._save()

    def added_to(self, mine: Handshake) -> Handshake:
        """For another node."""
        return replace(mine, revoked=" ".join(sorted(self.serials)).encode())

    def greeted(self, theirs: Handshake) -> None:
        if theirs.revoked and self._cluster.has_member(theirs):
            serials = theirs.revoked.decode("ascii", "replace").split(" ", REVOKED_MAX)
            if len(self.serials.union(serials)) <= REVOKED_MAX:
                self.hear(serials)

    def _enforce(self, serials: Iterable[str]) -> bool:
        """Returns whether any is new."""
        new = {*filter(SERIAL.fullmatch, {*serials} - self.serials)}
        self.serials |= new
        if new and self._tls is not None:
            self._tls.revoked |= {int(serial, 16) for serial in new}
            self.on_change(self._tls)
        return bool(new)

    def _save(self) -> None:
        """It is not repeated after an error: the node saves the map as soon as it can."""

        def write() -> frozenset[str]:
            serials = self.serials
            self._file.add(serials)
            return serials

        if self._worker is not None:
            self._worker.do(write).addCallbacks(self._written, _not_written)

    def _written(self, serials: frozenset[str]) -> None:
        self._in_file = serials


def _not_written(failure: Failure) -> None:
    failure.trap(StorageError)
    _log.warn("revocations are saved only with the map: {error}", error=failure.value)
