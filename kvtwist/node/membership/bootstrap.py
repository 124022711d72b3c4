"""Founds the cluster: asks the other founders for their state until the cluster exists.

`kvtwist.core.cluster.bootstrap` has the rules. This module sends the requests.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, TypeAlias

from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.address import Address
from kvtwist.core.cluster.bootstrap import BootstrapRules
from kvtwist.errors import ConfigurationError, KvtwistError
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.peers import Peers
from kvtwist.wire.commands import GetBootstrapState
from kvtwist.wire.connection.connection import Arguments
from kvtwist.wire.link.link import Link
from kvtwist.wire.values import read_view

ASK_INTERVAL_SECONDS = 0.1
ANSWER_TIMEOUT_SECONDS = 1.0
LOG_INTERVAL_SECONDS = 5.0

_log = Logger(namespace="kvtwist.node")


OnFatalError: TypeAlias = Callable[[KvtwistError], None]
"""Called with the reason when this node can never join its cluster, or cannot go on."""


class Bootstrap:
    """Asks every tenth of a second, and at each new connection, until the cluster is founded.

    :param on_fatal_error: called with the reason when this node can never join the cluster.
    :param joined: ``--join``, if this node has joined a cluster before. Another cluster there
        may mean that the node has the wrong data directory.
    :param wait_seconds: ``--bootstrap-wait``.
    """

    def __init__(
        self,
        reactor: Any,
        cluster: Cluster,
        rules: BootstrapRules,
        peers: Peers,
        on_fatal_error: OnFatalError,
        joined: Collection[Address] = (),
        wait_seconds: float = 0.0,
    ) -> None:
        self._wait_seconds = wait_seconds
        self._wait: Any = None
        self._joined = joined
        self._tried: set[Address] = set()
        self._has_met_a_member = False
        self._reactor = reactor
        self._cluster = cluster
        self._rules = rules
        self._peers = peers
        self._on_fatal_error = on_fatal_error
        self._logged: tuple[str, ...] = ()
        self._asking: set[Address] = set()
        self._loops = (self._loop(self._ask_all), self._loop(self._log_missing))
        peers.on_change(self._link_changed)

    def start(self) -> None:
        """Start to ask, if this node has not founded or joined the cluster yet."""
        if self._cluster.topology is None:
            for loop, interval_seconds in zip(
                self._loops, (ASK_INTERVAL_SECONDS, LOG_INTERVAL_SECONDS), strict=True
            ):
                loop.start(interval_seconds, now=False)
            if self._wait_seconds:
                self._wait = self._reactor.callLater(self._wait_seconds, self._end_wait)

    def _end_wait(self) -> None:
        self._wait = None
        self._advance(self._rules.end_wait)

    def stop(self) -> None:
        if self._wait is not None:
            self._wait.cancel()
            self._wait = None
        for loop in self._loops:
            if loop.running:
                loop.stop()

    def _loop(self, call: Callable[[], None]) -> LoopingCall:
        loop = LoopingCall(call)
        loop.clock = self._reactor
        return loop

    def _ask_all(self) -> None:
        for link in self._peers.control():
            self._ask(link)

    def _link_changed(self, link: Link) -> None:
        is_founded = self._cluster.topology is not None
        reason, is_first_attempt = _reason(link), link.address not in self._tried
        if link.address in self._joined:
            self._tried.add(link.address)
        if link.handshake is not None and self._cluster.has_member(link.handshake):
            self._has_met_a_member = True
        if reason == "cluster" and self._has_wrong_directory(link.address, is_first_attempt):
            cluster_id = self._cluster.founded().cluster_id
            self._fail(
                ConfigurationError(
                    f"this data directory belongs to cluster {cluster_id[:8]}, and another one is "
                    f"at {link.address}: start with an empty --data-dir"
                )
            )
        elif reason == "name":
            # A wrong program at the address of another member must not stop this one.
            if not (is_founded and link.address in self._cluster.others):
                self._fail(ConfigurationError(str(link.refused)))
        elif not is_founded:
            self._ask(link)

    def _has_wrong_directory(self, address: Address, is_first_attempt: bool) -> bool:
        """Whether another cluster at *address* is the one that this node was meant to join.

        All members may have the same ``--join``. They must not stop because that one host has come
        back as a cluster of its own, or because the address of a former member is used again.
        """
        if address not in self._joined:
            return False
        others = self._cluster.others
        if address not in others:
            return is_first_attempt or not self._has_met_a_member
        taken = sum(
            _reason(each) == "cluster" for each in self._peers.control() if each.address in others
        )
        return 2 * taken > len(others)

    def _ask(self, link: Link) -> None:
        if link.connection is None:
            self._rules.note_unreachable(link.address, link.problem)
        elif link.address not in self._asking:
            self._asking.add(link.address)
            answer = link.call(GetBootstrapState, {}, ANSWER_TIMEOUT_SECONDS)
            answer.addBoth(self._request_ended, link.address)
            answer.addCallbacks(
                self._answered, self._unanswered, (link.address,), {}, (link.address,)
            )
            answer.addErrback(lambda failure: _log.failure("a bug in the bootstrap", failure))

    def _request_ended(self, result: Arguments | Failure, address: Address) -> Arguments | Failure:
        self._asking.discard(address)
        return result

    def _answered(self, answer: Arguments, address: Address) -> None:
        try:
            view = read_view(answer)
        except KvtwistError as error:
            self._rules.note_unreachable(address, f"its answer is invalid: {error}")
            return
        self._advance(lambda: self._rules.receive_view(address, view))

    def _advance(self, step: Callable[[], None]) -> None:
        try:
            step()
            self._cluster.advance()
        except KvtwistError as error:
            self._fail(error)
        if self._cluster.topology is not None:
            self.stop()

    def _unanswered(self, failure: Failure, address: Address) -> None:
        failure.trap(KvtwistError)
        self._rules.note_unreachable(address, str(failure.value))

    def _fail(self, error: KvtwistError) -> None:
        self.stop()
        self._on_fatal_error(error)

    def _log_missing(self) -> None:
        """Log which founders are missing, whenever that has changed."""
        missing = self._cluster.waiting_for()
        if missing and missing != self._logged:
            self._logged = missing
            _log.info("waiting for {missing}", missing=", ".join(missing))


def _reason(link: Link) -> str:
    return link.refused.reason if link.refused is not None else ""
