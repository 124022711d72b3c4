"""Keeps the evictable keys within their bound. `kvtwist.core.eviction` has the rules."""
