"""Where programs of earlier releases import these from."""

from kvtwist.api.records import Item
from kvtwist.kv.scan import Scan

__all__ = ["Item", "Scan"]
