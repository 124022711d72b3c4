"""What status says about nodes that refuse requests, because their CPU or disk cannot keep up."""

from __future__ import annotations

from collections.abc import Mapping

from kvtwist.core.events import OVERLOAD_REASONS
from kvtwist.core.status.summary import Summary
from kvtwist.core.words import names


def with_overload(summary: Summary, limits: Mapping[str, str]) -> Summary:
    """Add the overloaded nodes to a summary, also beside other problems: load may cause them.

    :param limits: by node, a key of `OVERLOAD_REASONS`.
    """
    if not limits:
        return summary
    fact = f"{names(sorted(limits))} {'is' if len(limits) == 1 else 'are'} overloaded"
    why = ", and ".join(
        text for limit, text in OVERLOAD_REASONS.items() if limit in limits.values()
    )
    more = f"Some requests are refused {why}: kvcli top shows who causes the load."
    if summary.level == "good":
        return Summary("warn", f"All partitions are available, but {fact}.", more)
    return summary._replace(more=f"{summary.more} {fact}. {more}".lstrip())
