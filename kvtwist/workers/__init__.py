"""The worker process of ``kvcli queue work`` and ``manage.py kvworker``. Not a public API.

A command parses its options with `options`, describes its queues and schedules with `plan`, and
passes them to `process.serve`.
"""
