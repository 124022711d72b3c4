"""The Celery broker and result backend, without worker processes."""
