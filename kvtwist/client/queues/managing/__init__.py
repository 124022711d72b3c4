"""Counts, awaits, retries and cancels jobs that the caller has not claimed."""
