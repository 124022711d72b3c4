"""The servers that the tests share. Each test has keys of its own."""

import atexit
from functools import cache

from tests.interop.servers import consul, proxy
from tests.processes.nodes import Processes
from tests.processes.redis.servers import Servers


@cache
def proxy_ports():
    """Two proxies. With one node and a long timeout, a busy machine makes no request fail."""
    cluster = Servers(1)
    atexit.register(cluster.close)
    cluster.found()
    return [proxy(cluster, "--timeout=60", "--clean-paths").port for _ in range(2)]


@cache
def consul_port():
    processes = Processes(nodes=0)
    atexit.register(processes.close)
    return consul(processes)[0].port
