"""Celery workers on real nodes, while both are killed."""
