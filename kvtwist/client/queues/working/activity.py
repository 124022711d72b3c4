"""What one worker has done, for the list of workers."""

from __future__ import annotations

from dataclasses import dataclass, field

from kvtwist.client.queues.claiming.attempt import Attempt
from kvtwist.client.queues.model.lifecycle import Event


@dataclass(slots=True)
class Activity:
    """An attempt that is released or interrupted is neither finished nor failed.

    :ivar running: when each attempt has begun, by ``kv.seconds()``, the oldest first.
    :ivar job_seconds: the total duration of the finished and the failed attempts.
    """

    running: dict[Attempt, float] = field(default_factory=dict)
    finished: int = 0
    failed: int = 0
    job_seconds: float = 0.0

    def count(self, attempt: Attempt, ending: Event, seconds: float) -> None:
        if ending in (Event.FAILURE, Event.MISUSE) or attempt.error_type:
            self.failed += 1
        elif ending is Event.RETURN and not attempt.is_put_back:
            self.finished += 1
        else:
            return
        self.job_seconds += seconds
