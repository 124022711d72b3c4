"""Where programs of earlier releases import these from."""

from kvtwist.recipes.held import HeldLock
from kvtwist.recipes.locks import Lock

__all__ = ["HeldLock", "Lock"]
