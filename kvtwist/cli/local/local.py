"""``kvcli local``: runs a whole cluster in the foreground. Each node is a process."""

from __future__ import annotations

import os
import socket
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from twisted.internet import task
from twisted.internet.defer import Deferred

from kvtwist.cli.exit_codes import EXIT_OK, EXIT_UNAVAILABLE
from kvtwist.cli.local.child import Child
from kvtwist.cli.local.dashboard import LocalPage, open_browser
from kvtwist.cli.local.old_data import delete_old_data, free_name, new_nodes, nodes_to_start
from kvtwist.cli.local.proxies import Proxy
from kvtwist.cli.run import run
from kvtwist.cli.show import Printer
from kvtwist.cli.signals import Interruption
from kvtwist.client import Client
from kvtwist.core.address import LOOPBACK, Address
from kvtwist.core.cluster.groups import EACH
from kvtwist.core.status.health import by_problem
from kvtwist.core.status.layouts import AWAITS_LAYOUT
from kvtwist.core.words import FROZEN, partitions
from kvtwist.errors import ConfigurationError, KvtwistError
from kvtwist.storage.installed import check_rocksdict
from kvtwist.wire.survey import Survey

READY_SECONDS_MAX = 30.0
STOP_SECONDS_MAX = 5.0
ACTS = ("kill", "freeze", "start", "wake")
"""What the page can do to a node."""
ADD = "add"
"""The page can also add a node, if the cluster is not in memory."""
NODES_MAX = 16
PORT_MAX = 65535
POSSIBLE = {"down": ("start",), "frozen": ("kill", "wake"), "starting": ("kill", "freeze")}
"""What the page can do to a node, by its state in `LocalCluster.states`."""


