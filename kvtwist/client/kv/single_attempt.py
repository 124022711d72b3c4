"""A transaction that gets one short attempt, so that its calls have time left for another commit.

They may be sent again only if that attempt can never commit. If its outcome is unknown, the client
*aborts* it: the retries have the same request id, but only a false condition on the coordinator's
key. The session answers all attempts like the first one that reaches its log. So the answer has
either the transaction's results or the failed condition, and needs no other partition.
"""

from __future__ import annotations

from typing import Final

from kvtwist.client.sending.aborts import false_conditions
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.errors import ConditionsFailed, KvtwistError, Unavailable
from kvtwist.wire.amp.codec import Values

ATTEMPT_PART: Final = 0.25
"""The attempt gets at most this part of the time that is left."""


class Aborted(Unavailable):
    """The attempt has changed nothing, and never will. No caller gets this error.

    :ivar reason: the error of the attempt.
    """

    reason: KvtwistError | None = None


class SingleAttempt(Request):
    """The request of a transaction without conditions. It raises `Aborted` instead of retrying."""

    runner: RequestRunner
    _original: Values | None = None

    def begin_retries(self) -> None:
        assert self.write_attempts is not None
        if self.runner.seconds() >= self.end_seconds:
            return  # it ends with the usual error
        if not self.write_attempts.is_unknown:
            # Every attempt was refused or never sent, so there is nothing to abort.
            raise self._aborted()
        # This runs before each retry. From the second on, `arguments` are those of the abort.
        self._original = self._original or self.arguments
        never = false_conditions(self.key)
        self.arguments = self._original | {"conditions": never, "operations": ()}
        self.work_seconds = 0.0
        super().begin_retries()

    def _aborted(self) -> Aborted:
        error = Aborted(str(self.last_error))
        error.reason = self.last_error
        return error

    def answered(self, answer: Values) -> None:
        # Results belong to the original operations, even if they answer the abort.
        self.arguments = self._original or self.arguments
        super().answered(answer)

    def end(self, error: BaseException) -> None:
        # The transaction has no conditions of its own. So the abort has reached the log first.
        super().end(self._aborted() if isinstance(error, ConditionsFailed) else error)
