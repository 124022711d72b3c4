"""Where programs of earlier releases import these from."""

from kvtwist.kv.snapshots.rounds import ChangeProbe

__all__ = ["ChangeProbe"]
