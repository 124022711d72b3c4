"""Where programs of earlier releases import these from."""

from kvtwist.kv.snapshots.copy import RangeCopy

__all__ = ["RangeCopy"]
