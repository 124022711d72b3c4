"""etcd as an external engine. It speaks to etcd's JSON gateway, so it needs no other package.

From the bottom: `connection` (HTTP and TLS), `members` (failover and login), `epochs` (revisions
that never repeat), `keys`, `pages`, `counting` and `changes` (the watch), and `engine`.

The engine's own keys begin with ``kvtwist/etcd/``, just behind the data, so one watch has both:

* ``epoch/OFFSET``: the beginning of an epoch.
* ``beat/OFFSET``: the time of the latest heartbeat. Only the current epoch has one.
* ``pulse``: each heartbeat writes it, also one whose clock is behind.
* ``due/SECONDS/LEASE``: when a lease that is not renewable is over. It is attached to the lease.
"""
