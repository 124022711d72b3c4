"""The promises of schedules, ``due_at``, ``fail`` and results, in the form of `invariants`."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate, pairwise
from math import ceil, floor

from tests.simulation.recipes.deploys import NEW_SECONDS
from tests.simulation.recipes.notes import Notes
from tests.simulation.recipes.plan import NODES, Plan
from tests.simulation.recipes.schedules import STEPS_SECONDS

ROUNDING_SECONDS = 1e-6


def one_job_for_each_time(notes: Notes, plan: Plan) -> Iterator[str]:
    for _, subject, commits in notes["commits"]:
        if commits > 1:
            yield f"{subject} has had {commits} jobs"
    for job in sorted({*notes.times("dead scheduled job")} & {*notes.times("winner")}):
        yield f"{job} is both done and a dead letter"


def no_time_is_early(notes: Notes, plan: Plan) -> Iterator[str]:
    for kind in ("scheduled job", "overlapping job", "exclusive job"):
        yield from _early(notes, kind)


def due_at_is_kept(notes: Notes, plan: Plan) -> Iterator[str]:
    return _early(notes, "due_at job")


def _early(notes: Notes, kind: str) -> Iterator[str]:
    """A job may be early only by as much as the clocks of all nodes have been ahead."""
    steps = [(now, seconds / NODES) for now, who, seconds in notes["clock step"] if who == "nodes"]
    for now, job, due, *_ in notes[kind]:
        ahead = max(accumulate((seconds for at, seconds in steps if at <= now), initial=0))
        if due > now + ahead:
            yield f"{job} runs at {now:.3f}, before {due:.3f}"


def series_go_on(notes: Notes, plan: Plan) -> Iterator[str]:
    for name, began, times, end in _steady_times(notes):
        if not times:
            yield f"{name} has no job from {began:.3f} to {end:.3f}"


def no_time_is_skipped(notes: Notes, plan: Plan) -> Iterator[str]:
    for name, began, times, end in _steady_times(notes):
        for before, after in pairwise((began, *times, end)):
            if after - before > STEPS_SECONDS[name] + ROUNDING_SECONDS:
                yield f"{name} has no job between {before:.3f} and {after:.3f}"


def _steady_times(notes: Notes) -> Iterator[tuple[str, float, list[float], float]]:
    for began, _, end in notes["steady"]:
        for name in STEPS_SECONDS:
            times = {due for _, _, due, series in notes["scheduled job"] if series == name}
            yield name, began, sorted(each for each in times if began <= each <= end), end


def results_are_committed(notes: Notes, plan: Plan) -> Iterator[str]:
    winners = {job: attempt for _, job, attempt in notes["winner"]}
    for end, _ in notes["results read"]:
        for now, job, result in (*notes["awaited result"], *notes["stored result"]):
            if now <= end and (result is None or result != winners.get(job)):
                yield f"{job} has the result {result}, but {winners.get(job)} has committed it"


def jobs_do_not_overlap(notes: Notes, plan: Plan) -> Iterator[str]:
    for now, _, jobs in notes["unfinished"]:
        if len(jobs) > 1:
            yield f"{jobs} are all unfinished at {now:.3f}"


def skipping_ends(notes: Notes, plan: Plan) -> Iterator[str]:
    for began, _, end in notes["deployed"]:
        if not any(began <= due <= end for _, _, due in notes["exclusive job"]):
            yield f"the series without overlap has no job from {began:.3f} to {end:.3f}"


def new_schedule_holds(notes: Notes, plan: Plan) -> Iterator[str]:
    for began, _, end in notes["deployed"]:
        times = sorted({due for _, _, due in notes["overlapping job"] if began <= due <= end})
        steps = range(ceil(began / NEW_SECONDS), floor(end / NEW_SECONDS) + 1)
        if times != [each * NEW_SECONDS for each in steps]:
            yield f"from {began:.3f} to {end:.3f}, the changed schedule has jobs at {times}"


def fail_is_final(notes: Notes, plan: Plan) -> Iterator[str]:
    for _, job, error, found in notes["after fail"]:
        if found != ("dead", error):
            yield f"{job} is {found} after fail({error!r})"


SCHEDULE_INVARIANTS = (
    one_job_for_each_time,
    no_time_is_early,
    due_at_is_kept,
    series_go_on,
    no_time_is_skipped,
    results_are_committed,
    jobs_do_not_overlap,
    skipping_ends,
    new_schedule_holds,
    fail_is_final,
)
