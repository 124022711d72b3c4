"""Simulates transactions on whole nodes: `tests.simulation.nodes` with other clients, more faults,
and shorter runs.

* `plan`: the random choices for a run
* `clients`: processes that run `tests.serializability.teller`; `backups`: one that makes backups
* `faults`: failures between the entries of a transaction
* `simulation`: one run; `simulator`: what a campaign of many needs
* `mutants`: bugs that the simulator must find
"""
