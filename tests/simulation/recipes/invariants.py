"""The promises of docs/guides/locks.md. Each is a function of `notes` that yields what is wrong."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from math import inf

from tests.simulation.recipes.job_invariants import JOB_INVARIANTS
from tests.simulation.recipes.notes import Notes, program_of
from tests.simulation.recipes.plan import Plan
from tests.simulation.recipes.program import LEASED_KEYS
from tests.simulation.recipes.schedule_invariants import SCHEDULE_INVARIANTS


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
            end = max(healthy, left.get(name, inf)) if program_of(name) in live else healthy
            if began > end + seconds:
                yield f"{name} has a key {began - end:.3f} s after {end:.3f}"
        for name in first:
            if first[name] < began and now < last[name] and names.count(name) != LEASED_KEYS:
                yield f"{name} lacks a key at {now:.3f}"


INVARIANTS = (
    one_leader,
    permits_within_limit,
    writes_are_fenced,
    no_false_loss,
    *JOB_INVARIANTS,
    *SCHEDULE_INVARIANTS,
    registrations_match,
    leases_match,
)


def violations(notes: Notes, plan: Plan) -> dict[str, str]:
    """The first of each invariant. After an error, the notes may be incomplete."""
    checks = (no_error,) if notes["error"] else INVARIANTS
    return {each.__name__: wrong for each in checks if (wrong := next(each(notes, plan), ""))}
