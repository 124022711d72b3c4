"""Elections, and other reasons why a partition has another leader.

Within a partition the term decides the order. The clocks of nodes can differ a little.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from kvtwist.core.cluster.topology import PARTITIONS_MAX
from kvtwist.core.events import Event
from kvtwist.core.raft import Cause
from kvtwist.core.timeline.episodes import PAUSE_SECONDS, Episode, Episodes
from kvtwist.core.timeline.layouts import Layouts
from kvtwist.core.words import joined, names, numbers_only, partitions

DETAILS_MAX: Final = 100
"""An item has so many details."""
SILENT_MAX: Final = 256
"""So many silent members are remembered."""
TERMS_MAX: Final = 8
"""Candidates of so many terms are remembered, for each partition."""

STEPS_DOWN: Final = {
    Cause.NO_MAJORITY.value: "a leader must hear a majority of the replicas",
    Cause.DISK.value: "its disk takes too long to write",
    Cause.REMOVED.value: "it no longer has a replica",
}
"""Why a leader can stop before there is another one."""
HANDS_OVER: Final = {
    "stopping": "before it stops",
    "disk": "because it cannot write",
    "slow": "because its disk is slow",
    "starved": "because it is starved of CPU time",
    "link": "because its link is slow",
    "replay": "because it is replaying the writes that it has missed",
    "unreadable": "because it cannot read its data for a snapshot",
    "move": "because it gives up its replica",
}
"""Why a leader asks any other node to lead."""


class Leadership(NamedTuple):
    """Who leads a partition, and since when."""

    term: int
    node: str
    at_seconds: float


class HandOver(NamedTuple):
    """A leader hands over a partition."""

    node: str
    to: str
    cause: str
    at_seconds: float


class Sentence(NamedTuple):
    """What happened to a partition in one term."""

    text: str
    at_seconds: float


class ElectionEpisode(Episode):
    """Partitions have elected leaders.

    :ivar leaders: by partition.
    :ivar first: the term of each partition that had no leader before. No earlier term had a winner.
    :ivar failed: how many elections of a partition had no winner.
    :ivar sentences: by partition and term.
    """

    kind = "election"
    level = "good"

    def __init__(self, at_seconds: float, layouts: Layouts) -> None:
        super().__init__(at_seconds)
        self._layouts = layouts
        self.leaders: dict[int, str] = {}
        self.first: dict[int, int] = {}
        self.failed: dict[int, int] = {}
        self.sentences: dict[tuple[int, int], Sentence] = {}

    def forget_first(self) -> None:
        """Keep only the elections that have followed the first one of each partition."""
        first, self.first = self.first, {}
        self.sentences = {
            (partition, term): each
            for (partition, term), each in self.sentences.items()
            if term > first.get(partition, 0)
        }
        left = {partition for partition, _ in self.sentences}
        self.leaders = {each: self.leaders[each] for each in left}
        self.failed = {each: self.failed[each] - (first.get(each, 1) - 1) for each in left}

    def text(self) -> str:
        led = _by_node(self.leaders)
        if not led:
            return ""
        if self.first.keys() == self.leaders.keys() and len(led) > 1:
            counts = joined([f"{node} leads {len(numbers)}" for node, numbers in led.items()])
            text = f"The partitions have their first leaders: {counts}."
        else:
            text = f"{_who_leads(led, 'now leads')}."
        again = [partition for partition, count in self.failed.items() if count]
        if again:
            votes = "a second vote" if max(self.failed.values()) == 1 else "several votes"
            is_shared = self._layouts.is_shared_at(self.last_seconds)
            listed = "the election" if is_shared else partitions(again)
            text += f" {listed[0].upper()}{listed[1:]} needed {votes}."
        return text

    def took_seconds(self) -> float:
        return self.last_seconds - self.at_seconds

    def details(self) -> tuple[str, ...]:
        return _details(self.sentences, self._layouts)


class Transfer(Episode):
    """Leaders have handed partitions over.

    :ivar moved: by partition.
    """

    kind = "hand-over"

    def __init__(self, at_seconds: float, layouts: Layouts) -> None:
        super().__init__(at_seconds)
        self._layouts = layouts
        self.moved: dict[int, HandOver] = {}
        self.terms: dict[int, int] = {}

    def text(self) -> str:
        owned: dict[int, str] = {}
        others: dict[int, str] = {}
        left: dict[tuple[str, str], dict[int, str]] = {}
        for partition, each in self.moved.items():
            if each.cause == "owner":
                owned[partition] = each.to
            elif each.cause in HANDS_OVER:
                left.setdefault((each.node, each.cause), {})[partition] = each.to
            else:
                others[partition] = each.to
        sentences = []
        if owned:
            led = _by_node(owned)
            usual = "as it normally does" if len(led) == 1 else "as they normally do"
            sentences.append(f"{_who_leads(led, 'now leads')}, {usual}.")
        for (node, cause), moved in sorted(left.items()):
            leaders = _who_leads(_by_node(moved), "leads")
            sentences.append(f"{node} hands over, {HANDS_OVER[cause]}: {leaders}.")
        if others:
            sentences.append(f"{_who_leads(_by_node(others), 'takes over')}.")
        return " ".join(sentences)

    def took_seconds(self) -> float:
        return self.last_seconds - self.at_seconds

    def details(self) -> tuple[str, ...]:
        sentences = {
            (partition, self.terms.get(partition, 0)): Sentence(
                f"{each.node} handed over to {each.to}.", each.at_seconds
            )
            for partition, each in self.moved.items()
            if each.node
        }
        return _details(sentences, self._layouts)


class StepDown(Episode):
    """A leader has stopped leading, and there is no other leader yet.

    :param subject: the node and the cause.
    """

    kind = "gave up"
    level = "warn"

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.partitions: set[int] = set()

    def text(self) -> str:
        node, cause = self.subject
        return f"{node} stops leading {partitions(self.partitions)}: {STEPS_DOWN[cause]}."


class Leaders:
    """Who leads each partition, and what the timeline says about it."""

    def __init__(self, episodes: Episodes, layouts: Layouts) -> None:
        self._episodes = episodes
        self._layouts = layouts
        self._leaderships: dict[int, Leadership] = {}
        self._earlier: dict[int, tuple[str, float]] = {}
        self._candidates: dict[int, dict[int, dict[str, float]]] = {}
        self._hand_overs: dict[int, HandOver] = {}
        self._silent: dict[str, float] = {}
        self._election: ElectionEpisode | None = None  # the latest one

    def switched(self, at_seconds: float) -> None:
        """The layout has changed. A new cluster does that at once, so its first leaders are no
        news."""
        if self._election is not None and self._election.is_near(at_seconds):
            self._election.forget_first()

    def led_by(self, node: str, at_seconds: float) -> frozenset[int]:
        """The partitions that *node* leads, or has led until a moment before."""
        led = {number for number, each in self._leaderships.items() if each.node == node}
        lost = {
            number
            for number, (leader, until_seconds) in self._earlier.items()
            if leader == node and until_seconds > at_seconds - PAUSE_SECONDS
        }
        return frozenset(led | lost)

    def silent(self, member: str, at_seconds: float) -> None:
        """Another node does not hear *member* any more. From now on its partitions wait for a new
        leader."""
        if member not in self._silent and len(self._silent) < SILENT_MAX:
            self._silent[member] = at_seconds

    def alive(self, member: str) -> None:
        """Another node hears *member* again."""
        self._silent.pop(member, None)

    def role(self, event: Event, is_fresh: bool) -> None:
        """A replica has a new role.

        :param is_fresh: the node has just come back. Then its candidates are no news, because it
            does not hear the leaders yet.
        """
        fields = event.fields
        partition, term, role = fields["partition"], fields["term"], fields["role"]
        if not 0 <= partition < PARTITIONS_MAX:
            return
        if role == "leader":
            self._leads(event, partition, term)
        elif role == "candidate":
            if not is_fresh:
                terms = self._candidates.setdefault(partition, {})
                terms.setdefault(term, {})[event.node] = event.at_seconds
                if len(terms) > TERMS_MAX:
                    del terms[min(terms)]
        else:
            self._follows(event, partition, fields["cause"])

    def hand_over(self, event: Event) -> None:
        """A leader hands over. That is news when the other member leads."""
        partition, to = event.fields["partition"], event.fields["to"]
        if not 0 <= partition < PARTITIONS_MAX:
            return
        hand_over = HandOver(event.node, to, event.fields["cause"], event.at_seconds)
        self._hand_overs[partition] = hand_over
        now = self._leaderships.get(partition)
        if now and now.node == to and abs(now.at_seconds - event.at_seconds) < PAUSE_SECONDS:
            transfer = self._episodes.grow(Transfer(now.at_seconds, self._layouts))
            if partition in transfer.moved:  # the event of the new leader came first
                transfer.moved[partition] = hand_over

    def _leads(self, event: Event, partition: int, term: int) -> None:
        node, at_seconds = event.node, event.at_seconds
        before = self._leaderships.get(partition)
        if before is not None and before.term >= term:
            return
        if before is not None:
            self._earlier[partition] = before.node, at_seconds
        self._leaderships[partition] = Leadership(term, node, at_seconds)
        candidates = self._candidates.pop(partition, {})
        hand_over = self._hand_overs.pop(partition, None)
        if event.fields["cause"] == Cause.HAND_OVER.value:
            if hand_over is None or hand_over.to != node:
                hand_over = HandOver(before.node if before else "", node, "", at_seconds)
            self._moves(partition, term, hand_over, at_seconds)
            return
        failed = {
            each: nodes
            for each, nodes in candidates.items()
            if (before.term if before else 0) < each < term
        }
        began_seconds = min(
            [
                at_seconds,
                *(
                    each
                    for of_term, nodes in candidates.items()
                    if of_term in failed or of_term == term
                    for each in nodes.values()
                    if each > at_seconds - PAUSE_SECONDS
                ),
            ]
        )
        if before is not None and before.node in self._silent:
            # People wait from the moment in which the old leader is missed.
            silent_seconds = self._silent[before.node]
            if max(before.at_seconds, began_seconds - PAUSE_SECONDS) < silent_seconds:
                began_seconds = min(began_seconds, silent_seconds)
        election = self._election = self._episodes.grow(ElectionEpisode(at_seconds, self._layouts))
        election.note(began_seconds)
        if before is None and len(failed) == term - 1:
            election.first[partition] = term
        election.leaders[partition] = node
        election.failed[partition] = election.failed.get(partition, 0) + len(failed)
        for of_term, nodes in failed.items():
            election.sentences[partition, of_term] = Sentence(_failed(nodes), at_seconds)
        won = _won(node, event.fields["votes"])
        election.sentences[partition, term] = Sentence(won, at_seconds)

    def _moves(self, partition: int, term: int, hand_over: HandOver, at_seconds: float) -> None:
        transfer = self._episodes.grow(Transfer(at_seconds, self._layouts))
        transfer.terms[partition] = term
        known = transfer.moved.get(partition)
        if known is None or known.to != hand_over.to or not known.cause:
            transfer.moved[partition] = hand_over

    def _follows(self, event: Event, partition: int, cause: str) -> None:
        hand_over = self._hand_overs.get(partition)
        if cause == Cause.HAND_OVER.value and hand_over and hand_over.node == event.node:
            # The timeline of one node has no event of the new leader.
            del self._hand_overs[partition]
            self._moves(partition, event.fields["term"], hand_over, event.at_seconds)
        now = self._leaderships.get(partition)
        if now is not None and now.node == event.node and cause in STEPS_DOWN:
            step_down = StepDown(event.at_seconds, event.node, cause)
            self._episodes.grow(step_down).partitions.add(partition)


def _by_node(leaders: Mapping[int, str]) -> dict[str, list[int]]:
    """The partitions of each node, by its name."""
    found: dict[str, list[int]] = {}
    for partition, node in leaders.items():
        found.setdefault(node, []).append(partition)
    return dict(sorted(found.items()))


def _who_leads(led: Mapping[str, list[int]], verb: str) -> str:
    """For example ``node-1 now leads partitions 6 and 11, and node-3 leads 9``."""
    (node, numbers), *others = led.items()
    plain = "takes over" if verb == "takes over" else "leads"
    parts = [f"{node} {verb} {partitions(numbers)}"]
    parts += [f"{node} {plain} {numbers_only(numbers)}" for node, numbers in others]
    *first, last = parts
    return f"{', '.join(first)}, and {last}" if first else last


def _failed(candidates: Mapping[str, float]) -> str:
    who = names(candidates)
    if len(candidates) == 1:
        return f"{who} was a candidate, and got no majority."
    return f"{who} were candidates at the same time. Each voted for itself, so none got a majority."


def _won(node: str, votes: list[str]) -> str:
    others = [name for name in votes if name != node]
    if not others:
        return f"{node} was a candidate, and needed no other vote. So it leads."
    return (
        f"{node} was a candidate and voted for itself, and {names(others)} voted for it, too. "
        f"With {len(others) + 1} votes it leads."
    )


def _details(sentences: Mapping[tuple[int, int], Sentence], layouts: Layouts) -> tuple[str, ...]:
    """One sentence for each log and term."""
    texts: dict[int, set[str]] = {}
    for (_, term), each in sentences.items():
        texts.setdefault(term, set()).add(each.text)
    lines: dict[str, None] = {}
    for (partition, term), (text, at_seconds) in sorted(sentences.items()):
        # The time of a switch is not exact, but a shared log has only one result in a term.
        is_shared = len(texts[term]) == 1 and layouts.is_shared_at(at_seconds)
        log = "The shared log" if is_shared else f"Partition {partition}"
        lines[f"{log}, term {term}: {text}"] = None
    more = len(lines) - DETAILS_MAX
    return (*[*lines][:DETAILS_MAX], f"And {more} more.") if more > 0 else tuple(lines)
