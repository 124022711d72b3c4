"""The promises of docs/guides/queues.md, in the form of `invariants`."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from math import inf
from typing import NamedTuple

from tests.simulation.recipes.jobs import PLAIN, STAGE, STAGED
from tests.simulation.recipes.notes import Notes, program_of
from tests.simulation.recipes.plan import Plan

WAKE_SECONDS = 3.0
LOST_SPARE = 8


class Attempt(NamedTuple):
    """A claim that may have succeeded. A time is ``inf`` if that did not happen."""

    name: str
    job_id: str
    is_suspect: bool
    claimed: float
    began: float
    ended: float


def no_job_is_early(notes: Notes, plan: Plan) -> Iterator[str]:
    """A delay binds all claims after the one that has set it."""
    delays = defaultdict(list)
    for _, job, token, began, seconds in notes["delay"]:
        delays[job].append((token, began + seconds))
    for now, claim, job, token, _ in notes["taken"]:
        if (due := max((end for by, end in delays[job] if by < token), default=-inf)) > now:
            yield f"{claim} has {job} at {now:.3f}, before {due:.3f}"


def no_job_is_late(notes: Notes, plan: Plan) -> Iterator[str]:
    """Whatever its keys say. A node's wrong clock counts while no majority can outvote it."""
    tries = Counter(job for _, job in notes["putting"])
    error_seconds = abs(plan.node_error_seconds)
    due = {job: now + s + error_seconds for now, job, s in notes["put"] if s and tries[job] == 1}
    return _left_waiting(notes, plan, "unclaimed", lambda job, now: due.get(job, inf) < now)


def idle_workers_wake(notes: Notes, plan: Plan) -> Iterator[str]:
    return _left_waiting(notes, plan, "free", lambda *_: True)


def _left_waiting(
    notes: Notes, plan: Plan, looks: str, is_due: Callable[[str, float], bool]
) -> Iterator[str]:
    """A request from the time of the faults may first take its timeout. A process begins no job
    beside a suspect."""
    [(healthy, _, live)] = notes["healthy"]
    suspects = [each for each in _attempts(notes) if each.is_suspect and each.began < inf]
    idle: dict[str, dict[str, float]] = defaultdict(dict)
    free: dict[str, dict[str, float]] = defaultdict(dict)

    def since(worker: str, noted: float, now: float) -> float:
        own = [each for each in suspects if program_of(each.name) == program_of(worker)]
        return max([noted, *(each.ended for each in own if each.claimed < now)])

    steps = [(kind, *each) for kind in ("busy", "idle", looks) for each in notes[kind]]
    for kind, now, name, *details in sorted(steps, key=lambda each: each[1]):
        if kind == "idle" and program_of(name) in live:
            idle[details[0]].setdefault(name, max(now, healthy + plan.timeout_seconds))
        elif kind == "busy":
            idle[details[0]].pop(name, None)
        elif kind == looks:
            began, jobs = details
            free[name] = {job: free[name].get(job, now) for job in jobs if is_due(job, began)}
            workers = {each: since(each, noted, now) for each, noted in idle[name].items()}
            both = max(min(each.values(), default=inf) for each in (free[name], workers))
            if began - both > WAKE_SECONDS:
                yield f"at {began:.3f}, healthy since {healthy:.3f}: idle {workers}, {free[name]}"


def effects_happen_once(notes: Notes, plan: Plan) -> Iterator[str]:
    """Also those of a second stage, whose order is the effect of the first."""
    effects, dead = _numbers(notes, "effect"), Counter(job for _, job, _ in notes["dead letter"])
    least, most = _numbers(notes, "order"), _numbers(notes, "order at the end")
    for job in [each for each in most if each.endswith(STAGED)]:
        least[job + STAGE] = effects[job] if least[job] == most[job] else 0
        most[job + STAGE] = _numbers(notes, "effect at the end")[job]
    [(end, _)] = notes["end"]
    done = Counter(job for _, job, _ in notes["done"])
    for job in sorted(each for each in {*least, *effects, *dead} if not each.endswith(PLAIN)):
        is_miscounted = least[job] == most[job] and done[job] > effects[job]
        if not least[job] <= effects[job] + dead[job] <= most[job] or is_miscounted:
            yield f"{job} has {most[job]} orders, {effects[job]} effects, {dead[job]} dead letters"
    for now, job, _ in notes["put"]:
        if now < end and not most[job]:
            yield f"{job} was put without its operation"
    [(drained, _)], returned = notes["last drain"], notes.times("returned")
    for now, _, jobs in notes["plain"]:
        if lost := [job for job in jobs if now < drained and job not in returned and not dead[job]]:
            yield f"{lost} have left without a run"


def one_job_for_each_id(notes: Notes, plan: Plan) -> Iterator[str]:
    """A put creates one job at most, and a repeated one only once a worker has had the first."""
    tries, answers = (Counter(each[1] for each in notes[kind]) for kind in ("putting", "put"))
    answered = notes.times("put")
    for job, orders in _numbers(notes, "order at the end").items():
        end = answered[job] if answers[job] == tries[job] else inf
        runs = sum(each[2] == job and each[0] < end for each in notes["taken"])
        if orders > min(tries[job], 1 + runs):
            yield f"{tries[job]} puts of {job} have made {orders} jobs"


