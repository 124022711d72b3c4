"""Where programs of earlier releases import these from."""

from kvtwist.api.records import BatchResult, Record

__all__ = ["BatchResult", "Record"]
