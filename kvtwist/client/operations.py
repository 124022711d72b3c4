"""Where programs of earlier releases import these from."""

from kvtwist.api.operations import (
    Condition,
    Consistency,
    Delete,
    Duration,
    Get,
    Increment,
    Operation,
    Put,
    Touch,
)

__all__ = [
    "Condition",
    "Consistency",
    "Delete",
    "Duration",
    "Get",
    "Increment",
    "Operation",
    "Put",
    "Touch",
]
