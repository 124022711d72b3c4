"""Judges what a run has left."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field


@dataclass
class Evidence:
    """Each task, also each part of a chord, has its own number, and returns it.

    :ivar results: of the accepted tasks, by number; the state of one that has not succeeded.
    :ivar chords: the numbers of each chord's parts, by the id of its body.
    :ivar doubtful: the chords whose ``delay`` has failed. They may have no body.
    :ivar bodies: the id and the argument of each message in the queue of bodies.
    :ivar runs: how often each task has run to its end.
    :ivar problems: for example, a process has ended by itself.
    """

    results: dict[int, object] = field(default_factory=dict)
    chords: dict[str, list[int]] = field(default_factory=dict)
    doubtful: set[str] = field(default_factory=set)
    bodies: list[tuple[str, list[int]]] = field(default_factory=list)
    runs: Counter[int] = field(default_factory=Counter)
    problems: list[str] = field(default_factory=list)


def violations(evidence: Evidence) -> list[str]:
    found = [*evidence.problems]
    for number, result in evidence.results.items():
        if not evidence.runs[number]:
            found.append(f"task {number} is lost")
        elif result != number:
            found.append(f"task {number} has the result {result!r}")
    copies = Counter(body for body, _ in evidence.bodies)
    for body in evidence.chords:
        if copies[body] > 1 or not (copies[body] or body in evidence.doubtful):
            found.append(f"the body {body} is enqueued {copies[body]} times")
    for body, values in evidence.bodies:
        if values != evidence.chords.get(body):
            found.append(f"the body {body} gets {values}, not {evidence.chords.get(body)}")
    return found
