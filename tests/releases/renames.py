"""The private names that have changed since the last release, whose replayed tests use them."""

import re

RENAMES = (
    # A piece now has eight times as many chunks.
    (r'"_CHUNK_BYTES", 64', '"_CHUNK_BYTES", 8'),
)
"""Pairs of a regular expression and its replacement."""


def renamed(source):
    for pattern, replacement in RENAMES:
        source = re.sub(pattern, replacement, source, flags=re.MULTILINE)
    return source
