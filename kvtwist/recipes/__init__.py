"""Locks, leases, registrations, elections, semaphores and queues.

All are ordinary keys, written with `kvtwist.kv.kv.KV`. Nodes recognize some of them by their
shape: see docs/internals/recipes.md.
`renewal` keeps their keys alive, and `methods` adds them to the client.
"""
