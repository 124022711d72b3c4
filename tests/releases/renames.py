"""The private names that have changed since the last release, whose replayed tests use them."""

import re

RENAMES = (
    (r"\bhot\._suspects\b", "self.client._kv.runner.blocked._pending"),
    (r"\.detour\.reset\(", ".detour.stop("),
    # Stubs of `ask` get routes and members in the place of addresses.
    (r"(calls\.ask = lambda .* asked\.append\(address)", r"\1.address"),
    (r"(numbers\[follower)", r"\1.address"),
    (r"(PinBackup, lambda .* int\(address)", r"\1.address"),
)
"""Pairs of a regular expression and its replacement."""


def renamed(source):
    for pattern, replacement in RENAMES:
        source = re.sub(pattern, replacement, source, flags=re.MULTILINE)
    return source
