"""The pytest fixtures `kvtwist_cluster`, three real nodes, and `kvtwist_client`, their client.

Your ``conftest.py`` must name this module::

    pytest_plugins = ["kvtwist.testing.pytest_plugin"]

pytest does not load it by itself, because all test runs on the machine would become slower.
"""

from __future__ import annotations

import atexit
import logging
import os
import shutil
import sys
import tempfile
from collections.abc import Generator, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import cached_property
from itertools import count
from typing import Any

import pytest

from kvtwist.blocking import Client
from kvtwist.client import redirects
from kvtwist.client.client import CERT_VARIABLE, CLUSTER_ID_VARIABLE, PEERS_VARIABLE, peer_addresses
from kvtwist.core.address import Address, parse_address
from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION
from kvtwist.errors import ConfigurationError
from kvtwist.testing.processes import Processes

__all__ = ["RealCluster", "kvtwist_client", "kvtwist_cluster"]

_IS_WINDOWS = sys.platform == "win32"
_NEEDS_UNIX = "kvtwist_cluster needs Linux or macOS: on Windows, use SimulatedCluster"
_START_SECONDS = 60.0
_NO_REDIRECT = "kvtwist_no_redirect"
"""The name of the marker, and of the option in the ini file."""
_VARIABLES = (redirects.VARIABLE, PEERS_VARIABLE, CERT_VARIABLE, CLUSTER_ID_VARIABLE)
_numbers = count(1)


class RealCluster:
    """Three nodes, ``"node-1"`` to ``"node-3"``. Each is a process with a disk.

    :ivar peers: their addresses, for a client that sees the keys of all tests.
    :ivar prefix: for the keys of this test. No other test has the same.
    """

    def __init__(self, processes: Processes, start_seconds: float = _START_SECONDS) -> None:
        self._start_seconds = start_seconds
        self._processes = processes
        self.peers = processes.peers
        self.prefix = f"test-{next(_numbers)}:"

    def kill(self, name: str) -> None:
        """Kill a node, as by ``kill -9``. It keeps its data."""
        self._processes.nodes[self._number(name)].kill()

    def start(self, name: str) -> None:
        """Start a node that was killed. Returns when it is back in the cluster."""
        self._start(self._number(name))

    def restore(self) -> None:
        """Start the nodes that earlier tests have killed."""
        self._start(*self._processes.nodes)

    def _start(self, *numbers: int) -> None:
        nodes = self._processes.nodes
        dead = [number for number in numbers if nodes[number].status is not None]
        _start_nodes(self._processes, dead, "is back in cluster", self._start_seconds)

    def _number(self, name: str) -> int:
        for number in self._processes.nodes:
            if name == f"node-{number}":
                return number
        raise ValueError(f"there is no node {name!r}: use node-1, node-2 or node-3")


def _start_nodes(processes: Processes, numbers: Iterable[int], line: str, seconds: float) -> None:
    for node in [processes.start(number) for number in numbers]:
        try:
            node.wait_for(line, seconds)
        except AssertionError as error:
            if node.status is not None:
                raise
            raise AssertionError(
                f"a node did not start in {seconds:g} s: raise the pytest option "
                f"kvtwist_start_seconds\n{error}"
            ) from None


class _AfterExitHandlers:
    """Stops the nodes of finished runs after the application's `atexit` handlers have used them.

    A handler of our own would run before those that a ``conftest.py`` has registered earlier. But
    `atexit` releases the arguments of its handlers only after the last one has run.
    """

    def __init__(self) -> None:
        self._pid = os.getpid()

    def __del__(self) -> None:
        if os.getpid() == self._pid:
            logging.disable(logging.WARNING)  # open clients would report each lost connection
            _finished_runs.close()


_finished_runs = ExitStack()


def _stop_at_exit(processes: Processes) -> None:
    _finished_runs.callback(shutil.rmtree, processes.directory, ignore_errors=True)
    _finished_runs.callback(processes.close)
    atexit.register(lambda _: None, _AfterExitHandlers())


