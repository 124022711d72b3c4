"""Durable queues.

==============================  ==========================================================
`layout`, `notes`, `policy`     the keys; what a job remembers; which attempts count. Pure
`source`, `clock`               what one client knows of a queue; the cluster's time
`enqueue`                       puts jobs
`finder`, `taking`              find a free job, and claim it
`claims`, `company`, `jobs`     a running job: its key, its neighbours, and how it ends
`worker`                        the loop of ``work``
`inspection`, `repair`          looks at jobs; retries and cancels them
`queue`                         what programs call
==============================  ==========================================================
"""
