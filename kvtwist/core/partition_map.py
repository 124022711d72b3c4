"""Stored pickles name this module for `PartitionMap`, so the path must stay importable."""

from kvtwist.core.cluster.partition_map import PartitionMap

__all__ = ["PartitionMap"]
