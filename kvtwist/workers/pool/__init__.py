"""The process pool: the worker keeps the claims, and each slot runs its handler in a child.

::

    worker --pipe--> guard --starts--> child --> its subprocesses ...
       ^------ socket: jobs, calls, answers ----^

The end of the pipe makes `kvtwist.workers.job_guard` kill the child and all its descendants. So a
deliberate kill and the death of the worker take the same path.

`parent` is the worker's side. `child` runs the handlers, whose jobs forward their calls through
`remote_attempt`, so each job has one state machine, in the worker.
"""
