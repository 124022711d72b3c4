"""What the answers of etcd mean."""

from __future__ import annotations

import json
from typing import Final

from kvtwist.errors import (
    DiskFull,
    EngineUnavailable,
    KvtwistError,
    OutcomeUnknown,
    Overloaded,
    Refused,
    TooLarge,
)
from kvtwist.gateway.engines import Forgotten, LeaseEnded
from kvtwist.gateway.engines.etcd.connection import Response
from kvtwist.gateway.engines.etcd.messages import Body

_NOT_FOUND, _DENIED, _EXHAUSTED, _OUT_OF_RANGE, _UNAUTHENTICATED = 5, 7, 8, 11, 16
"""gRPC's codes of errors."""
_UNKNOWN: Final = 2
_UNSURE: Final = (1, _UNKNOWN, 4, 13, 14)
"""After these codes, a write may have been done."""
_LIMITS: Final = {
    "too large": "--max-request-bytes",
    "larger than max": "--max-request-bytes",
    "too many operations": "--max-txn-ops",
}
_NOT_HERE: Final = ("not supported for learner", "no leader", "not leader", "not capable")
"""This member has done nothing, and another one may serve the request."""
_NO_LOGIN: Final = ("user name is empty", "revision of auth store is old", "invalid auth token")
_ADVICE: Final = {
    404: "it has no JSON gateway there: use its client port, and enable-grpc-gateway: true",
    400: "it wants TLS: begin --engine with etcds://",
}


class Denied(EngineUnavailable):
    """etcd does not accept the user, or the user lacks a right."""

    code = ""


class NoLogin(Denied):
    """The request had no token, or one that has expired."""

    code = ""


class LeaderChanged(EngineUnavailable):
    """A read has waited through an election. The member works, and all others may say the same."""

    code = ""


class NoSpace(DiskFull):
    """etcd is over its quota. It says so also for the writes that it did last."""

    code = ""


def answer_of(response: Response, is_write: bool) -> Body:
    """:raises KvtwistError: `EngineUnavailable` if another member may do better."""
    try:
        answer = json.loads(response.body)
    except ValueError:
        answer = None
    if not isinstance(answer, dict):
        raise _other_answer(response, is_write)
    if response.status != 200 or "error" in answer:
        raise error_of(answer, is_write)
    result: Body = answer.get("result", answer)  # a stream has each answer in "result"
    return result


def _other_answer(response: Response, is_write: bool) -> KvtwistError:
    if b"CommonName" in response.body:
        return Denied(
            "etcd's JSON gateway refuses client certificates with a common name while "
            "authentication is enabled: use one without, and a user with a password"
        )
    if response.status in _ADVICE:
        return EngineUnavailable(_ADVICE[response.status])
    return error_of({"message": f"it answers with HTTP status {response.status}"}, is_write)


def error_of(answer: Body, is_write: bool) -> KvtwistError:
    answer = answer["error"] if isinstance(answer.get("error"), dict) else answer  # in a stream
    message = str(answer.get("message", "no reason"))
    code = answer.get("code", answer.get("grpc_code", _UNKNOWN))
    if code == _UNAUTHENTICATED or any(each in message for each in _NO_LOGIN):
        return NoLogin(f"etcd wants a user and a password ({message}): see --engine")
    if code == _DENIED or "authentication failed" in message:
        return Denied(f"etcd refuses this gateway's user ({message})")
    if option := next((name for text, name in _LIMITS.items() if text in message), None):
        return TooLarge(f"the request is over etcd's {option}: {message}")
    if code == _NOT_FOUND and "lease" in message:
        return LeaseEnded(message)
    if code == _OUT_OF_RANGE and "revision" in message:
        return Forgotten(message)
    if code == _EXHAUSTED:
        if "space" in message:
            return NoSpace(f"etcd accepts no writes: {message}")
        return Overloaded(f"etcd is overloaded: {message}")
    is_not_here = any(each in message for each in _NOT_HERE)
    if code not in _UNSURE and not is_not_here:
        return Refused(f"etcd refuses the request: {message}")
    if is_write and not is_not_here:
        return unknown_outcome(message)
    return LeaderChanged(message) if "leader changed" in message else EngineUnavailable(message)


def unknown_outcome(why: object) -> OutcomeUnknown:
    return OutcomeUnknown(f"the write was sent to etcd, and its outcome is unknown ({why})")
