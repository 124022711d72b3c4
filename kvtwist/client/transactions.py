"""Where programs of earlier releases import these from."""

from kvtwist.api.records import TransactionResult

__all__ = ["TransactionResult"]
