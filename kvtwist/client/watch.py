"""Where programs of earlier releases import these from."""

from kvtwist.kv.watching.watch import Change, Watch

__all__ = ["Change", "Watch"]
