"""Stored pickles name this module for `Item`, so the path must stay importable."""

from kvtwist.api.records import Item

__all__ = ["Item"]