class LocalCluster:
    """Nodes on consecutive loopback ports.

    :param members: the address of each node.
    :param joining: the names of the nodes that join the cluster of the others.

    :ivar peers: the addresses of all nodes, in the form of ``--peers``.
    :ivar all_ended: fires when all processes have ended, but not if a person has killed the last
        one on the page.
    :ivar is_stopping: whether `stop` was called.
    """

    def __init__(
        self,
        reactor: Any,
        members: Mapping[str, Address],
        options: list[str],
        printer: Printer,
        verbose: bool,
        joining: Collection[str] = (),
    ) -> None:
        self._reactor = reactor
        self._printer = printer
        self._members = {**members}
        self._joining = {*joining}
        self._options = options
        self.peers = ",".join(f":{address.port}" for address in members.values())
        self._verbose = verbose
        self._nodes: dict[str, Child] = {}
        self._running: set[Child] = set()
        self.all_ended: Deferred[None] = Deferred()
        self.is_stopping = False

    def start(self) -> None:
        for name in self._members:
            self._start(name)

    def _start(self, name: str) -> None:
        how = "join" if name in self._joining else "peers"
        own = [f"--id={name}", f"--addr=:{self._members[name].port}"]
        self._nodes[name] = self._spawn(
            name, "kvnode", *own, f"--{how}={self.peers}", *self._options
        )

    def _spawn(self, name: str, *arguments: str) -> Child:
        child = Child(name, self._printer, self._verbose)
        self._running.add(child)
        child.start(self._reactor, *arguments)
        child.ended.addCallback(self._ended, child)
        return child

    async def start_proxies(self, ports: Mapping[Proxy, int]) -> bool:
        """Start the proxies, and return whether all have opened their ports."""
        if self.is_stopping:
            return False
        children = {}
        for proxy, port in ports.items():
            options = [f"--addr=:{port}", f"--peers={self.peers}"]
            options += [f"--prefix={proxy.tagged_prefix}"] if "--memory" in self._options else []
            children[port] = self._spawn(proxy.plugin, proxy.plugin, *options)
        return all([await self._listens(child, port) for port, child in children.items()])

    async def _listens(self, child: Child, port: int) -> bool:
        while child in self._running:
            with suppress(OSError), socket.create_connection((LOOPBACK, port), timeout=1):
                return True
            await task.deferLater(self._reactor, 0.05, lambda: None)
        return False

    # -- the buttons of the page ------------------------------------------------------------------

    def states(self) -> dict[str, str]:
        """Return why each node may not answer."""
        return {
            name: "down"
            if node.is_stopping or node not in self._running
            else "frozen"
            if node.is_frozen
            else "starting"
            for name, node in self._nodes.items()
        }

    def act(self, what: str, name: str) -> str:
        """Do *what*, one of `ACTS`, to a node, or `ADD` one. Returns a sentence that says it.

        :raises ConfigurationError: when that is not possible.
        """
        if what == ADD:
            return self._add()
        node = self._nodes.get(name)
        if node is None or what not in ACTS:
            raise ConfigurationError(f"there is no {what[:40]!r} for a node {name[:40]!r}")
        state = self.states()[name]
        if what not in POSSIBLE[state]:
            state = "running" if state == "starting" else state
            raise ConfigurationError(f"{name} is {state}, so the button {what!r} does nothing")
        match what:
            case "kill":
                node.stop("KILL")
                return f"You killed {name}."
            case "freeze":
                node.freeze(True)
                return f"You froze {name}. {FROZEN}"
            case "wake":
                node.freeze(False)
                return f"You woke {name}."
        self._start(name)
        return f"You started {name} again."

    def _add(self) -> str:
        """Start one more node, which joins the cluster."""
        if len(self._members) >= NODES_MAX:
            raise ConfigurationError(f"{NODES_MAX} nodes are enough for one machine")
        name = free_name(self._members)
        address = Address(LOOPBACK, max(each.port for each in self._members.values()) + 1)
        _check_ports([address])
        self._members[name] = address
        self._joining.add(name)
        self._start(name)
        return f"You added {name}."

    async def is_ready(self) -> bool:
        """Wait until every node answers and every partition is available. If this fails, print the
        reason and return ``False``."""
        client = Client(self._reactor, self.peers, insecure=True, cluster_id="")
        deadline = self._reactor.seconds() + READY_SECONDS_MAX
        try:
            while len(self._running) == len(self._nodes):
                problem = await self._problem(client)
                if not problem:
                    return True
                if self._reactor.seconds() > deadline:
                    self._printer.error(f"not ready within {READY_SECONDS_MAX:g} s: {problem}")
                    break
                await task.deferLater(self._reactor, 0.05, lambda: None)
        finally:
            await client.close()
        return False

    async def stop(self) -> None:
        """Stop all processes, and wait until they have ended."""
        self.is_stopping = True
        for node in self._running:
            node.stop()
        late = self._reactor.callLater(STOP_SECONDS_MAX, self._kill)
        if self._running:
            await self.all_ended
        elif not self.all_ended.called:
            self.all_ended.callback(None)
        if late.active():
            late.cancel()

    async def _problem(self, client: Client) -> str:
        """Return why the cluster is not ready, or an empty text if it is."""
        survey = Survey(client.ask)
        try:
            await survey.ask_status(self._members.values())
        except KvtwistError as error:
            return str(error)
        for address, answer in survey.answers.items():
            if isinstance(answer, str):
                return f"{address}: {answer}"
            if not answer["cluster_id"]:
                return f"{answer['name']} waits for {', '.join(answer['waiting_for'])}"
            if answer.get("not_ready") == AWAITS_LAYOUT:
                return AWAITS_LAYOUT
        assert survey.partition_map is not None
        await survey.ask_replicas(survey.partition_map.members, 0, None)
        verdicts = survey.verdicts(range(survey.partition_map.settings.partitions))
        problems = by_problem(verdicts)
        return next((f"{partitions(numbers)}: {why}" for why, numbers in problems.items()), "")

    def _ended(self, how: str, node: Child) -> None:
        self._running.discard(node)
        if not node.is_stopping:
            self._printer.error(f"{node.name} ended {how}")
        is_killed = node.is_stopping and not self.is_stopping and node.name in self._nodes
        if not self._running and not is_killed:
            self.all_ended.callback(None)
        elif not node.is_stopping and self._running.isdisjoint(self._nodes.values()):
            for proxy in self._running:
                proxy.stop("KILL")

    def _kill(self) -> None:
        for node in self._running:
            node.stop("KILL")


