"""Where programs of earlier releases import the result of ``Client.topology()`` from."""

from kvtwist.core.cluster.partition_map import PartitionMap

__all__ = ["PartitionMap"]
