"""A node's storage: its data directory, the database in it, and what kvtwist writes there.

From the bottom up:

* `engine` is the interface of a database. `rocks` implements it; the simulator has its own.
* `checksums` frames each value, `layout` defines the keys.
* `disk_threads` has the threads that wait for the disk. `store` commits many writes together.
* `reclaim` decides when the store compacts, to give disk space back.
* `logs` stores Raft logs, `records` and `states` store the state machines of partitions.
* `snapshots` reads and writes whole partitions. `backup` is the file of a whole cluster.
* `watermarks` notices a disk that has gone back in time. `lock` keeps other processes out.
* `directory` opens all of that when a node starts.
* `offline` checks, salvages, restores and migrates the directories of stopped nodes.
"""
