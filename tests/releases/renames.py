"""Edits of the last release's tests: for private names that have changed, and for races."""

import re

RENAMES = (
    # A piece now has eight times as many chunks.
    (r'"_CHUNK_BYTES", 64', '"_CHUNK_BYTES", 8'),
    # Also on its own release, the test fails if the abandoned thread wakes up during the last jobs.
    (r"== 1 else over\.set\(\)$", "== 1 else (over.set(), threads[0].join())"),
)
"""Pairs of a regular expression and its replacement."""


def renamed(source):
    for pattern, replacement in RENAMES:
        source = re.sub(pattern, replacement, source, flags=re.MULTILINE)
    return source
