"""Simulates a whole Raft group in one process and in virtual time, with many failures.

`kvtwist.core.raft` and `kvtwist.core.state` run unchanged. Everything around them is simulated:
clocks, network, disks, crashes, clients and operators. All random choices come from one number, the
seed. So the same seed always gives the same run. After each step the simulator checks the
invariants of the papers. At the end it checks that the clients' histories are linearizable.

* `plan`: the random choices for a run
* `schedule`: virtual time
* `network`: loses, repeats, delays and reorders messages; can be partitioned
* `disk`: a journal with a cache that a crash empties
* `machine`: the state machine, as its clients see it
* `member`: a replica and its caller: an example of how to use `kvtwist.core.raft`
* `watch`: what a member reports to the invariants and to its clients
* `faults`: causes failures
* `operator`: changes the membership, transfers leadership, and has the failure detector
* `clients`: send requests, and record the answers
* `ledger`: the true state of the whole group
* `invariants`: what must always hold
* `simulation`: one run; `simulator`: what a campaign of many needs
* `mutants`: bugs that the simulator must find
"""
