"""The error of a wounded attempt. Like all errors, it must be outside the compiled modules."""

from __future__ import annotations

from kvtwist.errors import Unavailable


class Wounded(Unavailable):
    """The attempt gives way. No caller gets this error."""
