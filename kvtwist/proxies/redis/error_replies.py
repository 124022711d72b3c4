"""The error reply for each way in which a job can fail.

A client must be able to tell "not done" from "unknown". Redis libraries retry neither code.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.error_text import explain
from kvtwist.errors import DifferentTags, Forbidden, NotDone, OutcomeUnknown, Refused
from kvtwist.proxies.redis.resp import Error

_log = Logger(namespace="kvtwist.redis")


def error_of(failure: Failure, warn: Callable[[str], None]) -> Error:
    """:param warn: is told of a problem with the cluster."""
    error = failure.value
    match error:
        case Error():
            return error.with_traceback(None)
        case Forbidden():
            return Error(f"NOPERM the proxy's certificate does not allow this: {error}")
        case DifferentTags():
            return Error(
                "ERR nothing was changed: a cluster in memory has no commands on keys of several "
                "partitions: start the proxy with a hash tag in its prefix, as in --prefix={redis}:"
            )
        case Refused():
            return Error(f"ERR nothing was changed: {error}")
        case NotDone():
            warn(f"a command was not done: {error}")
            return Error(f"NOTDONE nothing was changed: {error}")
        case OutcomeUnknown():
            warn(f"the outcome of a command is unknown: {error}")
            return Error(f"UNKNOWN the command may have taken effect: {explain(error)}")
    _log.failure("a command has failed", failure)
    return Error("UNKNOWN the command may have taken effect: see the traceback in the proxy's log")
