"""Takes the prefix of `Client.with_prefix` out of results and errors."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.operations import checked_bytes
from kvtwist.core.ring import tag
from kvtwist.core.text import quoted
from kvtwist.errors import ConditionsFailed, ManyFailed

_Result = TypeVar("_Result")


def checked_prefix(outer: bytes, prefix: bytes | str) -> bytes:
    whole = outer + checked_bytes("prefix", prefix)
    if b"{" in whole and tag(whole) == whole:
        raise ValueError(
            f"the prefix {quoted(whole)} would break the hash tags of its keys: its first brace "
            "must begin a whole tag, as in 'app:{tenant}:'"
        )
    return whole


def stripped(prefix: bytes, work: Deferred[_Result]) -> Deferred[_Result]:
    """Remove *prefix* from the keys in the errors of *work*, and in its result if it is a dict."""
    return work.addBoth(_strip, prefix) if prefix else work


def _strip(result: Any, prefix: bytes) -> Any:
    def short(by_key: Mapping[bytes, Any]) -> dict[bytes, Any]:
        return {key.removeprefix(prefix): each for key, each in by_key.items()}

    if not isinstance(result, Failure):
        return short(result) if isinstance(result, dict) else result
    error = result.value
    if isinstance(error, ConditionsFailed):
        failures = [each._replace(key=each.key.removeprefix(prefix)) for each in error.failures]
        text = error.args[0]
        for before, after in zip(error.failures, failures, strict=True):
            text = text.replace(quoted(before.key), quoted(after.key), 1)
        error.failures, error.args = tuple(failures), (text,)
    elif isinstance(error, ManyFailed):
        error.results, error.errors = short(error.results), short(error.errors)
    return result
