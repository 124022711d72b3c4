"""The pytest fixtures `kvtwist_cluster`, three real nodes, and `kvtwist_client`, their client.

Your ``conftest.py`` must name this module::

    pytest_plugins = ["kvtwist.testing.pytest_plugin"]

pytest does not load it by itself, because all test runs on the machine would become slower.
"""

from __future__ import annotations

import atexit
import json
import logging
import os
import shutil
import sys
import tempfile
import threading
from collections import deque
from collections.abc import Generator, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import cached_property
from itertools import count
from typing import Any, Literal
from warnings import WarningMessage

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
_EXPORTED = "KVTWIST_TEST_EXPORTED"
"""Has the earlier and the new value of each variable that a redirection has set, as JSON."""
_REACHED = "kvtwist_reached"
"""The key under which a worker of pytest-xdist reports the real addresses that it has used."""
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
        """Kill a node, as ``kill -9`` does. The node keeps its data.

        :param name: ``"node-1"``, ``"node-2"`` or ``"node-3"``.
        """
        self._processes.nodes[self._number(name)].kill()

    def start(self, name: str) -> None:
        """Restart the killed node `name`, and return when it is back in the cluster."""
        self._start(self._number(name))

    def restore(self) -> None:
        """Restart all killed nodes. The fixture calls this before each test."""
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
_before_exit = getattr(threading, "_register_atexit", atexit.register)
"""Calls a function before Python waits for the remaining threads, and runs its exit handlers."""


def _stop_at_exit(processes: Processes) -> None:
    _finished_runs.callback(shutil.rmtree, processes.directory, ignore_errors=True)
    _finished_runs.callback(processes.close)
    atexit.register(lambda _: None, _AfterExitHandlers())


class _Session:
    """The options and the nodes of one run of pytest.

    Another pytest may have started this one with its redirection, as pytest-xdist does. The
    addresses that it has replaced stay replaced.

    :ivar reached_by_workers: the real addresses that the workers of pytest-xdist have used.
    :ivar changed_variables: those that the present test's redirection has set, each with its
        earlier value and the new one.
    """

    def __init__(self, config: pytest.Config) -> None:
        self.start_seconds = _start_seconds(_option(config, "kvtwist_start_seconds", "float"))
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
        inherited = redirects.active
        self._exported = _exported_variables()
        self._outer_nodes = {*inherited.peers} if inherited else set()
        self.replaced = _exported_peers() | _addresses(_option(config, "kvtwist_redirect", "args"))
        self.replaced.update(inherited.replaced if inherited else ())
        self.reached_by_workers: set[str] = set()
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
            self._cleanups.callback(_before_exit, self._redirect_again)

    def _redirect_again(self) -> None:
        """Threads and exit handlers that tests have left behind may make new clients. Until then, a
        program that has called `pytest.main` uses its own cluster."""
        if self.processes.directory.exists():  # a later run removes these nodes
            _finished_runs.enter_context(self.redirected("test-0:"))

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
        values = {
            redirects.VARIABLE: redirect.as_text(),
            PEERS_VARIABLE: f"{self.processes.peers},{marker}",
            # Not deleted, because the application may read them.
            **dict.fromkeys({CERT_VARIABLE, CLUSTER_ID_VARIABLE} & os.environ.keys(), ""),
        }
        exported = _exported_variables()
        values[_EXPORTED] = json.dumps({name: [exported[name], values[name]] for name in values})
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(redirects, "active", redirect)
            for name, value in values.items():
                patch.setenv(name, value)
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

    def reached(self) -> set[str]:
        """Return the real addresses that clients have used without asking for that."""
        dialed = {address for peers in redirects.dialed.copy() for address in peers}
        own = set() if self.is_off else (dialed & self.replaced) - self._outer_nodes
        return {*map(str, own), *self.reached_by_workers}

    def may_redirect(self, request: pytest.FixtureRequest) -> bool:
        """Whether neither the option nor the marker turns the redirection off for this test."""
        return not self.is_off and request.node.get_closest_marker(_NO_REDIRECT) is None

    @contextmanager
    def noting_variables(self, change: AbstractContextManager[None]) -> Generator[None]:
        """Enter *change*, and add the variables that it sets to `changed_variables`."""
        before = {name: os.environ.get(name) for name in (*_VARIABLES, _EXPORTED)}
        with change:
            for name, earlier in before.items():
                if (value := os.environ.get(name)) != earlier:
                    self.changed_variables.append((name, earlier, value))
            yield


