"""Gives simulated hosts one core each, on which their work takes virtual time.

Each Python call and each socket operation has a fixed cost. As in a real reactor, an iteration runs
the timers that are due, and then reads once from each ready socket. Caches change the number of
calls, so a seed replays exactly only in a new process with the same Python and libraries.
"""

import sys
from contextlib import contextmanager
from functools import partial

from kvtwist.testing.connections import SimulatedTransport
from tests.simulation.planting import planted

CALL_SECONDS = 1.3e-6
SOCKET_SECONDS = 20e-6
"""Both are about the costs on a Xeon with 2 GHz."""
READ_BYTES_MAX = 1 << 16


class Core:
    """Runs the work of *host*, at *slowness* times the usual costs.

    :ivar busy_seconds: the sum of all costs.
    :ivar longest_seconds: of any iteration.
    :ivar is_shared: whether it is slow because the process gets only a part of it.
    """

    def __init__(self, host, slowness):
        self.busy_seconds = self.longest_seconds = 0.0
        self._host, self._clock = host, host.network.clock
        self.slowness, self.is_shared = slowness, True
        self._due, self._ready = [], {}
        self._steps = None
        self._calls = self._socket_operations = 0
        self._run_on_host, self._host_seconds = host.run, host.seconds
        host.run, host.seconds = self.run, self.seconds

    def seconds(self):
        """The host's time within the running step. Reading it costs one call."""
        calls = self._calls
        now = self._host_seconds() + self.spent_seconds()
        self._calls = calls
        return now

    def spent_seconds(self):
        """The cost of the running step so far."""
        seconds = self._calls * CALL_SECONDS + self._socket_operations * SOCKET_SECONDS
        return seconds * self.slowness

    def run(self, call):
        self._due.append(call)
        self._wake()

    def poll(self, transport):
        self._ready[transport] = None
        self._wake()

    def charge_send(self, transport):
        """Data leaves only after the work that has come before it."""
        self._socket_operations += 1
        transport._free_at = max(transport._free_at, self._clock.now + self.spent_seconds())

    def _wake(self):
        if self._steps is None:
            self._steps = self._iterations()
            self._clock.after(0, self._run_on_host, self._step)

    def _iterations(self):
        while self._due or self._ready:
            began, due, self._due = self._clock.now, self._due, []
            yield from due
            for transport in [*self._ready]:
                yield partial(self._read, transport)
            self.longest_seconds = max(self.longest_seconds, self._clock.now - began)

    def _read(self, end):
        del self._ready[end]
        if end._arrived and end._is_reading and end.is_open and end._protocol is not None:
            data = b"".join(end._arrived)
            end._arrived.clear()
            if rest := data[READ_BYTES_MAX:]:
                end._arrived.append(rest)
                self.poll(end)
            self._socket_operations += 1
            end._protocol.dataReceived(data[:READ_BYTES_MAX])
        if end._end_after is not None and not end._arrived:
            end.close(end._end_after)

    def _step(self):
        call = next(self._steps, None)
        if call is None:
            self._steps = None
            return
        self._host.cpu_share = 1 / max(1, self.slowness) if self.is_shared else 1.0
        tracer = sys.gettrace()
        sys.settrace(self._count if self.slowness else tracer)
        try:
            call()
        finally:
            sys.settrace(tracer)
        seconds = self.spent_seconds()
        self._calls = self._socket_operations = 0
        self.busy_seconds += seconds
        self._clock.after(seconds, self._run_on_host, self._step)

    def _count(self, frame, event, argument):
        self._calls += 1


@contextmanager
def cores(hosts, slowness=1.0):
    """Give each of *hosts* a `Core`. Start their nodes in the block: a node keeps its clock."""
    by_host = {host: Core(host, slowness) for host in hosts}

    def read(original, end):
        if core := by_host.get(end.host):
            core.poll(end)
        else:
            original(end)

    def send(original, end, *arguments):
        if core := by_host.get(end.host):
            core.charge_send(end)
        original(end, *arguments)

    def arrive(original, end, receive, what):
        """The kernel takes data while the process is busy."""
        if end.other.host in by_host and receive == end.other.receive:
            receive(what)
        else:
            original(end, receive, what)

    def plant(patch):
        for name, wrapper in (("_read", read), ("send", send), ("_arrive", arrive)):
            patch.replace(SimulatedTransport, name, partial(_wrapped, wrapper))

    with planted(plant):
        yield [*by_host.values()]


def _wrapped(wrapper, original):
    return lambda *arguments: wrapper(original, *arguments)
