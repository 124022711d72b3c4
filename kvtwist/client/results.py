"""Stored pickles name this module for `Record`, so the path must stay importable."""

from kvtwist.api.records import Record

__all__ = ["Record"]