def _is_true(config: pytest.Config, name: str) -> bool:
    try:
        return bool(config.getini(name))
    except (TypeError, ValueError):
        raise pytest.UsageError(f"{name} is true or false") from None


def _option(config: pytest.Config, name: str, toml_type: Literal["float", "args"]) -> object:
    """Return an option that is text, or has a type of TOML; ``None`` if it is neither.

    Under ``[tool.pytest]``, pytest accepts only the one type with which an option is registered.
    """
    with suppress(TypeError, pytest.UsageError):
        return config.getini(name)
    _parsers[-1].addini(name, "", type=toml_type)
    with suppress(TypeError, ValueError, pytest.UsageError):
        return config.getini(name)
    return None


def _start_seconds(given: object) -> float:
    with suppress(ValueError):
        if float(str(given)) > 0:
            return float(str(given))
    shown = "" if given is None else f", not {given!r}"
    raise pytest.UsageError(f"kvtwist_start_seconds is a positive number{shown}")


def _addresses(given: object) -> set[Address]:
    if not isinstance(given, str | list):
        raise pytest.UsageError("kvtwist_redirect is a list of addresses, as strings")
    try:
        texts = given.split() if isinstance(given, str) else map(str, given)
        return {address for text in texts for address in peer_addresses(text)}
    except ConfigurationError as error:
        raise pytest.UsageError(f"kvtwist_redirect: {error}") from None


def _exported_variables() -> dict[str, str | None]:
    """Return the variables as the user has set them, before any redirection."""
    values = {name: os.environ.get(name) for name in _VARIABLES}
    for name, (earlier, redirected) in json.loads(os.environ.get(_EXPORTED, "{}")).items():
        if values[name] == redirected:
            values[name] = earlier
    return values


def _exported_peers() -> set[Address]:
    try:
        return {*peer_addresses(None)}
    except ConfigurationError:
        return set()


_SESSION = pytest.StashKey[_Session]()
_parsers: deque[pytest.Parser] = deque(maxlen=1)


def pytest_addoption(parser: pytest.Parser) -> None:
    _parsers.append(parser)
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


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Tell a worker of pytest-xdist that its controller has this plugin."""
    node.workerinput[_REACHED] = True


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    reached = getattr(node, "workeroutput", {}).get(_REACHED, ())
    node.config.stash[_SESSION].reached_by_workers.update(reached)


def pytest_sessionfinish(session: pytest.Session) -> None:
    """A worker of pytest-xdist prints no summary, so it reports to its controller.

    If only test files name this plugin, the controller lacks it, but still lists warnings.
    """
    config: Any = session.config
    if not hasattr(config, "workeroutput") or not (reached := config.stash[_SESSION].reached()):
        return
    if config.workerinput.get(_REACHED):
        config.workeroutput[_REACHED] = sorted(reached)
        return
    message = WarningMessage(UserWarning(_warning(reached)), UserWarning, __file__, 0)
    details = {"warning_message": message, "when": "runtest", "nodeid": "", "location": None}
    config.hook.pytest_warning_recorded.call_historic(kwargs=details)


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Name the real nodes that were used. A Python warning would fail suites that mean to."""
    if reached := config.stash[_SESSION].reached():
        terminalreporter.write_line(_warning(reached), yellow=True, bold=True)


def _warning(reached: Iterable[str]) -> str:
    return (
        f"kvtwist: a client used {','.join(sorted(reached))}, which is not the test cluster, "
        "during an import or without kvtwist_cluster. To prevent that, run pytest with "
        f"-p {__name__} -o kvtwist_autouse=true, and list in kvtwist_redirect the addresses that "
        "an import sets"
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
