"""Decides what a scheduler writes. It is pure. Any number may run, and none of them leads.

Rule 1: one key holds the last time that has got its job. A job commits together with a later time
    in that key, on condition of the key's version. So no time gets two jobs.
Rule 2: each process follows its own schedule, and only describes it in the key. So an old process
    cannot bring an old schedule back.
Rule 3: the key also holds the next time that any process expects. Times from then on are *missed*
    if nobody fires them, and share one job. Earlier times before a process has started are not:
    its schedule is new, and a deploy must not fire it for the past.
Rule 4: a *skipped* time is settled as in rule 1, but without a job. The key still names the last
    job. A stored key may lack the count of such times.
Rule 5: if the key describes another schedule, a time before the process has started gets a job only
    within `CHANGE_GRACE`. That is enough for a deploy, and revives nothing that was retired.
"""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from kvtwist.client.queues.scheduling.times import Times

CHANGE_GRACE: Final = timedelta(hours=1)


class Progress(NamedTuple):
    """The value of a schedule's key.

    :ivar last: no time up to this one gets a job any more.
    :ivar fired: the time of the last job, if there was one.
    :ivar skipped: the number of skipped times, of which *skipped_at* is the last.
    """

    last: datetime
    next: datetime
    fired: datetime | None
    text: str
    skipped: int = 0
    skipped_at: datetime | None = None

    def encoded(self) -> bytes:
        fields = self._asdict()
        if not self.skipped:
            del fields["skipped"], fields["skipped_at"]
        return json.dumps(fields, default=datetime.isoformat).encode()


class Plan(NamedTuple):
    """One step of a scheduler.

    :ivar progress: what the key must hold afterwards.
    :ivar due: the time of the job to add with it, if any.
    :ivar wake: when this scheduler must look again.
    """

    progress: Progress
    due: datetime | None
    wake: datetime


def read_progress(value: bytes) -> Progress | None:
    """Return what a schedule's key holds; ``None`` if the value is damaged."""
    try:
        fields = json.loads(value)
        last, following = (datetime.fromisoformat(fields[each]) for each in ("last", "next"))
        text = fields["text"].encode(errors="replace").decode()
        fired = None if fields["fired"] is None else datetime.fromisoformat(fields["fired"])
        progress = Progress(last.astimezone(UTC), following.astimezone(UTC), fired, text)
        if skipped := int(fields.get("skipped", 0)):
            skipped_at = datetime.fromisoformat(fields["skipped_at"]).astimezone(UTC)
            return progress._replace(skipped=skipped, skipped_at=skipped_at)
        return progress
    except ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError:
        return None


def plan(
    times: Times, stored: Progress | None, started: datetime, now: datetime, is_first: bool
) -> Plan:
    """Return the next step of a scheduler.

    :param started: when it has started, or has found its key removed.
    :param now: the earliest time that it can be, so that no job is early.
    :param is_first: whether it has yet to describe its schedule in the key.
    """
    if stored is None:
        wake = times.after(started)
        return Plan(Progress(started, wake, None, times.text), None, wake)
    settled = max(stored.last, min(started, stored.next - timedelta.resolution))  # rule 3
    if stored.text != times.text:
        settled = max(settled, min(started, now - CHANGE_GRACE))  # rule 5
    latest, wake = times.around(stored.last, max(now, settled))
    due = latest if latest is not None and latest > settled else None
    if due is None and is_first and max(stored.last, now - CHANGE_GRACE) < stored.next <= now:
        due = stored.next  # the schedule before a deploy has missed it
        _, wake = times.around(due, now)
    if due is not None:
        return Plan(stored._replace(last=due, next=wake, fired=due, text=times.text), due, wake)
    if is_first or not now < stored.next <= wake:
        # `last` stays, as another process may fire `latest`. But a new series must count from it.
        last = latest if latest and times.begins_anew(stored.last, latest) else stored.last
        return Plan(stored._replace(last=last, next=wake, text=times.text), None, wake)
    return Plan(stored, None, stored.next)  # if nobody expects that time any more, it is not missed


def skipping(step: Plan, previous: datetime) -> Progress:
    """Return what the key holds if *step* adds no job, because that of *previous* is unfinished."""
    skipped = step.progress.skipped + 1
    return step.progress._replace(fired=previous, skipped=skipped, skipped_at=step.due)
