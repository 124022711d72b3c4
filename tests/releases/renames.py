"""The private names that have changed since the last release, whose replayed tests use them."""

import re

RENAMES = (
    (r"kv\.transactions import _home$", "kv.hot_transactions import home_of as _home"),
    (r"\(transaction, arguments, deadline\)", "(transaction, arguments, *rest)"),
)
"""Pairs of a regular expression and its replacement."""


def renamed(source):
    for pattern, replacement in RENAMES:
        source = re.sub(pattern, replacement, source, flags=re.MULTILINE)
    return source
