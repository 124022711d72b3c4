"""Locks, leases, registrations, elections and semaphores.

All are ordinary keys, written with `kvtwist.client.kv.kv.KV`. Nodes recognize some of them by their
shape: see docs/internals/recipes.md.
`renewal` keeps their keys alive, and `kvtwist.client.recipe_methods` adds them to the client.
"""
