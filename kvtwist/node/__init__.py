"""What a node does with its network, its disk and its data.

The rules are pure code in `kvtwist.core`, and the format of messages is in `kvtwist.wire`. This
package connects them with Twisted, and `kvtwist.service` creates its objects.

A request passes through `port`, `requests` and the interface in `partitions`, and ends in
`replication` (on disk), `partitions.memory` or `external` (a gateway). Beside this data path,
`membership` knows the other nodes, and `controller` changes which replicas are where.
"""
