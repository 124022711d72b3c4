"""``twistd kvredis``: a stateless proxy that serves Redis clients with `kvtwist.client.Client`.

A request passes through these modules::

    server       the port, and the limits of all connections together
    connection   bytes to requests (resp), one after the other; flow control
    session      what a connection has selected, watched and queued; requests to jobs
    batches      jobs that write the same key wait for each other (key queues), and run together
    store        reads the keys of a job, runs it on a view, commits what has changed
    commands/    what each command does to a view

`lua` runs scripts in another process, and `keyspace` has the commands that walk over a database.
`resp`, `view`, `counters`, `patterns` and `commands` are pure. Nothing in this package is
public API.
"""
