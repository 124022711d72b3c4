"""Stored pickles name this module for these classes, so the path must stay importable."""

from kvtwist.api.operations import Condition, Delete, Get, Increment, Put, Touch

__all__ = ["Condition", "Delete", "Get", "Increment", "Put", "Touch"]
