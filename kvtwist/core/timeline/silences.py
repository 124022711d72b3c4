"""Nodes that are silent, cut off or back.

A node says which members it does not hear any more. One such statement proves little, because a
node that is cut off calls all others silent. So all statements of the same moment are explained
together, by `explain`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvtwist.core.events import Event
from kvtwist.core.timeline.episodes import PAUSE_SECONDS, Episode, Episodes
from kvtwist.core.words import duration, joined, names, partitions

SHORT_SECONDS: Final = 0.5
"""A shorter silence is no news: a connection was replaced."""
FRESH_SECONDS: Final = 2.0
"""A node that has just started does not hear the others yet. After a cut, connections break once
more. So what is over after this time is no news."""
NODES_MAX: Final = 256
"""What is said by or about more nodes is ignored."""
BREAKS_MAX: Final = 32
"""So many breaks are remembered, to explain late events."""
GAPS_MAX: Final = 3
"""So many pairs of nodes are named."""


class Statement(NamedTuple):
    """*node* says that it does not hear *member*."""

    node: str
    member: str


@dataclass(frozen=True, slots=True)
class Explanation:
    """What the statements of several nodes mean together.

    :ivar silent: nodes that no longer say anything.
    :ivar reporter: the only node that does not hear the silent ones, if there is no other node.
    :ivar islands: groups of nodes that hear each other, but no node outside of their group.
    :ivar rest: the nodes that are neither silent nor on an island. Empty if no node hears another.
    :ivar gaps: pairs of nodes that do not hear each other, although others hear both.
    """

    silent: tuple[str, ...] = ()
    reporter: str = ""
    islands: tuple[tuple[str, ...], ...] = ()
    rest: tuple[str, ...] = ()
    gaps: tuple[tuple[str, str], ...] = ()

    @property
    def away(self) -> frozenset[str]:
        """The nodes that are silent or cut off."""
        return frozenset((*self.silent, *(name for island in self.islands for name in island)))


def explain(statements: Collection[Statement], nodes: Collection[str]) -> Explanation:
    """Find out which nodes are silent, and which are cut off.

    If two nodes do not hear each other, both are alive. If only one of them says so, the other one
    is silent. It may have said something about a third node before.

    :param nodes: all nodes that were there before.
    """
    speakers = {each.node for each in statements}
    alive = {each.member for each in statements if Statement(each.member, each.node) in statements}
    silent = {each.member for each in statements} - alive
    if silent.issuperset({*nodes, *speakers}):
        silent -= speakers  # all are silent, but a node that speaks is alive
    living = sorted({*nodes, *speakers} - silent)
    broken = {frozenset(each) for each in statements if not silent & {*each}}
    groups = _groups(living, lambda one, other: frozenset((one, other)) not in broken)
    rest = max(groups, key=len)
    if len(groups) > 1:
        islands = tuple(tuple(group) for group in groups if group is not rest or len(rest) == 1)
        return Explanation(
            silent=tuple(sorted(silent)),
            islands=islands,
            rest=tuple(rest) if len(rest) > 1 else (),
        )
    return Explanation(
        silent=tuple(sorted(silent)),
        reporter=living[0] if len(living) == 1 and len(silent) > 1 else "",
        rest=tuple(living),
        gaps=tuple(sorted((min(pair), max(pair)) for pair in broken)),
    )


def _groups(nodes: Iterable[str], hear: Callable[[str, str], bool]) -> list[list[str]]:
    """The groups of nodes that hear each other, directly or through others."""
    groups: list[list[str]] = []
    for node in nodes:
        near = [group for group in groups if any(hear(node, each) for each in group)]
        groups = [group for group in groups if group not in near]
        groups.append(sorted([node, *(each for group in near for each in group)]))
    return groups


class Break(Episode):
    """Some nodes do not hear others any more.

    :ivar nodes: the nodes that were there before.
    :ivar earlier: statements that were made, and told, before.
    :ivar led: the partitions that each node led.
    :ivar stopped: nodes that were asked to stop.
    :ivar returned: nodes that are back.
    :ivar brief: nodes that were back at once. That is no news.
    """

    level = "warn"
    hold_seconds = 0.2

    def __init__(
        self, at_seconds: float, nodes: frozenset[str], earlier: frozenset[Statement] = frozenset()
    ) -> None:
        super().__init__(at_seconds)
        self.nodes = nodes
        self.earlier = earlier
        self.statements = set(earlier)
        self.led: dict[str, frozenset[int]] = {}
        self.stopped: set[str] = set()
        self.returned: set[str] = set()
        self.brief: set[str] = set()
        self.meaning = Explanation()

    def add(self, statement: Statement) -> None:
        self.statements.add(statement)
        self.brief.discard(statement.member)
        self.returned.discard(statement.member)
        self.meaning = explain(self.statements, self.nodes)
        is_cut = self.meaning.islands or self.meaning.gaps
        self.kind = "cut" if is_cut else "silent"
        self.level = "info" if not is_cut and self.stopped.issuperset(self.away) else "warn"

    @property
    def away(self) -> frozenset[str]:
        """The nodes that are still silent or cut off."""
        return self.meaning.away - self.returned

    def text(self) -> str:
        meaning = self.meaning
        lost = [name for name in meaning.silent if name not in self.brief]
        stopped = [name for name in lost if name in self.stopped]
        silent = [name for name in lost if name not in self.stopped]
        sentences = []
        if stopped:
            has, it_was = ("has", "it was") if len(stopped) == 1 else ("have", "they were")
            sentences.append(f"{names(stopped)} {has} stopped, because {it_was} asked to.")
        if silent:
            is_silent = f"{names(silent)} {'is' if len(silent) == 1 else 'are'} silent"
            is_alone = meaning.reporter and len(lost) == len(meaning.silent)
            head = f"{meaning.reporter} hears no other node: " if is_alone else ""
            sentences.append(f"{head}{is_silent}.{self._led(silent)}")
        sentences += self._cuts()
        return " ".join(sentences)

    def _cuts(self) -> list[str]:
        rest = self.meaning.rest
        islands = [each for each in self.meaning.islands if not self.brief.issuperset(each)]
        if not rest and islands:
            apart = names(name for island in islands for name in island)
            return [f"{apart} do not hear each other."]
        alone = [island[0] for island in islands if len(island) == 1]
        sentences = []
        if len(alone) == 1:
            sentences.append(
                f"{alone[0]} is cut off: it hears no other node, and no other node hears it."
                f"{self._led(alone)}"
            )
        elif alone:
            sentences.append(
                f"{names(alone)} are cut off: they hear no other node, and no other node hears "
                f"them.{self._led(alone)}"
            )
        sentences += [
            f"{names(island)} are cut off from {names(rest)}.{self._led(island)}"
            for island in islands
            if len(island) > 1
        ]
        gaps = [
            f"{one} and {other}"
            for one, other in self.meaning.gaps
            if not self.earlier.issuperset(
                {Statement(one, other), Statement(other, one)} & self.statements
            )
        ]
        if gaps:
            more = [f"{len(gaps) - GAPS_MAX} other pairs"] if len(gaps) > GAPS_MAX else []
            pairs = joined([*gaps[:GAPS_MAX], *more]) if len(gaps) > 1 else gaps[0]
            what = "These pairs of nodes do not hear each other: " if len(gaps) > 1 else ""
            end = "." if what else " do not hear each other, but other nodes hear both."
            sentences.append(f"{what}{pairs}{end}")
        return sentences

    def _led(self, nodes: Collection[str]) -> str:
        """Which partitions need a new leader now."""
        led = {number for name in nodes for number in self.led.get(name, ())}
        return f" {'It' if len(nodes) == 1 else 'They'} led {partitions(led)}." if led else ""


class Return(Episode):
    """Nodes are back, or were started again.

    :ivar away_seconds: by node: how long it was away, or 0 if no node has missed it.
    :ivar started: nodes that were started again.
    """

    kind = "started"
    level = "good"

    def __init__(self, at_seconds: float) -> None:
        super().__init__(at_seconds)
        self.away_seconds: dict[str, float] = {}
        self.started: set[str] = set()
        self.pairs: dict[tuple[str, str], float] = {}

    def is_back(self, name: str, away_seconds: float) -> None:
        """Others hear *name* again."""
        known_seconds = self.away_seconds.get(name, 0.0)
        if away_seconds >= SHORT_SECONDS:
            self.kind = "back"
            known_seconds = max(away_seconds, known_seconds)
        self.away_seconds[name] = known_seconds

    def is_repaired(self, pair: tuple[str, str], seconds: float) -> None:
        """Two nodes hear each other again."""
        self.kind = "back"
        self.pairs[pair] = seconds

    def text(self) -> str:
        alike: dict[tuple[str, bool], list[str]] = {}
        for name, seconds in self.away_seconds.items():
            after = duration(seconds) if seconds else ""
            alike.setdefault((after, name in self.started), []).append(name)
        sentences = []
        for (after, is_started), nodes in alike.items():
            one = len(nodes) == 1
            again = f"{'it was' if one else 'they were'} started again"
            back = f"{names(nodes)} {'is' if one else 'are'} back after {after}"
            if not after and is_started:
                sentences.append(f"{names(nodes)} {'was' if one else 'were'} started again.")
            elif not after:
                continue
            else:
                sentences.append(f"{back}: {again}." if is_started else f"{back}.")
        sentences += [
            f"{one} and {other} hear each other again after {duration(seconds)}."
            for (one, other), seconds in self.pairs.items()
        ]
        return " ".join(sentences)


class Silences:
    """Which nodes do not hear each other, and what the timeline says about it.

    :param led_by: the partitions that a node leads, or has led until a moment before.
    :param nodes: the nodes that are known from the beginning.
    """

    def __init__(
        self,
        episodes: Episodes,
        led_by: Callable[[str, float], frozenset[int]],
        nodes: Iterable[str],
    ) -> None:
        self._episodes = episodes
        self._led_by = led_by
        self._nodes = set(nodes)
        self._open: dict[Statement, Break] = {}
        self._waiting: dict[Statement, tuple[float, float]] = {}
        self._doubted: dict[Statement, float] = {}
        self._breaks: list[Break] = []
        self._started: dict[str, float] = {}
        self._heard: dict[str, float] = {}
        self._stopping: set[str] = set()

    def is_fresh(self, node: str, at_seconds: float) -> bool:
        """Whether *node* has just come back."""
        return 0 <= at_seconds - self._started.get(node, -math.inf) < FRESH_SECONDS

    def is_stopping(self, node: str) -> bool:
        """Whether *node* was asked to stop, and has not started again."""
        return node in self._stopping

    def misses(self, node: str, member: str) -> bool:
        """Whether *node* has said that it does not hear *member*, and nothing else since."""
        statement = Statement(node, member)
        return statement in self._open and statement not in self._doubted

    def knows(self, node: str) -> bool:
        """Remember that there is a node of this name, unless there are too many."""
        if len(self._nodes) < NODES_MAX:
            self._nodes.add(node)
        return node in self._nodes

    def started(self, node: str, at_seconds: float, is_back: bool) -> None:
        """A node has started. It does not remember which members it did not hear before."""
        self._stopping.discard(node)
        self._started[node] = at_seconds
        for statement in [each for each in self._waiting if each.node == node]:
            del self._waiting[statement]
        for statement in self._open:
            if statement.node == node:
                self._doubted[statement] = at_seconds + FRESH_SECONDS + PAUSE_SECONDS
        if is_back:
            episode = self._episodes.grow(Return(at_seconds))
            episode.started.add(node)
            episode.away_seconds.setdefault(node, 0.0)

    def joined(self, node: str) -> None:
        """A new member may have the name of one that was silent. That silence has ended."""
        for statement in [each for each in self._open if each.member == node]:
            del self._open[statement]
        for each in self._breaks:
            each.returned.add(node)

    def stopping(self, node: str) -> None:
        self._stopping.add(node)

    def silent(self, event: Event) -> None:
        """A node does not hear a member any more."""
        node, at_seconds = event.node, event.at_seconds
        statement = Statement(node, event.fields["member"])
        self._doubted.pop(statement, None)
        is_known = self.knows(statement.member)
        if statement in self._open or node in self._stopping or not is_known:
            return
        changes = [self._started.get(node), *(self._heard.get(name) for name in statement)]
        recent = [each for each in changes if each is not None and each <= at_seconds]
        due_seconds = max(recent, default=-math.inf) + FRESH_SECONDS
        if due_seconds > at_seconds:
            self._waiting[statement] = due_seconds, at_seconds
        else:
            self._add(statement, at_seconds)

    def alive(self, event: Event) -> None:
        """A node hears a member again."""
        statement = Statement(event.node, event.fields["member"])
        if self.knows(statement.member):
            self._hears(statement, event.at_seconds, event.fields["seconds"])

    def _hears(self, statement: Statement, at_seconds: float, away_seconds: float) -> None:
        self._doubted.pop(statement, None)
        self._heard[statement.member] = at_seconds
        if self._waiting.pop(statement, None) is not None:
            return
        found = self._open.pop(statement, None)
        if found is None:  # the timeline has not seen its beginning
            self._returns(statement.member, at_seconds, away_seconds)
            return
        back = found.away & {*statement}
        for name in back:
            for each in self._breaks:
                each.returned.add(name)
            self._returns(name, at_seconds, at_seconds - found.at_seconds)
            self._wait_for_others(name, at_seconds)
        if back and at_seconds - found.at_seconds < SHORT_SECONDS:
            found.brief |= back
            self._episodes.changed(found)
        if not back and Statement(statement.member, statement.node) not in self._open:
            pair = min(statement), max(statement)
            if pair in found.meaning.gaps:
                episode = self._episodes.grow(Return(at_seconds))
                episode.is_repaired(pair, at_seconds - found.at_seconds)

    def advance(self, now_seconds: float) -> None:
        """Time has passed: some statements count now, and others no longer."""
        for statement in [each for each, (due, _) in self._waiting.items() if due <= now_seconds]:
            _, at_seconds = self._waiting.pop(statement)
            self._add(statement, at_seconds)
        for statement in [each for each, due in self._doubted.items() if due <= now_seconds]:
            due_seconds = self._doubted.pop(statement)
            if any(each.member == statement.member for each in self._open if each != statement):
                self._open.pop(statement, None)
            else:
                self._hears(statement, due_seconds, 0.0)

    def _add(self, statement: Statement, at_seconds: float) -> None:
        found = self._break_of(statement, at_seconds)
        self._open[statement] = found
        if self._started.get(statement.node, -math.inf) > found.at_seconds:
            return  # it does not know what happened before it was started
        for name in statement:
            if name not in found.led:
                found.led[name] = self._led_by(name, at_seconds)
            if name in self._stopping:
                found.stopped.add(name)
        found.add(statement)
        self._episodes.changed(found)

    def _break_of(self, statement: Statement, at_seconds: float) -> Break:
        """The break to which a statement belongs: that of a node that is away already, one of the
        same moment, or a new one."""
        for each in reversed(self._breaks):
            if each.away & {*statement} and at_seconds > each.at_seconds - PAUSE_SECONDS:
                return each
        for each in reversed(self._breaks):
            if self._episodes.continues(each, at_seconds):
                each.note(at_seconds)
                return each
        away = self._away()
        earlier = frozenset(each for each in self._open if not away & {*each})
        found = Break(at_seconds, frozenset(self._nodes) - away, earlier)
        self._breaks.append(found)
        del self._breaks[:-BREAKS_MAX]
        return found

    def _returns(self, name: str, at_seconds: float, away_seconds: float) -> None:
        self._episodes.grow(Return(at_seconds)).is_back(name, away_seconds)

    def _wait_for_others(self, name: str, at_seconds: float) -> None:
        """*name* is back. The nodes that do not hear it yet, or that it does not hear, will soon
        say that they do. Otherwise this is news again, but not from a node that is away itself."""
        away = self._away()
        for statement in [each for each in self._open if name in each]:
            del self._open[statement]
            is_away = statement.node in away
            due_seconds = math.inf if is_away else at_seconds + FRESH_SECONDS
            self._waiting[statement] = due_seconds, at_seconds

    def _away(self) -> frozenset[str]:
        return frozenset(name for each in self._breaks for name in each.away)
