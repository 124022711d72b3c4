"""The promises of docs/recipes.md. Each is a function of a run's notes that yields what is wrong.

A note has a kind, the true time, a name, and details. Names begin with that of their program.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise
from math import inf
from typing import Any

from tests.simulation.recipes.plan import Plan
from tests.simulation.recipes.program import LEASED_KEYS

WAKE_SECONDS = 3.0


class Notes(defaultdict[str, list[Any]]):
    """By kind. Those of one task are in order."""

    def __init__(self) -> None:
        super().__init__(list)

    def counts(self) -> Counter[str]:
        return Counter({kind: len(notes) for kind, notes in self.items()})

    def times(self, kind: str) -> dict[str, float]:
        return {name: now for now, name, *_ in self[kind]}


def registration_seconds(plan: Plan) -> float:
    return (plan.ttl_seconds + plan.timeout_seconds) / (1 - plan.drift)


def no_error(notes: Notes, plan: Plan) -> Iterator[str]:
    for _, name, text in notes["error"]:
        yield f"{name}: {text.splitlines()[-1]}\n{text}"


def one_leader(notes: Notes, plan: Plan) -> Iterator[str]:
    return _crowds(notes, "leader", 1)


def permits_within_limit(notes: Notes, plan: Plan) -> Iterator[str]:
    return _crowds(notes, "permit", plan.permits)


def _crowds(notes: Notes, kind: str, limit: int) -> Iterator[str]:
    left = notes.times("left")
    ends = {name: min(end, left.get(name, inf)) for _, name, end in sorted(notes["believes"])}
    holders: list[str] = []
    for now, name in sorted(notes[kind]):
        holders = [each for each in (*holders, name) if ends.get(each, -inf) > now]
        if len(holders) > limit:
            yield f"{holders} at {now:.3f}"


def writes_are_fenced(notes: Notes, plan: Plan) -> Iterator[str]:
    writes = sorted(each[1:] for each in notes["fenced"])
    for (prefix, _, before), (same, version, token) in pairwise(writes):
        if prefix == same and token < before:
            yield f"{prefix} has token {token} at version {version}, after {before}"


def no_false_loss(notes: Notes, plan: Plan) -> Iterator[str]:
    """Nobody deletes another's key, so a leader can only run out of time."""
    for now, name, text in notes["LockLost"]:
        if text.startswith("the lock") and ("another client" in text or "deleted" in text):
            yield f"{name} at {now:.3f}: {text}"


def no_job_is_early(notes: Notes, plan: Plan) -> Iterator[str]:
    due = {
        (job, attempt + 1): began + seconds / (1 + plan.drift)
        for _, job, attempt, began, seconds in notes["delay"]
    }
    for now, _, job, attempt in notes["taken"]:
        if (end := max(due.get((job, each + 1), -inf) for each in range(attempt))) > now:
            yield f"attempt {attempt} of {job} at {now:.3f}, before {end:.3f}"


def idle_workers_wake(notes: Notes, plan: Plan) -> Iterator[str]:
    """A request from the time of the faults may first take its timeout."""
    [(healthy, _, live)] = notes["healthy"]
    idle: dict[str, float] = {}
    free: dict[str, float] = {}
    steps = [
        (each[0], kind, *each[1:]) for kind in ("idle", "taken", "free") for each in notes[kind]
    ]
    for now, kind, worker, *details in sorted(steps):
        if kind == "idle" and _program(worker) in live:
            idle.setdefault(worker, max(now, healthy + plan.timeout_seconds))
        elif kind == "taken":
            idle.pop(worker, None)
        elif kind == "free":
            began, jobs = details
            free = {job: free.get(job, now) for job in jobs}
            since = max(min(each.values(), default=inf) for each in (free, idle))
            if began - since > WAKE_SECONDS:
                yield f"at {began:.3f}, healthy since {healthy:.3f}: idle {idle}, free {free}"


def effects_happen_once(notes: Notes, plan: Plan) -> Iterator[str]:
    effects = Counter({job: int(number) for _, job, number in notes["effect"]})
    dead = Counter(job for _, job in notes["dead letter"])
    done, orders = notes.times("done"), notes.times("order at the end")
    for job in notes.times("order"):
        if effects[job] + dead[job] != 1 or (job in done and dead[job]):
            yield f"{job} has {effects[job]} effects and {dead[job]} dead letters"
    [(end, _)] = notes["end"]
    for job in (*effects, *dead, *(job for now, job in notes["put"] if now < end)):
        if job not in orders:
            yield f"{job} was put without its operation"


def registrations_match(notes: Notes, plan: Plan) -> Iterator[str]:
    [(healthy, _, live)] = notes["healthy"]
    for _, _, began, names in reversed(notes["services/"]):
        if began > healthy + registration_seconds(plan) and sorted(names) != live:
            yield f"{names}, not {live}, {began - healthy:.3f} s after {healthy:.3f}"


def leases_match(notes: Notes, plan: Plan) -> Iterator[str]:
    [(healthy, _, live)] = notes["healthy"]
    left, seconds = notes.times("left"), plan.ttl_seconds / (1 - plan.drift) + 1
    first = {name: now for _, name, now in reversed(notes["leased"])}
    last = {name: now for _, name, now in notes["leased"]}
    for now, _, began, names in notes["leases/"]:
        for name in names:
            end = max(healthy, left.get(name, inf)) if _program(name) in live else healthy
            if began > end + seconds:
                yield f"{name} has a key {began - end:.3f} s after {end:.3f}"
        for name in first:
            if first[name] < began and now < last[name] and names.count(name) != LEASED_KEYS:
                yield f"{name} lacks a key at {now:.3f}"


def _program(name: str) -> str:
    return name.partition(".")[0]


INVARIANTS = (
    one_leader,
    permits_within_limit,
    writes_are_fenced,
    no_false_loss,
    no_job_is_early,
    idle_workers_wake,
    effects_happen_once,
    registrations_match,
    leases_match,
)


def violations(notes: Notes, plan: Plan) -> dict[str, str]:
    """The first of each invariant. After an error, the notes may be incomplete."""
    checks = (no_error,) if notes["error"] else INVARIANTS
    return {each.__name__: wrong for each in checks if (wrong := next(each(notes, plan), ""))}
