"""Where programs of earlier releases import these from."""

from kvtwist.kv.watching.watch import Watch

__all__ = ["Watch"]
