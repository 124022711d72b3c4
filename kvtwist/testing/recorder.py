"""Records a simulated cluster as a page that plays it.

The recorder knows more than any node: it sees nodes that are cut off, and what the test does to
them. It only looks, so a run is the same with and without it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from twisted.internet.defer import Deferred, fail
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.cluster.target import Target, address_of
from kvtwist.core.events import Event
from kvtwist.core.status.dashboard_feed import Feed
from kvtwist.core.status.dashboard_messages import Message, view_of
from kvtwist.core.status.rates import RequestRates
from kvtwist.core.words import FROZEN, joined
from kvtwist.errors import Unavailable
from kvtwist.service import Node
from kvtwist.testing.machine import Machine
from kvtwist.testing.network import Network
from kvtwist.web.page import page
from kvtwist.wire.survey import Survey

TICK_SECONDS: Final = 0.05
LOOK_TICKS: Final = 10
"""Nodes are asked for their status once in so many ticks, and whenever something has happened."""
MESSAGES_MAX: Final = 50_000
"""When there are more, the recording begins anew."""

ACTS: Final = {
    "up": ("runs again.", "run again."),
    "down": ("is down.", "are down."),
    "frozen": (f"was frozen. {FROZEN}", f"were frozen. {FROZEN}"),
}
"""What is said of one node and of several, by their new state."""


class Recorder:
    """Records some machines from now on.

    :param title: the first line of the page.
    :param program_ip: the machine of the program under test, if there is only one.
    """

    def __init__(
        self, machines: Sequence[Machine], network: Network, title: str, program_ip: str = ""
    ) -> None:
        self._machines = machines
        self._network = network
        self._title = title
        self._program_ip = program_ip
        self._unreached: list[str] = []
        self._feed = Feed(network.clock.now)
        self._rates = RequestRates()
        self._messages: list[Message] = []
        self._nodes: dict[str, Node] = {}
        self._states: dict[str, str] = {}
        self._cuts: frozenset[tuple[str, str]] = frozenset()
        self._ticks = 0
        self._has_news = False
        self._tick(None)

    def html(self, title: str = "") -> bytes:
        """The page with the recording inside. It needs no server.

        :param title: another one than before.
        """
        self._look()
        first, *others = self._messages
        return page([{**first, "title": title or self._title}, *others])

    def note(self, text: str, why: str = "") -> None:
        """Add a sentence to the timeline, and what the page answers to "Why?"."""
        self._feed.tell(self._network.clock.now, text, why)

    def _tick(self, _: Any) -> None:
        has_changed = self._notice()
        if has_changed or self._has_news or self._ticks % LOOK_TICKS == 0:
            self._has_news = False
            self._look()
        self._ticks += 1
        self._network.clock.after(TICK_SECONDS, self._tick)

    def _notice(self) -> bool:
        """Tell what was done to the machines since the last call. Returns whether there was
        something."""
        for machine in self._machines:
            if machine.is_up and self._nodes.get(machine.name) is not machine.node:
                self._listen(machine)
        states = {each.name: _state(each) for each in self._machines}
        cuts = self._present_cuts()
        before, self._states = self._states, states
        cuts_before, self._cuts = self._cuts, cuts
        changed: dict[str, list[str]] = {}
        for name, state in states.items():
            if before.get(name, "starting") not in ("starting", state):
                changed.setdefault(state, []).append(name)
        for state, names in changed.items():
            self._tell(f"{joined(names)} {ACTS[state][len(names) > 1]}")
        if cuts - cuts_before:
            self._tell("The network was cut.")
        elif cuts_before and not cuts:
            self._tell("The network works again.")
        unreached_before, self._unreached = self._unreached, self._present_unreached()
        return bool(changed) or cuts != cuts_before or self._unreached != unreached_before

    def _tell(self, text: str) -> None:
        """It was done at some time since the last tick."""
        self._feed.tell(max(0.0, self._network.clock.now - TICK_SECONDS), text)

    def _listen(self, machine: Machine) -> None:
        """Follow the events of a node that has just started."""
        node = self._nodes[machine.name] = machine.node
        for event in node.events.after(0):
            self._on_event(event)
        node.events.listen(self._on_event)

    def _on_event(self, event: Event) -> None:
        """The clock of a node can be wrong, but an event is reported when it happens."""
        self._has_news = self._has_news or event.kind in ("started", "role")
        self._feed.happened(event._replace(at_seconds=self._network.clock.now))

    def _look(self) -> None:
        survey = Survey(self._ask, with_syncs=True)
        asking = Deferred.fromCoroutine(
            survey.ask_everything([machine.address for machine in self._machines])
        )
        asking.addCallback(lambda _: self._see(survey)).addErrback(_ignore_unavailable)
        if len(self._messages) > MESSAGES_MAX:
            self._messages = self._feed.everything(self._network.clock.now)
        self._messages += self._feed.take(self._network.clock.now)

    def _see(self, survey: Survey) -> None:
        now = self._network.clock.now
        rates = self._rates.update(now, survey.by_name())
        view = view_of(survey, self._states, self._cuts, rates)
        if self._program_ip:
            view = replace(view, unreached=self._unreached)
        self._feed.see(now, view)

    def _ask(
        self, target: Target, command: type[amp.Command], arguments: Any, _: float
    ) -> Deferred[Any]:
        """Ask a node without the network. It answers at once."""
        machine = next(each for each in self._machines if each.address == address_of(target))
        if _state(machine) != "up":
            return fail(Unavailable(f"{machine.name} is {_state(machine)}"))
        return machine.node._parts.asker.ask(target, command, arguments, 0.0)

    def _present_unreached(self) -> list[str]:
        """The machines that the program does not reach."""
        cuts = self._network.cuts
        return [each.name for each in self._machines if (self._program_ip, each.ip) in cuts]

    def _present_cuts(self) -> frozenset[tuple[str, str]]:
        """The pairs of machines that do not reach each other, each in the order of the
        alphabet."""
        if not self._network.cuts:
            return frozenset()
        names = {machine.ip: machine.name for machine in self._machines}
        pairs = ({names.get(here), names.get(there)} for here, there in self._network.cuts)
        return frozenset(_ordered(pair) for pair in pairs if None not in pair)


def _ordered(pair: Iterable[Any]) -> tuple[str, str]:
    first, second = sorted(pair)
    return first, second


def _state(machine: Machine) -> str:
    if machine.is_up:
        return "frozen" if machine.is_frozen else "up"
    return "down" if machine.start_count else "starting"


def _ignore_unavailable(failure: Failure) -> None:
    failure.trap(Unavailable)
