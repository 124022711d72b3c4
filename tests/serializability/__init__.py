"""Checks that transactions and plain requests on the same keys are strictly serializable.

* `history`: what clients have asked and found
* `search`: the checker. These two import nothing from kvtwist.
* `banks`: groups of keys, each with a history of its own
* `teller`: the requests of a client, for the simulator and for chaos runs
* `redis_teller`: the commands of one connection to a Redis proxy
* `runs`: what the tests of gateways and of proxies share
"""
