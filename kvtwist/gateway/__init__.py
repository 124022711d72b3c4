"""The data of a *gateway*: a node that keeps it in an external engine, such as etcd.

`records` reads the data, `writes` changes it, and `watches` reports its changes. `partitions` is
the interface to the rest of the node, and `start` makes the node a cluster of one.

The only partition has all keys, and every gateway leads it. So several gateways serve the same
data, and know nothing of each other.
"""
