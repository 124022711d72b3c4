"""Decides when the expiry of a client's or admin's certificate is announced, and in which words."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from kvtwist.core.rights import Certificate

DAY_SECONDS: Final = 86_400
WARNING_DAYS: Final = 30


def expires_soon(certificate: Certificate, now_seconds: float) -> bool:
    """Return whether *certificate* is due for renewal.

    It never is in the first half of its validity, or no renewal of a short one would end a warning.
    """
    half_seconds = (certificate.end_seconds - certificate.start_seconds) / 2
    return certificate.end_seconds - now_seconds <= min(WARNING_DAYS * DAY_SECONDS, half_seconds)


def expiry_text(left_seconds: float) -> str:
    for unit, seconds in (("days", DAY_SECONDS), ("hours", 3600)):
        if left_seconds >= 2 * seconds:
            return f"expires in {left_seconds / seconds:.0f} {unit}"
    return "expires within 2 hours" if left_seconds > 0 else "has expired"


def expiry_notes(answers: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    """Yield one sentence for each holder that these answers to `Status` report."""
    rows = [row for each in answers for row in each.get("expiring_certificates") or ()]
    earliest: dict[str, int] = {}
    for seconds, holder in sorted((row["left_seconds"], row["holder"]) for row in rows):
        earliest.setdefault(holder, seconds)
    for holder, seconds in earliest.items():
        advice = "renew it with kvcli cert" if holder else "kvcli status shows admins its name"
        yield f"the certificate of {holder or 'a caller'} {expiry_text(seconds)}: {advice}"
