"""The bound of the evictable keys."""
