"""Simulates whole nodes and their clients in one process and in virtual time, with many failures.

`kvtwist.service.Node` and `kvtwist.client.Client` run unchanged, with everything that they use.
`kvtwist.testing` simulates the layer below them: reactors, clocks, network and disks. All random
choices come from one number, the seed. So the same seed always gives the same run, to the last byte
on the wire. During a run, the nodes are compared with the data on all disks. At the end the
clients' histories are checked.

* `plan`: the random choices for a run
* `keys`: the keys that clients use
* `clients`: processes with real clients; `stock` has clients that use stock AMP
* `scanner`, `watcher`, `lock_users`: programs with one task each
* `history`: the requests and answers of all clients
* `supervised`: machines that start their nodes again
* `faults`: causes failures; `unknown_nodes` has hosts that are not members
* `lasting`: faults that stay, and the client that must be served meanwhile
* `world`: the network, with a name server
* `operator`: changes the members; `membership` has the rules for that
* `ledger`: the true state of the cluster: entries, leaders, and the data on each disk
* `invariants`: what must always hold
* `watching`: calls the invariants at the right moments
* `rollbacks`: puts old copies of disks back
* `clones`, `lone_host`: a copy of the cluster, and a host that is a cluster of its own
* `status_check`: compares ``kvcli status`` with the truth
* `salvaging`: ends a run that has lost too many disks
* `judging`: checks the clients' histories
* `surroundings`: lower limits
* `simulation`: one run; `simulator`: what a campaign of many needs
* `mutants`: bugs that the simulator must find

docs/internals/verification.md says how to run it, and explains its output.
"""
