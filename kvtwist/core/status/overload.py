"""What status says about nodes that refuse requests for lack of CPU time."""

from __future__ import annotations

from collections.abc import Sequence

from kvtwist.core.status.summary import Summary
from kvtwist.core.words import names


def with_overload(summary: Summary, overloaded: Sequence[str]) -> Summary:
    """Add the *overloaded* nodes to a summary, also beside other problems: load may cause them."""
    if not overloaded:
        return summary
    fact = f"{names(overloaded)} {'is' if len(overloaded) == 1 else 'are'} overloaded"
    more = "Some requests are refused for lack of CPU time: kvcli top shows who causes the load."
    if summary.level == "good":
        return Summary("warn", f"All partitions are available, but {fact}.", more)
    return summary._replace(more=f"{summary.more} {fact}. {more}".lstrip())
