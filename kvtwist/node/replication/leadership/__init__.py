"""Moves leaderships: to their owners, and away from a slow disk, link or CPU."""
