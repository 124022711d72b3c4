"""Runs real nodes with real faults: they are killed, frozen, restarted and cut off.

A run founds a cluster of ``twistd kvnode`` processes with RocksDB on disk. Real clients use it,
while a schedule of faults hits the processes and the network. All operations go into one history.
At the end all faults are over, every key is read again, and `tests.linearizability` checks the
history. ``docs/internals/verification.md`` explains the runs and their reports.

The modules:

* `schedule` draws the faults from a seed; pure.
* `moves` moves replicas, `members` changes the members, and `switches` switches the layout.
* `cluster` runs the nodes, `network` connects them, and `faults` makes the faults happen.
* `load` runs the clients, which write `values`. `visitor` is a client that asks any node.
* `outages` finds out how long each partition accepted no write; pure.
* `verdict` checks a history, and `evidence` saves it.
* `remains` compares the disks of the stopped nodes.
* `report` collects all results, and tells whether the run was valid; pure.
* `campaign` is one run, from the bootstrap of the cluster to the verdict. `node_campaign` has what
  only nodes need, and `gateways` what only gateways over etcd or PostgreSQL need.

The same seed gives the same schedule, but real processes behave differently each time. So look for
the cause of a failure in the saved logs and history, and write a test in the simulators.
"""