def run_local(
    nodes: int | None,
    port: int,
    settings: Mapping[str, int],
    printer: Printer,
    *,
    page_port: int,
    proxies: Mapping[Proxy, int],
    groups: str | None = None,
    evictable_bytes_max: int | None = None,
    in_memory: bool = False,
    is_fresh: bool = False,
    verbose: bool = False,
) -> None:
    """Run a cluster until it is interrupted.

    :param nodes: ``None`` for as many as the cluster in this directory has, or 3.
    :param settings: the cluster settings that the user gave.
    :param page_port: the port of the page; 0 for no page.
    :param proxies: the proxies to start, with their ports.
    :param is_fresh: delete the data of an earlier cluster first.
    :raises ConfigurationError: the old data belongs to another cluster, or a port is in use.
    """
    if not in_memory:
        check_rocksdict()
    elif groups not in (None, EACH):
        raise ConfigurationError("a cluster in memory has no log: leave out --groups or --memory")
    is_new = in_memory or is_fresh
    names, joining = new_nodes(nodes) if is_new else nodes_to_start(nodes, settings, groups)
    members = {name: Address(LOOPBACK, port + at) for at, name in enumerate(names)}
    _check_ports(members.values())
    ports = [page_port, *proxies.values(), *(each.port for each in members.values())]
    for proxy, its_port in proxies.items():
        if ports.count(its_port) > 1:
            raise ConfigurationError(
                f"port {its_port} is used twice: choose another {proxy.option}"
            )
        _check_ports([Address(LOOPBACK, its_port)], proxy.option, proxy.original)
        proxy.check()
    if is_fresh:
        delete_old_data()
    options = [f"--{name}={number}" for name, number in settings.items()]
    options += [f"--groups={groups}"] if groups else []
    if evictable_bytes_max is not None:
        options.append(f"--evictable-bytes-max={evictable_bytes_max}")
    options += ["--memory"] if in_memory else []

    async def work(reactor: Any) -> int:
        cluster = LocalCluster(reactor, members, options, printer, verbose, joining)
        acts = ACTS if in_memory else (*ACTS, ADD)
        return await _run(reactor, cluster, printer, len(names), page_port, proxies, acts)

    run(work)


def _check_ports(
    addresses: Iterable[Address], option: str = "--port", likely: str = "another cluster"
) -> None:
    """Otherwise the nodes of another cluster could answer here, as if this one were ready."""
    for address in addresses:
        if address.port > PORT_MAX:
            raise ConfigurationError(f"there is no port over {PORT_MAX}: choose another --port")
        try:
            socket.create_server((address.host, address.port)).close()
        except OSError as error:
            raise ConfigurationError(
                f"cannot listen on {address}: {os.strerror(error.errno or 0)}: stop the program "
                f"that uses this port ({likely}?), or choose another {option}"
            ) from error


async def _run(
    reactor: Any,
    cluster: LocalCluster,
    printer: Printer,
    nodes: int,
    page_port: int,
    proxies: Mapping[Proxy, int],
    acts: Sequence[str],
) -> int:
    def stop() -> None:
        Deferred.fromCoroutine(cluster.stop())

    Interruption(lambda: reactor.callFromThread(stop))
    cluster.start()
    page = None
    if await cluster.is_ready() and await cluster.start_proxies(proxies):
        printer.line(
            f"{'1 node is' if nodes == 1 else f'{nodes} nodes are'} ready; Ctrl-C stops "
            f"{'it' if nodes == 1 else 'them'}. "
            f"In another terminal: kvcli --peers={cluster.peers} put user:42 alice"
        )
        for proxy, port in proxies.items():
            printer.line(proxy.announcement.format(Address(LOOPBACK, port)))
        page = _open_page(reactor, cluster, printer, page_port, acts) if page_port else None
        with suppress(OSError):  # the cluster needs no reader
            printer.flush()
    elif not cluster.is_stopping:
        await cluster.stop()
        return EXIT_UNAVAILABLE
    await cluster.all_ended
    if page is not None:
        await page.close()
    return EXIT_OK if cluster.is_stopping else EXIT_UNAVAILABLE


def _open_page(
    reactor: Any, cluster: LocalCluster, printer: Printer, port: int, acts: Sequence[str]
) -> LocalPage | None:
    """Show the cluster in the browser. Without a free port it works, too."""
    page = LocalPage(reactor, port, cluster.peers, cluster.states, acts, cluster.act)
    try:
        page.open()
    except ConfigurationError as error:
        printer.error(f"there is no dashboard: {error}")
        return None
    printer.line(f"Dashboard: {page.url}")
    open_browser(page.url)
    return page
