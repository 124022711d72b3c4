"""Where programs of earlier releases import these from."""

from kvtwist.client.mirror import Mirror

__all__ = ["Mirror"]
