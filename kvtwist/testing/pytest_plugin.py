"""The pytest fixtures `kvtwist_cluster`, three real nodes, and `kvtwist_client`, their client.

Your ``conftest.py`` must name this module::

    pytest_plugins = ["kvtwist.testing.pytest_plugin"]

pytest does not load it by itself, because all test runs on the machine would become slower.
"""

from __future__ import annotations

import os
import sys
from collections import deque
from collections.abc import Generator, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from typing import Any, Literal
from warnings import WarningMessage

import pytest

from kvtwist.blocking import Client
from kvtwist.client import redirects
from kvtwist.client.client import peer_addresses
from kvtwist.core.address import Address
from kvtwist.errors import ConfigurationError
from kvtwist.testing.processes import Processes
from kvtwist.testing.temporary_cluster import (
    EXPORTED,
    START_SECONDS,
    VARIABLES,
    TemporaryCluster,
    end_redirect_until_exit,
    set_variables,
    start_nodes,
)

__all__ = ["RealCluster", "kvtwist_client", "kvtwist_cluster"]

_IS_WINDOWS = sys.platform == "win32"
_NEEDS_UNIX = "kvtwist_cluster needs Linux or macOS: on Windows, use SimulatedCluster"
_START_OPTION = "the pytest option kvtwist_start_seconds"
_NO_REDIRECT = "kvtwist_no_redirect"
"""The name of the marker, and of the option in the ini file."""
_REACHED = "kvtwist_reached"
"""The key under which a worker of pytest-xdist reports the real addresses that it has used."""
_numbers = count(1)


class RealCluster:
    """Three nodes, ``"node-1"`` to ``"node-3"``. Each is a process with a disk.

    :ivar peers: their addresses, for a client that sees the keys of all tests.
    :ivar prefix: for the keys of this test. No other test has the same.
    """

    def __init__(self, processes: Processes, start_seconds: float = START_SECONDS) -> None:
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
        start_nodes(
            self._processes, dead, ["is back in cluster"], self._start_seconds, _START_OPTION
        )

    def _number(self, name: str) -> int:
        for number in self._processes.nodes:
            if name == f"node-{number}":
                return number
        raise ValueError(f"there is no node {name!r}: use node-1, node-2 or node-3")


class _Session:
    """The options and the nodes of one run of pytest.

    :ivar reached_by_workers: the real addresses that the workers of pytest-xdist have used.
    :ivar changed_variables: those that the present test's redirection has set, each with its
        earlier value and the new one.
    """

    def __init__(self, config: pytest.Config, replaced_earlier: Iterable[Address]) -> None:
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
        replaced = {*_addresses(_option(config, "kvtwist_redirect", "args")), *replaced_earlier}
        self.cluster = TemporaryCluster(replaced, self.start_seconds, _START_OPTION)
        self.reached_by_workers: set[str] = set()
        self.changed_variables: list[tuple[str, str | None, str | None]] = []
        config.add_cleanup(self.cluster.close)
        config.add_cleanup(
            partial(setattr, TemporaryCluster, "of_plugin", TemporaryCluster.of_plugin)
        )
        TemporaryCluster.of_plugin = self.cluster
        if self.is_off and redirects.active is None:
            # Django's backends must see the option in fixtures of a class or a session too.
            whole_run = ExitStack()
            config.add_cleanup(whole_run.close)
            whole_run.enter_context(self.cluster.suspended())
        if self.is_autouse:
            if _IS_WINDOWS:
                raise pytest.UsageError(_NEEDS_UNIX)
            try:
                self.cluster.redirect_whole_run()
            except AssertionError as error:
                raise pytest.UsageError(str(error)) from None

    def reached(self) -> set[str]:
        """Return the real addresses that clients have used without asking for that."""
        return self.reached_by_workers | (set() if self.is_off else self.cluster.reached())

    def may_redirect(self, request: pytest.FixtureRequest) -> bool:
        """Whether neither the option nor the marker turns the redirection off for this test."""
        return not self.is_off and request.node.get_closest_marker(_NO_REDIRECT) is None

    @contextmanager
    def noting_variables(self, change: AbstractContextManager[None]) -> Generator[None]:
        """Enter *change*, and add the variables that it sets to `changed_variables`."""
        before = {name: os.environ.get(name) for name in (*VARIABLES, EXPORTED)}
        with change:
            for name, earlier in before.items():
                if (value := os.environ.get(name)) != earlier:
                    self.changed_variables.append((name, earlier, value))
            yield


def _is_true(config: pytest.Config, name: str) -> bool:
    try:
        return bool(config.getini(name))
    except TypeError, ValueError:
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
        "kvtwist_start_seconds", "How long a node may take to start.", default=str(START_SECONDS)
    )


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """With ``-p``, this runs before a ``conftest.py`` can import the application."""
    pytest_configure(early_config)


def pytest_configure(config: pytest.Config) -> None:
    if _SESSION not in config.stash:
        # pytest-django loads the apps, and so starts a node, before any ``conftest.py``.
        config.stash[_SESSION] = _Session(config, end_redirect_until_exit())
        config.addinivalue_line("markers", f"{_NO_REDIRECT}: redirect no client in this test.")
        if (checks := sys.modules.get("kvtwist.django.checks")) is not None:
            checks.redirect_tests()


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """Take back the variables of the redirection again, if ``monkeypatch`` has restored them.

    It ends after `kvtwist_cluster` if another plugin, such as pytest-django, has started it first.
    """
    changed = item.config.stash[_SESSION].changed_variables
    while changed:
        name, earlier, redirected = changed.pop()
        if os.environ.get(name) == redirected:
            set_variables({name: earlier})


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
    return pytestconfig.stash[_SESSION].cluster.processes


@pytest.fixture(autouse=True)
def _kvtwist_first(request: pytest.FixtureRequest) -> Iterator[None]:
    """Redirect clients, or stop that, before the test's other fixtures and until they end."""
    session = request.config.stash[_SESSION]
    with ExitStack() as stack:
        if not session.may_redirect(request):
            stack.enter_context(session.noting_variables(session.cluster.suspended()))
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
            stack.enter_context(
                session.noting_variables(session.cluster.redirected(cluster.prefix))
            )
        yield cluster


@pytest.fixture
def kvtwist_client(kvtwist_cluster: RealCluster) -> Iterator[Client]:
    """A blocking client that sees only the keys of this test."""
    with Client(kvtwist_cluster.peers, insecure=True, cluster_id="") as client:
        yield client.with_prefix(kvtwist_cluster.prefix)
