"""Locks, leases, registrations, elections, semaphores and queues.

All are ordinary keys, written with `kvtwist.kv.kv.KV`, so nodes know nothing of them.
`renewal` keeps their keys alive, and `methods` adds them to the client.
"""