def only_own_faults_dead_letter(notes: Notes, plan: Plan) -> Iterator[str]:
    attempts, failed, back = _attempts(notes), notes.times("failed"), notes.times("put back")
    limits = {claim: limit or inf for _, claim, _, _, limit in notes["taken"]}
    leaving, done = notes.times("leaving"), {claim for *_, claim in notes["done"]}
    strict, interrupted = notes.times("strict"), notes.times("interrupted")
    back = {each: now for each, now in back.items() if each not in notes.times("claim gone")}
    released = {each for each in notes.times("releasing") if each not in interrupted}
    released -= {*notes.times("cancelled by work")}

    def fate(attempt: Attempt) -> str:
        seconds = (leaving.get(attempt.name, -inf) - attempt.claimed) * (1 + plan.drift)
        if attempt.name in failed or seconds >= limits.get(attempt.name, inf):
            return "failed"
        if attempt.name in strict and attempt.name not in released:
            return "failed"
        if attempt.name in back or attempt.name in done:
            return "interrupted" if attempt.name in interrupted else "not counted"
        if plan.is_strict:
            return "failed"
        if not attempt.is_suspect:
            return "lost for free"
        return "lost in company" if _has_company(attempt, attempts) else "lost alone"

    for _, job, job_id in notes["dead letter"]:
        fates = {each.name: fate(each) for each in attempts if each.job_id == job_id}
        count = Counter(fates.values())
        counted, lost = count["failed"] + count["lost alone"], len(fates) - count["not counted"]
        if counted < plan.attempts_max and lost < plan.attempts_max + LOST_SPARE:
            yield f"{job} is dead after {fates}"


def runs_are_bounded(notes: Notes, plan: Plan) -> Iterator[str]:
    """A run is free after ``release``, and unless it is strict, after a stop or an outage."""
    strict, back, failed = (notes.times(kind) for kind in ("strict", "put back", "failed"))
    stopped = {*notes.times("cancelled by work"), *notes.times("outage"), *notes.times("stopping")}
    free = {*notes.times("releasing"), *(stopped - {*strict})}
    interrupted, tries = notes.times("interrupted"), Counter(job for _, job in notes["putting"])
    runs = defaultdict(set)
    for _, claim, job, *_ in notes["taken"]:
        runs[job] |= {claim} - free
    most = plan.attempts_max
    for job, claims in runs.items():
        stored = claims & {*back}
        for kind, found, bound in (
            ("runs", claims, most * (most + LOST_SPARE)),
            ("counted runs", (stored & {*failed}) - {*interrupted} | (claims & {*strict}), most),
            ("interruptions", stored & {*interrupted}, most + LOST_SPARE),
        ):
            if len(found) > bound * max(1, tries[job]):
                yield f"{job} has had {len(found)} {kind}: {sorted(found)}"


def stops_end(notes: Notes, plan: Plan) -> Iterator[str]:
    """So does a block that an exception leaves, also during an outage."""
    for now, program, what, seconds in notes["overdue"]:
        yield f"at {now:.3f}, {what} of {program} has taken more than {seconds} s"


def only_contenders_take_jobs(notes: Notes, plan: Plan) -> Iterator[str]:
    """``done``, ``retry`` and ``release`` succeed unless the job was claimed since."""
    attempts = {each.name: each for each in _attempts(notes)}
    for now, claim, text in notes["job lost"]:
        own = attempts[claim]
        contenders = [
            each for each in attempts.values() if each.job_id == own.job_id and each != own
        ]
        is_given_up = notes.times("leaving").get(claim, inf) < now and "given back" in text
        if not is_given_up and not any(own.claimed < each.claimed < now for each in contenders):
            yield f"{claim} at {now:.3f}: {text}"


def _attempts(notes: Notes) -> list[Attempt]:
    beaten, began = notes.times("not claimed"), notes.times("taken")
    ends = [notes.times(kind) for kind in ("handled", "leaving")]
    return [
        Attempt(name, job, is_suspect, now, began.get(name, inf), ended)
        for now, name, job, is_suspect in notes["claim"]
        if name not in beaten
        for ended in [min(each.get(name, inf) for each in ends)]
    ]


def _has_company(own: Attempt, attempts: list[Attempt]) -> bool:
    """Whether another job of its process ran beside it, before anybody claimed it again."""
    later = [e.claimed for e in attempts if e.job_id == own.job_id and e.claimed > own.claimed]
    end = min([own.ended, *later])
    return any(
        max(own.began, each.began) < min(end, each.ended)
        for each in attempts
        if each != own and program_of(each.name) == program_of(own.name)
    )


def _numbers(notes: Notes, kind: str) -> Counter[str]:
    return Counter({job: int(number) for _, job, number in notes[kind]})


JOB_INVARIANTS = (
    runs_are_bounded,
    stops_end,
    no_job_is_early,
    no_job_is_late,
    idle_workers_wake,
    one_job_for_each_id,
    effects_happen_once,
    only_own_faults_dead_letter,
    only_contenders_take_jobs,
)
