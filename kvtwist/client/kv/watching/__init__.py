"""Follows changes: watches, mirrors, and waits for a key or for a job."""
