"""Durable queues. Each line builds on those below it.

===========================  ==========================================================
`queue`, `typed`             what programs call
`working`                    gives jobs to the program: ``take`` and ``work``
`scheduling`                 adds a job for each time of a schedule: ``repeat``
`managing`, `inspection`     looks at jobs, and counts, awaits, retries and cancels them
`jobs`, `claiming`           a claimed job, from its claim to the end of that attempt
`enqueue`                    puts jobs
`source`, `finding`          what one client knows of a queue; the search for a free job
`model`                      the keys, and the state machine of a job. It is pure
===========================  ==========================================================
"""
