"""The state machine of a partition. It applies committed log entries, and does no input or output.

Clusters on disk and in memory use the same state machine. Start with `machine`. The other modules:

* `commands`: what a log entry can ask for
* `operations` and `execution`: put, delete, increment, touch and get, and what they do
* `outcomes` and `answers`: the results
* `sessions`: why a client can safely retry a write
* `partition_state`: all data of a partition, in a `sorted_map`
* `snapshot`: this data as a stream of bytes
* `logtime`: the leader's clock, which decides when records expire
* `records` and `fields`: the other byte formats
"""
