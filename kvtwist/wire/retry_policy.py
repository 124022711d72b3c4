"""Decides whether a request may be sent again after an error. Clients and nodes use the same rules:

* Nothing was sent, or the other end says that nothing was done: yes.
* A read: yes.
* A write without an answer: only the client may send it again, and only in a session. A node that
  has forwarded the write must not (C3).
* The request is not acceptable, or a condition did not hold: no. This is the final result.
* A quorum lacks disk space: no. Retries would hold up the deletes that make room.
* The session or the generation is wrong: not in the same form. Only the client can correct it.
"""

from __future__ import annotations

from twisted.protocols import amp

from kvtwist.errors import (
    DiskFull,
    KvtwistError,
    NotANumber,
    OutcomeUnknown,
    Refused,
    SessionRefused,
    VersionMismatch,
    WrongGeneration,
)
from kvtwist.wire.commands import WRITES

CONDITION_ERRORS = (VersionMismatch, NotANumber)
"""The partition has compared the request with the stored value. This result is final."""


def is_retryable(
    command: type[amp.Command], error: KvtwistError, has_request_id: bool = False
) -> bool:
    """Whether the same request may be sent again.

    :param has_request_id: true only for a client, and only for a write in a session.
    """
    if isinstance(error, OutcomeUnknown):
        return has_request_id or command not in WRITES
    if isinstance(error, SessionRefused):
        return error.reason == "too_many_answers"
    if isinstance(error, DiskFull):
        return not error.setting
    return not isinstance(error, (Refused, WrongGeneration, *CONDITION_ERRORS))