class _Session:
    """The options and the nodes of one run of pytest.

    :ivar changed_variables: those that the present test's redirection has set, each with its
        earlier value and the new one.
    """

    def __init__(self, config: pytest.Config) -> None:
        self.start_seconds = _start_seconds(config.getini("kvtwist_start_seconds"))
        self.is_autouse = _is_true(config, "kvtwist_autouse")
        # With ``-p``, only the second has been parsed by now. Otherwise only the first has it.
        parsed = (config.option, config.known_args_namespace)
        self.is_off = _is_true(config, _NO_REDIRECT) or any(
            getattr(each, _NO_REDIRECT, False) for each in parsed
        )
        if self.is_autouse and self.is_off:
            raise pytest.UsageError(
                f"kvtwist_autouse contradicts {_NO_REDIRECT}: add -o kvtwist_autouse=false, or "
                f"mark single tests with pytest.mark.{_NO_REDIRECT}"
            )
        self._exported = {name: os.environ.get(name) for name in _VARIABLES}
        self.replaced = _exported_peers()
        try:
            for peers in config.getini("kvtwist_redirect").split():
                self.replaced.update(peer_addresses(peers))
        except ConfigurationError as error:
            raise pytest.UsageError(f"kvtwist_redirect: {error}") from None
        self.changed_variables: list[tuple[str, str | None, str | None]] = []
        self._cleanups = ExitStack()
        config.add_cleanup(self._cleanups.close)
        if self.is_autouse:
            if _IS_WINDOWS:
                raise pytest.UsageError(_NEEDS_UNIX)
            try:
                self._cleanups.enter_context(self.redirected("test-0:"))
            except AssertionError as error:
                raise pytest.UsageError(str(error)) from None

    @cached_property
    def processes(self) -> Processes:
        _finished_runs.close()  # a program can call `pytest.main` many times
        # A `TemporaryDirectory` would remove itself in an exit handler, which is too early.
        processes = Processes(directory=tempfile.mkdtemp(prefix="kvtwist-test-"))
        self._cleanups.callback(_stop_at_exit, processes)
        line = f"the cluster version is {CLUSTER_VERSION} now"  # it could not rise after a `kill`
        _start_nodes(processes, (1, 2, 3), line, self.start_seconds)
        return processes

    @contextmanager
    def redirected(self, prefix: str) -> Generator[None]:
        """Send the application's clients to the nodes, with *prefix* before their keys."""
        peers = peer_addresses(self.processes.peers)
        # This unused address tells clients that read our variable from those that were given
        # `RealCluster.peers`, which apply the prefix themselves.
        marker = parse_address(f"127.0.0.2:{peers[0].port}")
        self.replaced |= _exported_peers() - {*peers}  # an import may have loaded a .env file
        redirect = redirects.Redirect(frozenset({*self.replaced, marker}), peers, prefix.encode())
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(redirects, "active", redirect)
            patch.setenv(redirects.VARIABLE, redirect.as_text())
            patch.setenv(PEERS_VARIABLE, f"{self.processes.peers},{marker}")
            for name in {CERT_VARIABLE, CLUSTER_ID_VARIABLE} & os.environ.keys():
                patch.setenv(name, "")  # not deleted: the application may read it
            yield

    @contextmanager
    def suspended(self) -> Generator[None]:
        """Let all clients use their own addresses, also those that were redirected before."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(redirects, "active", None)
            patch.setattr(redirects, "is_suspended", True)
            for name, value in self._exported.items() if self.is_autouse else ():
                if value is not None:
                    patch.setenv(name, value)
                elif name in (redirects.VARIABLE, PEERS_VARIABLE):
                    patch.delenv(name, raising=False)
            yield

    def may_redirect(self, request: pytest.FixtureRequest) -> bool:
        """Whether neither the option nor the marker turns the redirection off for this test."""
        return not self.is_off and request.node.get_closest_marker(_NO_REDIRECT) is None

    @contextmanager
    def noting_variables(self, change: AbstractContextManager[None]) -> Generator[None]:
        """Enter *change*, and add the variables that it sets to `changed_variables`."""
        before = [os.environ.get(name) for name in _VARIABLES]
        with change:
            for name, earlier in zip(_VARIABLES, before, strict=True):
                if (value := os.environ.get(name)) != earlier:
                    self.changed_variables.append((name, earlier, value))
            yield


def _is_true(config: pytest.Config, name: str) -> bool:
    try:
        return bool(config.getini(name))
    except ValueError:
        raise pytest.UsageError(f"{name} is true or false") from None


def _start_seconds(text: str) -> float:
    with suppress(ValueError):
        if float(text) > 0:
            return float(text)
    raise pytest.UsageError(f"kvtwist_start_seconds is a positive number, not {text!r}")


def _exported_peers() -> set[Address]:
    try:
        return {*peer_addresses(None)}
    except ConfigurationError:
        return set()


_SESSION = pytest.StashKey[_Session]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini(
        "kvtwist_autouse",
        "Redirect clients to the test cluster in all tests, and during imports.",
        type="bool",
        default=False,
    )
    off = "Do not redirect any client to the test cluster."
    parser.addini(_NO_REDIRECT, off, type="bool", default=False)
    parser.getgroup("kvtwist").addoption("--kvtwist-no-redirect", action="store_true", help=off)
    parser.addini("kvtwist_redirect", "Addresses to redirect, besides those of KVTWIST_PEERS.")
    parser.addini(
        "kvtwist_start_seconds", "How long a node may take to start.", default=str(_START_SECONDS)
    )


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """With ``-p``, this runs before a ``conftest.py`` can import the application."""
    pytest_configure(early_config)


def pytest_configure(config: pytest.Config) -> None:
    if _SESSION not in config.stash:
        config.stash[_SESSION] = _Session(config)
        config.addinivalue_line("markers", f"{_NO_REDIRECT}: redirect no client in this test.")


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """Take back the variables of the redirection again, if ``monkeypatch`` has restored them.

    It ends after `kvtwist_cluster` if another plugin, such as pytest-django, has started it first.
    """
    changed = item.config.stash[_SESSION].changed_variables
    while changed:
        name, earlier, redirected = changed.pop()
        if os.environ.get(name) == redirected:
            os.environ.pop(name, None)
            if earlier is not None:
                os.environ[name] = earlier


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Name the real nodes that were used. A Python warning would fail suites that mean to."""
    session = config.stash[_SESSION]
    dialed = {address for peers in redirects.dialed.copy() for address in peers}
    if not session.is_off and (reached := dialed & session.replaced):
        terminalreporter.write_line(
            f"kvtwist: a client used {','.join(sorted(map(str, reached)))}, which is not the test "
            "cluster, during an import or without kvtwist_cluster. To prevent that, run pytest "
            f"with -p {__name__} -o kvtwist_autouse=true",
            yellow=True,
            bold=True,
        )


