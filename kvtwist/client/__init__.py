"""The client: ``from kvtwist.client import Client``."""

from kvtwist.client.client import Client
from kvtwist.client.locks import HeldLock, Lock
from kvtwist.client.mirror import Mirror
from kvtwist.client.operations import Condition, Delete, Get, Increment, Put, Touch
from kvtwist.client.results import Record
from kvtwist.client.scan import Item, Scan
from kvtwist.client.watch import Change, Watch
from kvtwist.core.state.outcomes import Counted

__all__ = [
    "Change",
    "Client",
    "Condition",
    "Counted",
    "Delete",
    "Get",
    "HeldLock",
    "Increment",
    "Item",
    "Lock",
    "Mirror",
    "Put",
    "Record",
    "Scan",
    "Touch",
    "Watch",
]
