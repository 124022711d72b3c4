"""What this node knows about itself and its cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from twisted.logger import Logger

from kvtwist.core.address import Address, parse_address
from kvtwist.core.cluster.bootstrap import BootstrapRules, BootstrapView, JoinRules
from kvtwist.core.cluster.groups import LEAVING
from kvtwist.core.cluster.policy import DEFAULT_POLICY, Policy
from kvtwist.core.cluster.topology import (
    Member,
    Topology,
    check_zone,
)
from kvtwist.errors import ConfigurationError, HasLeft, HelloRefused, Unavailable
from kvtwist.wire.handshake import Handshake

_log = Logger(namespace="kvtwist.node")


class Cluster:
    """The map of the cluster, once it is founded, and where the members are now.

    **A member may return at another address.** It calls the others, who recognize it by its name
    and its identity. From then on they call it where it is now, although the map has its earlier
    address. The map follows (`kvtwist.node.controller.meta_group`). It learns of zones in the same
    way.

    :param peers: ``--peers`` or ``--join``. Once the node belongs to a cluster, these are only more
        addresses to call.
    :param rules: by which the node gets its cluster, and which say what it waits for until then.
    :param zone: of this node. If it is empty, the map keeps the one that it has.
    :param saved: the map in the data directory; ``None`` if there is none.
    :param save_first_map: saves the first map durably. It returns before any other node learns of
        the bootstrap.
    :param first_policy: for the first map. All founders have the same, from the same backup.
    :param rolled_back: the evidence that its data directory is an old copy, if it is one. The node
        then joins with a new identity.

    :ivar me: this node.
    :ivar rolled_back: empty once it has joined.
    :ivar saved: the latest map that this node has saved; ``None`` until the cluster is founded.
    :ivar topology: the same map, with the addresses and zones that the members have now.
    """

    def __init__(
        self,
        me: Member,
        peers: Iterable[Address],
        rules: BootstrapRules | JoinRules,
        *,
        zone: str = "",
        saved: Topology | None = None,
        save_first_map: Callable[[Topology], None] = lambda _: None,
        rolled_back: str = "",
        first_policy: Policy = DEFAULT_POLICY,
    ) -> None:
        self.me = me
        self.zone = zone
        self.rolled_back = rolled_back
        self.saved = saved
        self.topology: Topology | None = None
        self._latest_members: tuple[Member, ...] = ()  # of the last map seen, saved or not
        self._peers = tuple(sorted(peers))
        self._rules = rules
        self._first_policy = first_policy
        self._save_first_map = save_first_map
        self._heard = {me.name: (me.address, zone)}
        self._when_founded: list[Callable[[Topology], None]] = []
        self._when_changed: list[Callable[[Topology], None]] = []

    def check_reachable(self) -> None:
        """Check a node that returns or joins. Members on other machines would look for a loopback
        address on their own machine.

        :raises ConfigurationError: when the other members cannot reach its address.
        """
        known = self.saved.members if self.saved is not None else ()
        members = tuple(each.address for each in known if each.name != self.me.name)
        elsewhere = [each for each in self.listed or members if not each.is_loopback]
        if self.me.address.is_loopback and elsewhere:
            raise ConfigurationError(
                f"{self.me.name} is at {self.me.address}, where only programs on its own machine "
                f"reach it, and another member at {elsewhere[0]}: start it with --addr=HOST:PORT "
                "or --advertise=HOST:PORT"
            )

    def advance(self) -> None:
        """Begin to work with the cluster, if the rules have its record now. Those of a node that
        returns, or has no other founders, have it from the start.

        :raises StorageError: when the first map cannot be saved.
        """
        record = self._rules.record
        if record is None or self.topology is not None:
            return
        if self.saved is None:
            self.save_first_map(self._first_policy.applied_to(record.topology()))
        self.topology = self._as_heard()
        for notify in self._when_founded:
            notify(self.topology)

    def save_first_map(self, topology: Topology) -> None:
        """:raises StorageError: when it cannot be saved."""
        self._save_first_map(topology)
        self.saved, self.rolled_back = topology, ""

    def when_founded(self, notify: Callable[[Topology], None]) -> None:
        self._when_founded.append(notify)

    def when_changed(self, notify: Callable[[Topology], None]) -> None:
        """Call *notify* with each later topology, too."""
        self._when_changed.append(notify)

    @property
    def others(self) -> tuple[Address, ...]:
        """The addresses of the other founders; once the cluster is founded, of the other
        members."""
        if self.topology is None:
            return self.listed
        members = self.topology.members
        return tuple(each.address for each in members if each.name != self.me.name)

    @property
    def listed(self) -> tuple[Address, ...]:
        """The addresses in ``--peers``, without this node's own."""
        return tuple(address for address in self._peers if address != self.me.address)

    @property
    def possible(self) -> tuple[Address, ...]:
        """More addresses to call, once the cluster is founded: those in ``--peers``, and the one
        that the map has for this node.

        If this node has moved, no node with its name may answer there. Otherwise two nodes run with
        copies of one data directory, and each of them votes (R11).
        """
        assert self.saved is not None
        before = self.saved.member(self.me.name).address
        return self.listed if before == self.me.address else (*self.listed, before)

    @property
    def unknown_peers(self) -> tuple[Address, ...]:
        """The addresses in ``--peers`` that no member has, once the cluster is founded."""
        if self.topology is None:
            return ()
        known = {member.address for member in self.topology.members}
        return tuple(address for address in self._peers if address not in known)

    def has_member(self, theirs: Handshake) -> bool:
        """Whether a node is a member with a disk: it has the name and the identity of one."""
        topology = self.topology
        return (
            topology is not None
            and topology.settings.durable
            and any(
                (member.name, member.identity) == (theirs.name, theirs.identity)
                for member in topology.members
            )
        )

    def view(self) -> BootstrapView:
        """What this node tells other founders. A late founder learns where the members are now."""
        view = self._rules.view()
        if view.record is None or self.topology is None:
            return view
        now = {member.name: member for member in self.topology.members}
        members = tuple(now.get(member.name, member) for member in view.record.members)
        return replace(view, record=replace(view.record, members=members))

    def waiting_for(self) -> tuple[str, ...]:
        """The nodes that have not answered yet."""
        return self._rules.waiting_for() if self.topology is None else ()

    def founded(self) -> Topology:
        """The topology.

        :raises Unavailable: when the cluster is not founded yet. The error names the missing
            founders.
        """
        if self.topology is not None:
            return self.topology
        missing = self.waiting_for()
        why = self._rules.state
        if self.rolled_back:
            why = "this data directory is an old copy, and is not replaced yet"
        raise Unavailable(
            f"{why}: {self.me.name} waits for {', '.join(missing)}", waiting_for=missing
        )

    # -- changes ------------------------------------------------------------------------------

    def check_membership(self, topology: Topology) -> None:
        """Check that this node is still a member in a later map.

        The map counts even if a full disk keeps the node from saving it.

        :raises HasLeft: when it was asked to leave, and other members have its data now.
        :raises ConfigurationError: when it was removed while it was away.
        """
        if any(member.identity == self.me.identity for member in topology.members):
            self._latest_members = topology.members
            return
        before = self._latest_members or self.founded().members
        if any(each.identity == self.me.identity and each.state == LEAVING for each in before):
            raise HasLeft(
                f"{self.me.name} has left the cluster, and other members have its data: to add it "
                "again, start it with --join and an empty --data-dir"
            )
        raise ConfigurationError(
            f"{self.me.name} was removed from the cluster while it was away, and other members "
            "have its data: to add it again, start it with --join and an empty --data-dir"
        )

    def is_in_latest_map(self, identity: str) -> bool:
        """In the last one that this node has seen, saved or not."""
        return any(member.identity == identity for member in self._latest_members)

    def check_replaced(self, refused: HelloRefused, is_alive: Callable[[str], bool]) -> None:
        """Another member knows another data directory in the place of this one.

        The refusal is ignored while this node hears a majority, because it may come from a cloned
        cluster. After a real replacement the members fall silent, and the refusal is repeated.

        :raises ConfigurationError: when its map is later. An identity never comes back (R11). With
            an earlier map, it does not know yet that this node has taken the place of another one.
        """
        if self.saved is None or refused.epoch <= self.saved.epoch:
            return
        members = self.saved.members
        heard = sum(is_alive(each.name) for each in members)
        if 2 * heard <= len(members):
            raise ConfigurationError(
                f"{self.me.name} was replaced while it was away, and another data directory has "
                "its place in the cluster: start it with that one (--data-dir)"
            )

    def member_heard(self, theirs: Handshake) -> None:
        """A member with a disk is running, and has begun its connection with this handshake.

        :raises ConfigurationError: when its address or its zone is invalid.
        """
        member = self.founded().member(theirs.name)
        zone = theirs.zone and check_zone(theirs.zone)
        if (theirs.address, zone or member.zone) == (str(member.address), member.zone):
            return
        address = parse_address(theirs.address)
        self._heard[member.name] = address, zone
        for what, before, now in (("at", member.address, address), ("in zone", member.zone, zone)):
            if now and now != before:
                _log.info("{name} is {what} {now} now", name=member.name, what=what, now=now)
        self._change()

    def follow(self, topology: Topology) -> None:
        """Work with a later map from now on. The data directory has it already."""
        assert self.saved is not None
        before = {each.name: (each.address, each.zone) for each in self.saved.members}
        for member in topology.members:
            is_changed = before.get(member.name) != (member.address, member.zone)
            if is_changed and member.name != self.me.name:
                self._heard.pop(member.name, None)  # the map knows better
        if topology.cluster_version > self.saved.cluster_version:
            _log.info("the cluster version is {version} now", version=topology.cluster_version)
        self.saved = topology
        self._change()

    def _change(self) -> None:
        self.topology = self._as_heard()
        for notify in self._when_changed:
            notify(self.topology)

    def _as_heard(self) -> Topology:
        """The saved map itself, if it has all addresses and zones."""
        assert self.saved is not None
        now = (
            (each, *self._heard.get(each.name, (each.address, ""))) for each in self.saved.members
        )
        members = tuple(
            replace(member, address=address, zone=zone or member.zone)
            for member, address, zone in now
        )
        return self.saved if members == self.saved.members else replace(self.saved, members=members)