@pytest.fixture(scope="session")
def _kvtwist_processes(pytestconfig: pytest.Config) -> Processes:
    if _IS_WINDOWS:
        pytest.skip(_NEEDS_UNIX)
    return pytestconfig.stash[_SESSION].processes


@pytest.fixture(autouse=True)
def _kvtwist_first(request: pytest.FixtureRequest) -> Iterator[None]:
    """Redirect clients, or stop that, before the test's other fixtures and until they end."""
    session = request.config.stash[_SESSION]
    with ExitStack() as stack:
        if not session.may_redirect(request):
            stack.enter_context(session.noting_variables(session.suspended()))
        elif session.is_autouse or "kvtwist_cluster" in request.fixturenames:
            request.getfixturevalue("kvtwist_cluster")
        yield


@pytest.fixture
def kvtwist_cluster(
    _kvtwist_processes: Processes, pytestconfig: pytest.Config, request: pytest.FixtureRequest
) -> Iterator[RealCluster]:
    """Three real nodes. All tests share them, and each has its own `prefix` for keys.

    During the test, the application's clients use these nodes and this prefix, unless the option
    or the marker ``kvtwist_no_redirect`` turns that off.
    """
    session = pytestconfig.stash[_SESSION]
    cluster = RealCluster(_kvtwist_processes, session.start_seconds)
    cluster.restore()
    with ExitStack() as stack:
        if session.may_redirect(request):
            stack.enter_context(session.noting_variables(session.redirected(cluster.prefix)))
        yield cluster


@pytest.fixture
def kvtwist_client(kvtwist_cluster: RealCluster) -> Iterator[Client]:
    """A blocking client that sees only the keys of this test."""
    with Client(kvtwist_cluster.peers, insecure=True, cluster_id="") as client:
        yield client.with_prefix(kvtwist_cluster.prefix)
