"""The unit of time of Raft and of failure detection in a node."""

from typing import Final

TICK_SECONDS: Final = 0.05
"""A heartbeat is sent every two ticks. The election timeout is ten ticks."""
LOCK_WAIT_TICKS: Final = 6
"""A request waits so long for a key that a transaction has locked. Then it begins again, if its
caller still waits."""
