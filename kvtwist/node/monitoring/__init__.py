"""Metrics and logs of a node."""
