"""Tells ``twistd`` that there are ``kvnode``, ``kvredis`` and ``kvhttp``.

Only literals, because whatever is raised here is swallowed by Twisted's search for plugins: the
commands would be missing without a word.
"""

from twisted.application.service import ServiceMaker

kvnode = ServiceMaker(
    "kvtwist node",
    "kvtwist.tap",
    "A node of a kvtwist cluster: a sharded key-value store.",
    "kvnode",
)

kvredis = ServiceMaker(
    "kvtwist Redis proxy",
    "kvtwist.redis.tap",
    "A proxy through which Redis clients use a kvtwist cluster.",
    "kvredis",
)

kvhttp = ServiceMaker(
    "kvtwist HTTP proxy",
    "kvtwist.http.tap",
    "A proxy through which HTTP and Consul clients use a kvtwist cluster.",
    "kvhttp",
)
