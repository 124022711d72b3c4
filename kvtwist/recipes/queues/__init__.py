"""Durable queues: their keys (`layout`), the search for a free job, and what programs call."""
