"""Real processes for the programs, from whichever kvtwist runs them. Each starts when needed."""

import signal
from contextlib import closing, contextmanager
from functools import cached_property

from kvtwist.testing.processes import KVCLI, TWISTD, Processes, free_ports
from tests.processes.databases import EtcdMembers, Gateways


class Servers:
    """The programs share them, so each uses keys of its own."""

    def __init__(self):
        self._processes = Processes(0)
        self._nodes = {}
        self.directory = self._processes.directory

    def close(self):
        self._processes.close()

    def unused_address(self):
        return f"127.0.0.1:{free_ports(1)[0]}"

    def _start(self, program, ready, *options):
        address = self.unused_address()
        command = (*TWISTD, "-n", program, f"--addr={address}", *options)
        self._nodes[address] = self._processes.run(command, address)
        self._nodes[address].wait_for(ready)
        return address

    def node(self, *options):
        """Start a cluster of one node, and return its address."""
        is_fixed = any(each.startswith(("--memory", "--cluster-version-max")) for each in options)
        ready = "bootstrapped cluster" if is_fixed else "cluster version is"
        return self._start("kvnode", ready, f"--id=node-{len(self._nodes)}", *options)

    def proxy(self, program, peers, *options):
        """Start ``kvhttp`` or ``kvredis``, and return its address."""
        return self._start(program, "serving", f"--peers={peers}", *options)

    def kvcli(self, peers=None):
        """The start of a command line."""
        return (*KVCLI, f"--peers={peers or self.peers}")

    @cached_property
    def peers(self):
        return self.node("--partitions=4")

    @cached_property
    def http(self):
        return self.proxy("kvhttp", self.peers)

    @cached_property
    def redis(self):
        return self.proxy("kvredis", self.peers)

    @cached_property
    def gateway(self):
        return Gateways(self._processes, EtcdMembers(self._processes, 1).url, 1).peers[0]

    @contextmanager
    def unreplicated(self):
        """Yield the peers of three nodes without copies, and a function that kills one node."""
        with closing(Processes()) as processes:
            processes.options = ("--replicas=1", "--partitions=8")
            processes.found()
            yield processes.peers, processes.nodes[3].kill

    @contextmanager
    def frozen(self, address):
        self._nodes[address].signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._nodes[address].signal(signal.SIGCONT)
