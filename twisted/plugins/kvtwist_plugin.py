"""Tells ``twistd`` that there are ``kvnode``, ``kvredis`` and ``kvhttp``.

It has only literals, because Twisted skips a plugin that raises, and the commands would be missing.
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
    "kvtwist.proxies.redis.tap",
    "A proxy through which Redis clients use a kvtwist cluster.",
    "kvredis",
)

kvhttp = ServiceMaker(
    "kvtwist HTTP proxy",
    "kvtwist.proxies.http.tap",
    "A proxy through which HTTP and Consul clients use a kvtwist cluster.",
    "kvhttp",
)
