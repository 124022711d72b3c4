"""The text of an error for people, as ``kvcli`` and the proxies show it."""

from __future__ import annotations

from kvtwist.errors import KvtwistError, OutcomeUnknown


def explain(error: KvtwistError) -> str:
    """Return the message for people. If the outcome is unknown, add what that means (C1)."""
    if isinstance(error, OutcomeUnknown) and error.advice:
        return f"{error}: {error.advice}"
    return str(error)
