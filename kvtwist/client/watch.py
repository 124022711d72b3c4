"""Stored pickles name this module for `Change`, so the path must stay importable."""

from kvtwist.api.records import Change

__all__ = ["Change"]
