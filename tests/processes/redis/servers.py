"""Real nodes with proxies, Debian's Redis, and a plain client for both."""

import shutil
import socket
from contextlib import closing

from twisted.trial.unittest import SkipTest

from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION
from tests.processes.nodes import SECONDS_MAX, TWISTD, Processes, free_ports
from tests.proxies.redis.replies import request, take_replies


def need(*programs):
    for program in programs:
        if shutil.which(program) is None:
            raise SkipTest(f"needs {program}")


class Servers(Processes):
    """A cluster that is ready for transactions."""

    def found(self):
        super().found()
        for node in self.nodes.values():
            node.wait_for(f"cluster version is {CLUSTER_VERSION}")

    def proxy(self, *options):
        """Start a proxy. Returns its port and its process."""
        (port,) = free_ports(1)
        command = (*TWISTD, "-n", "kvredis", f"--addr=:{port}", f"--peers={self.peers}", *options)
        program = self.run(command, f"proxy-{port}")
        program.wait_for("serving Redis clients")
        return port, program

    def redis(self):
        """Start Redis. Returns its port."""
        need("redis-server")
        (port,) = free_ports(1)
        command = ("redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "")
        self.run(command, "redis").wait_for("Ready to accept")
        return port


def started(test, nodes=1):
    servers = test.enterContext(closing(Servers(nodes)))
    servers.found()
    return servers


class Caller:
    """Its replies are those of `tests.proxies.redis.replies`."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), SECONDS_MAX)
        self._buffer = bytearray()

    def __call__(self, command):
        return self.pipeline([command])[0]

    def pipeline(self, commands):
        self.socket.sendall(b"".join(map(request, commands)))
        return self.read(len(commands))

    def read(self, count):
        replies = []
        while len(replies) < count:
            if not (data := self.socket.recv(1 << 22)):
                raise ConnectionError(f"closed after {replies}")
            self._buffer += data
            replies += take_replies(self._buffer)
        return replies

    def close(self):
        self.socket.close()
