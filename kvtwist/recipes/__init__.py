"""Locks, leases, registrations, elections, semaphores and queues.

All are ordinary keys, written with the client's public operations (`context.Store`), so nodes know
nothing of them. `renewal` keeps their keys alive, and `methods` adds them to the client.
"""
