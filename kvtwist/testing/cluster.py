"""A whole cluster in one process and in virtual time, for the tests of its users."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Self, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import AUTO
from kvtwist.core.cluster.topology import PARTITIONS_DEFAULT
from kvtwist.core.raft_terms import majority
from kvtwist.core.ring import partition_of
from kvtwist.core.status.layouts import AWAITS_LAYOUT
from kvtwist.service import NodeConfig
from kvtwist.testing.clock import Clock
from kvtwist.testing.disk import DiskQuality
from kvtwist.testing.garbage import uncollected
from kvtwist.testing.machine import Machine
from kvtwist.testing.network import Host, Network, NetworkQuality
from kvtwist.testing.node import SimulatedNode
from kvtwist.testing.recorder import Recorder

PORT = 8001
CLIENT = "client"
"""The name of the machine on which all clients run."""
CLIENT_IP = "127.0.1.1"
"""All machines have loopback addresses, so that no program needs a certificate."""
STEP_SECONDS = 0.01
BOOTSTRAP_SECONDS_MAX = 30.0
RESULT_SECONDS_MAX = 60.0

_ASYNCIO_ERRORS = ("await wasn't used with future", "no running event loop", "Task got bad yield")
_WRONG_STYLE = (
    "SimulatedCluster has Twisted clients: pass each call to cluster.run(), or await it in a "
    "coroutine that you pass. Test blocking and asyncio code with the fixture kvtwist_cluster."
)

_Result = TypeVar("_Result")


class SimulatedCluster:
    """A cluster for tests: real nodes and clients, on a simulated network, with simulated disks.

    ::

        with SimulatedCluster(nodes=3, seed=42) as cluster:
            client = cluster.client()
            cluster.run(client.put("user:42", "alice"))
            cluster.node("node-2").kill()
            cluster.run(client.get("user:42"))

    The nodes are called ``node-1``, ``node-2`` and so on. Time is virtual. It passes only
    within `run` and `advance`, and a minute takes less than a second. A test needs no real reactor.

    All chances come from *seed*: how long a packet needs, who wins an election, which unfinished
    writes survive a crash. The same test with the same seed always gives the same run.

    Use it in a ``with`` statement, or call `close` at the end. Until then there is no garbage
    collection in the whole process.

    :param nodes: the number of nodes. They are named ``node-1``, ``node-2`` and so on.
    :param seed: the seed of all random decisions.
    :param groups: the layout, as in a node's ``--groups``. With ``"each"``, every partition has a
        leader of its own. By default, up to three nodes share one log, as real ones do.
    :ivar reactor: for programs that set timers or make connections of their own. It has only
        ``callLater``, ``seconds``, ``connectTCP`` and ``listenTCP``.
    :ivar addresses: of all nodes, for programs that make their own `Client`.
    """

    def __init__(self, nodes: int = 3, seed: int = 42, *, groups: str = AUTO) -> None:
        if nodes < 1:
            raise ValueError(f"a cluster of {nodes} nodes cannot work: use at least 1")
        configs = _configs(nodes, groups)
        self._uncollected = uncollected()
        self._uncollected.__enter__()
        self._is_open = True
        self._is_running = False
        self._network = Network(Random(f"network {seed}"), NetworkQuality())
        self._client_random = Random(f"client {seed}")
        self._machines = _machines(configs, seed, self._network)
        self.addresses = [str(each.address) for each in self._machines.values()]
        self.reactor: Host = self._network.boot(CLIENT_IP)
        for machine in self._machines.values():
            machine.start()
        title = f"A simulated cluster, seed {seed}"
        self._recorder = Recorder([*self._machines.values()], self._network, title, CLIENT_IP)
        if not self._wait_for(self._is_ready, BOOTSTRAP_SECONDS_MAX):
            states = self._states()
            self.close()
            raise TimeoutError(
                f"not ready after {BOOTSTRAP_SECONDS_MAX:g} virtual seconds: {states}"
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        _note_wrong_style(error)
        self.close()

    def close(self) -> None:
        """Stop all nodes and clients.

        Until then, garbage collection is off in the whole process.
        """
        if self._is_open:
            self._is_open = False
            self._network.close()
            self._machines.clear()
            self._uncollected.__exit__(None, None, None)

    # -- the program under test -----------------------------------------------------------------

    def client(self, **options: Any) -> Client:
        """Return a Twisted client of the cluster.

        :param options: the keywords of `Client`, such as `timeout_seconds`.
        """
        self._check_open()
        options.setdefault("random", self._client_random.random)
        options.setdefault("cluster_id", "")  # not that of the environment
        return Client(self.reactor, self.addresses, **options)

    def run(
        self,
        work: Deferred[_Result] | Coroutine[Any, Any, _Result],
        seconds_max: float = RESULT_SECONDS_MAX,
    ) -> _Result:
        """Advance the simulated time until `work` is done. Return its result, or raise its error.

        :param work: a Deferred, or the coroutine that a call of an ``async def`` function returns.
        :raises TimeoutError: after `seconds_max` of simulated time.
        """
        outcome: list[Any] = []
        with self._time_passes() as clock:
            _deferred(work).addBoth(outcome.append)
            clock.run_until_filled(outcome, clock.now + seconds_max)
        if not outcome:
            raise TimeoutError(self._explain(seconds_max))
        result = outcome[0]
        if isinstance(result, Failure):
            _note_wrong_style(result.value)
            result.raiseException()
        return result  # type: ignore[no-any-return]

    def advance(self, seconds: float) -> None:
        """Advance the simulated time by `seconds`."""
        with self._time_passes() as clock:
            clock.run_until(clock.now + seconds)

    def record(self, path: str | Path, title: str = "") -> None:
        """Write the run so far into an HTML file at `path`, which replays it in the dashboard.

        The file needs no server. It contains the names of nodes, but no keys or values.

        :param title: the first line of the page.
        """
        self._check_open()
        Path(path).write_bytes(self._recorder.html(title))

    def note(self, text: str, why: str = "") -> None:
        """Add the sentence `text` to the timeline of the recording.

        :param why: a longer explanation, which the button "Why?" shows.
        """
        self._check_open()
        self._recorder.note(text, why)

    # -- the nodes ------------------------------------------------------------------------------

    @property
    def nodes(self) -> list[SimulatedNode]:
        """All nodes, including those that are down."""
        self._check_open()
        return [SimulatedNode(machine) for machine in self._machines.values()]

    def node(self, name: str) -> SimulatedNode:
        """Return the node with this `name`."""
        self._check_open()
        if name not in self._machines:
            raise ValueError(f"there is no node {name!r}, only {', '.join(self._machines)}")
        return SimulatedNode(self._machines[name])

    def leader(self, key: str | bytes) -> SimulatedNode:
        """Return the node that leads the partition of `key`, and so serves its requests.

        During an election, the simulated time advances until there is a leader.

        :raises TimeoutError: when too few nodes are left to elect a leader.
        """
        raw = key.encode() if isinstance(key, str) else key
        partition = partition_of(raw, PARTITIONS_DEFAULT)
        self._check_open()
        leader = self._wait_for(lambda: self._leader(partition), RESULT_SECONDS_MAX)
        if leader is None:
            raise TimeoutError(f"no node can lead the partition of {key!r}: {self._states()}")
        return SimulatedNode(leader)

    # -- the network ----------------------------------------------------------------------------

    def cut(self, name: str, *others: str) -> None:
        """Cut the network between machines, until `mend`.

        Connections stay open, but no data arrives.

        :param name: the name of a node, or ``"client"`` for the machine of all clients.
        :param others: the machines that it cannot reach. The default is every other machine.
        """
        ips = self._ips()
        if unknown := {name, *others} - set(ips):
            raise ValueError(f"there is no {min(unknown)!r} to cut off, only {', '.join(ips)}")
        here = ips.pop(name)
        for there in [ips[other] for other in others if other != name] or ips.values():
            self._network.cuts |= {(here, there), (there, here)}

    def mend(self) -> None:
        """Repair all cuts. The data that was held back arrives now."""
        self._network.cuts = frozenset()

    # -- what is behind it ----------------------------------------------------------------------

    def _ips(self) -> dict[str, str]:
        self._check_open()
        return {name: each.ip for name, each in self._machines.items()} | {CLIENT: CLIENT_IP}

    def _check_open(self) -> None:
        if not self._is_open:
            raise RuntimeError("this cluster is closed: make a new SimulatedCluster")

    @contextmanager
    def _time_passes(self) -> Iterator[Clock]:
        self._check_open()
        if self._is_running:
            raise RuntimeError("the cluster runs already: use 'await' within a coroutine")
        self._is_running = True
        try:
            yield self._network.clock
        finally:
            self._is_running = False

    def _wait_for(self, find: Callable[[], _Result | None], seconds: float) -> _Result | None:
        """Let time pass until *find* returns something, but not longer than *seconds*."""
        end = self._network.clock.now + seconds
        while not (found := find()) and self._network.clock.now < end:
            self.advance(STEP_SECONDS)
        return found

    def _is_ready(self) -> bool:
        nodes = [machine.node for machine in self._machines.values()]
        return all(
            each.cluster.topology and each._parts.assembly.reports.problem() != AWAITS_LAYOUT
            for each in nodes
        ) and all(self._leader(partition) for partition in range(PARTITIONS_DEFAULT))

    def _leader(self, partition: int) -> Machine | None:
        """The leader that a majority of the replicas follows. A node that was cut off may still
        believe that it leads."""
        running = [each for each in self._machines.values() if each.is_up and not each.is_frozen]
        followed = Counter(
            each.node._parts.assembly.router.partitions.leader(partition) for each in running
        )
        for machine in running:
            partitions = machine.node._parts.assembly.router.partitions
            needed = majority(len(machine.node.cluster.founded().replicas(partition)))
            if partitions.leads(partition) and followed[machine.name] >= needed:
                return machine
        return None

    def _states(self) -> str:
        return ", ".join(f"{each.name} is {each.state}" for each in self.nodes)

    def _explain(self, seconds: float) -> str:
        return (
            f"no result after {seconds:g} virtual seconds ({self._states()}). "
            "If the program waits for a timer or a connection of its own, give it cluster.reactor; "
            "threads and the real reactor do not work here"
        )


def _configs(nodes: int, groups: str) -> list[NodeConfig]:
    founders = tuple(Address(f"127.0.0.{number}", PORT) for number in range(1, nodes + 1))
    return [
        NodeConfig(name=f"node-{number}", listen=address, founders=founders, groups=groups)
        for number, address in enumerate(founders, start=1)
    ]


def _machines(configs: list[NodeConfig], seed: int, network: Network) -> dict[str, Machine]:
    return {
        config.name: Machine(config, network, Random(f"{config.name} {seed}"), DiskQuality())
        for config in configs
    }


def _note_wrong_style(error: BaseException | None) -> None:
    """Explain the errors of blocking code, which takes a Deferred for a result, and of asyncio."""
    if isinstance(error, AttributeError):
        is_wrong = isinstance(error.obj, Deferred)
    elif isinstance(error, TypeError):
        is_wrong = bool(re.search(r"'(Deferred|Request|Scan|Watch|Lock)'", str(error)))
    elif isinstance(error, RuntimeError):
        is_wrong = str(error).startswith(_ASYNCIO_ERRORS)
    else:
        return
    if is_wrong and _WRONG_STYLE not in getattr(error, "__notes__", ()):
        error.add_note(_WRONG_STYLE)


def _deferred(work: Any) -> Deferred[Any]:
    if isinstance(work, Deferred):
        return work
    if isinstance(work, Coroutine):
        return Deferred.fromCoroutine(work)
    raise TypeError(
        f"run() takes a Deferred or a coroutine, not {work!r}: "
        "call the function, and let it return its Deferred"
    )
