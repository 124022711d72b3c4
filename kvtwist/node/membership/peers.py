"""The connections of this node to the other nodes: two links to each, which reconnect by
themselves."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, DeferredList

from kvtwist.core.address import Address
from kvtwist.core.cluster.topology import Member
from kvtwist.errors import HelloRefused, NotSent
from kvtwist.wire.connection.limits import ConnectionLimits
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import PROGRESS_NOTICES, Handshake, shown
from kvtwist.wire.link.intervals import DEFAULT_TIMES
from kvtwist.wire.link.link import Link
from kvtwist.wire.link.shared_ticker import SharedTicker
from kvtwist.wire.tls import Tls
from kvtwist.wire.write_batch import WriteBatch


class Peers:
    """Two links to each node that this one knows, or looks for.

    :param make_handshake: makes the `Hello` of this node.
    :param check_peer: given the address and the `Hello` of another node, returns the reason to
        refuse it (`Link`).
    :param tls: the certificate of this node, if it has one.

    :ivar ticker: sends the pings of all links once a second. Other messages can go with them.
    :ivar on_refusal: called when a handshake on any link ends with one.
    :ivar on_handshake: called with the peer's, before any request uses a new connection.

    The *control* link carries short and urgent messages: the bootstrap, node heartbeats, most Raft
    messages. The *bulk* link carries what may be large: forwarded requests and long Raft entries.
    So a large message never delays a node heartbeat.
    """

    def __init__(
        self,
        reactor: Any,
        addresses: Iterable[Address],
        make_handshake: Callable[[], Handshake],
        random: Callable[[], float],
        timeouts: Timeouts,
        limits: ConnectionLimits,
        write_batch: WriteBatch | None = None,
        check_peer: Callable[[Address, Handshake], HelloRefused | None] = lambda _, __: None,
        tls: Tls | None = None,
    ) -> None:
        self.ticker = SharedTicker(reactor, DEFAULT_TIMES.ping_interval_seconds, write_batch)
        self._make_link = partial(
            Link,
            reactor,
            make_handshake=lambda: make_handshake().with_feature(PROGRESS_NOTICES),
            random=random,
            timeouts=timeouts,
            limits=limits,
            write_batch=write_batch,
            tls=tls,
            ticker=self.ticker,
        )
        self._check_peer = check_peer
        self._control: dict[Address, Link] = {}
        self._bulk: dict[Address, Link] = {}
        self._known: set[Address] = set()
        self._listeners: list[Callable[[Link], None]] = []
        self.on_refusal: Callable[[HelloRefused], None] = lambda _: None
        self.on_handshake: Callable[[Handshake], None] = lambda _: None
        self._running = False
        self.connect_to(addresses)

    def on_change(self, notify: Callable[[Link], None]) -> None:
        """Call *notify* whenever a link for urgent messages has changed, also a later link."""
        self._listeners.append(notify)

    def _changed(self, link: Link) -> None:
        for notify in self._listeners:
            notify(link)

    def _report_handshake(self, link: Link) -> None:
        if link.refused is not None:
            self.on_refusal(link.refused)
        elif link.handshake is not None:
            self.on_handshake(link.handshake)

    def connect_to(self, known: Iterable[Address], possible: Iterable[Address] = ()) -> None:
        """Have links to these addresses, and no others.

        :param possible: addresses where a node may be. `unreachable` does not report them.
        """
        self._known = {*known}
        wanted = dict.fromkeys((*known, *possible))
        for links in (self._control, self._bulk):
            for address in [address for address in links if address not in wanted]:
                links.pop(address).stop()
        for address in wanted:
            for links in (self._control, self._bulk):
                if address not in links:
                    check_peer = partial(self._check_peer, address)
                    links[address] = self._make_link(address, check_peer=check_peer)
                    if links is self._control:
                        links[address].on_change(self._changed)
                    links[address].on_change(self._report_handshake)
                    if self._running:
                        links[address].start()

    def check(self) -> None:
        """Close the links to nodes that `check_peer` refuses now. Report the handshakes of the
        others again: this node may not have known them as members."""
        for link in self._all_links():
            link.check()
            if link.handshake is not None:
                self.on_handshake(link.handshake)

    def to(self, member: Member, is_bulk: bool = False) -> Link:
        """The connected link whose handshake names *member*.

        :raises NotSent: when there is none. Another member may have taken its address.
        """
        link = (self._bulk if is_bulk else self._control).get(member.address)
        if link is None:
            why = "no member is there any more"
        elif link.handshake is None:
            why = link.problem or "connection lost"
        elif leads_to(link, member.name):
            return link
        else:
            why = f"{shown(link.handshake.name)} is there now"
        text = f"{member.address} cannot be reached: {why}"
        raise NotSent(text, waiting_for=[member.name], without_address=why)

    def bulk(self, address: Address) -> Link:
        """The link to *address* for large messages.

        :raises KeyError: when there is no peer with this address.
        """
        return self._bulk[address]

    def control_to(self, address: Address) -> Link:
        """The link to *address* for urgent messages.

        :raises KeyError: when there is no peer with this address.
        """
        return self._control[address]

    def control(self) -> tuple[Link, ...]:
        """The links for urgent messages, one to each peer."""
        return tuple(self._control.values())

    def unreachable(self) -> list[str]:
        """The known peers without a connection: address and reason, for people."""
        return [
            f"{link.address} ({link.problem})"
            for link in self.control()
            if link.connection is None and link.address in self._known
        ]

    def start(self) -> None:
        self._running = True
        for link in self._all_links():
            link.start()

    def stop(self) -> Deferred[None]:
        """Fires when all connections are closed."""
        self._running = False
        stopping = DeferredList([link.stop() for link in self._all_links()])
        return stopping.addCallback(lambda _: None)

    def _all_links(self) -> tuple[Link, ...]:
        return (*self._control.values(), *self._bulk.values())


def leads_to(link: Link, name: str) -> bool:
    """Whether *link* has a connection to this member. If two members have exchanged their
    addresses, another one may answer there for a moment."""
    theirs = link.connection.handshake if link.connection is not None else None
    return theirs is not None and theirs.name == name
