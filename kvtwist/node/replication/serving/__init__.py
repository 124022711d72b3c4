"""Serves a partition's requests at its replica: writes, reads, ranges, and waits for locks."""
