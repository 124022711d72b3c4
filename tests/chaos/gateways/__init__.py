"""Chaos runs of gateways. The load, the faults of the gateways and the verdict are those of nodes.

* `schedule` adds faults of the database's servers; pure.
* `servers` runs etcd or PostgreSQL, and makes those faults happen.
* `watcher` follows all keys through the faults, and `sightings` checks what it saw; pure.
* `campaign` is one run.
"""
