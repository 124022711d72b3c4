"""Edits of the last release's tests: for private names that have changed, and for races."""

import re

RENAMES = (
    # The sentence names the leader now. Only a module that is not replayed compares it.
    (r"^    STALLED,\n", ""),
)
"""Pairs of a regular expression and its replacement."""


def renamed(source):
    for pattern, replacement in RENAMES:
        source = re.sub(pattern, replacement, source, flags=re.MULTILINE)
    return source
