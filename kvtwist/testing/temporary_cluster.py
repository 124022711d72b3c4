"""The real nodes of one run of tests, and the redirection of an application's clients to them.

`kvtwist.testing.pytest_plugin` and `kvtwist.testing.django_runner` share this. It needs neither
pytest nor Django.
"""

from __future__ import annotations

import atexit
import json
import logging
import os
import shutil
import tempfile
import threading
from collections.abc import Generator, Iterable, Mapping
from contextlib import ExitStack, contextmanager
from functools import cached_property
from typing import ClassVar, Final

from kvtwist.client import redirects
from kvtwist.client.client import CERT_VARIABLE, CLUSTER_ID_VARIABLE, PEERS_VARIABLE, peer_addresses
from kvtwist.core.address import Address, parse_address
from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION
from kvtwist.errors import ConfigurationError
from kvtwist.testing.processes import Processes

START_SECONDS: Final = 60.0
VARIABLES: Final = (redirects.VARIABLE, PEERS_VARIABLE, CERT_VARIABLE, CLUSTER_ID_VARIABLE)
EXPORTED: Final = "KVTWIST_TEST_EXPORTED"
"""Has the earlier and the new value of each variable that a redirection has set, as JSON."""
_OUTSIDE_PREFIX: Final = "test-0:"


def start_nodes(
    processes: Processes, numbers: Iterable[int], lines: Iterable[str], seconds: float, option: str
) -> None:
    """Wait until each node logs all *lines*. The error names the *option* that sets *seconds*."""
    for node in [processes.start(number) for number in numbers]:
        try:
            for line in lines:
                node.wait_for(line, seconds)
        except AssertionError as error:
            if node.status is not None:
                raise
            raise AssertionError(
                f"a node did not start in {seconds:g} s: raise {option}\n{error}"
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


_finished_runs, _until_exit = ExitStack(), ExitStack()
_before_exit = getattr(threading, "_register_atexit", atexit.register)
"""Calls a function before Python waits for the remaining threads, and runs its exit handlers."""


def end_redirect_until_exit() -> frozenset[Address]:
    """Undo `TemporaryCluster.redirect_until_exit`, for a pytest plugin that is loaded later.

    :returns: the addresses that must stay replaced, because imports may have read the variable.
    """
    redirect = redirects.active
    _until_exit.close()
    return redirect.replaced if redirect else frozenset()


def _stop_at_exit(processes: Processes) -> None:
    _finished_runs.callback(shutil.rmtree, processes.directory, ignore_errors=True)
    _finished_runs.callback(processes.close)
    atexit.register(lambda _: None, _AfterExitHandlers())


class TemporaryCluster:
    """Real nodes, which start when they are first needed.

    Another run may have started this one with its redirection, as pytest-xdist does. The addresses
    that it has replaced stay replaced.

    :param replaced: the addresses to redirect, besides those of ``KVTWIST_PEERS``.
    :param option: how the user sets *start_seconds*.

    :cvar of_plugin: that of the running pytest plugin, which Django's tests then use too.
    """

    of_plugin: ClassVar[TemporaryCluster | None] = None

    def __init__(
        self, replaced: Iterable[Address], start_seconds: float, option: str, nodes: int = 3
    ) -> None:
        inherited = redirects.active
        self._start = start_seconds, option
        self._nodes = nodes
        self._exported = _exported_variables()
        self._outer_nodes = {*inherited.peers} if inherited else set()
        self._replaced = {*exported_peers(), *replaced, *(inherited.replaced if inherited else ())}
        self._is_always_redirected = False
        self._cleanups = ExitStack()

    def close(self) -> None:
        """End the run. The nodes stay until Python exits, or another run starts its own."""
        self._cleanups.close()

    @cached_property
    def processes(self) -> Processes:
        """:raises AssertionError: if a node does not start."""
        _finished_runs.close()  # a program can call `pytest.main` many times
        # A `TemporaryDirectory` would remove itself in an exit handler, which is too early.
        processes = Processes(self._nodes, tempfile.mkdtemp(prefix="kvtwist-test-"), groups=None)
        self._cleanups.callback(_stop_at_exit, processes)
        # After a `kill`, the version could not rise, and the layout could not be switched.
        lines = f"the cluster version is {CLUSTER_VERSION} now", "the new cluster accepts writes"
        start_nodes(processes, range(1, self._nodes + 1), lines, *self._start)
        return processes

    def redirect_until_exit(self) -> None:
        """Start the nodes, and redirect clients for the rest of this process."""
        redirection = self.redirected(_OUTSIDE_PREFIX)
        try:
            _until_exit.enter_context(redirection)
        finally:
            self.close()

    def redirect_whole_run(self, also_replaced: Iterable[Address] = ()) -> None:
        """Start the nodes, and redirect clients outside of tests too."""
        self._replaced.update(also_replaced)
        self._is_always_redirected = True
        self._cleanups.enter_context(self.redirected(_OUTSIDE_PREFIX))
        self._cleanups.callback(_before_exit, self._redirect_again)

    def _redirect_again(self) -> None:
        """Threads and exit handlers that tests have left behind may make new clients. Until then, a
        program that has run the tests uses its own cluster."""
        if self.processes.directory.exists():  # a later run removes these nodes
            _finished_runs.enter_context(self.redirected(_OUTSIDE_PREFIX))

    @contextmanager
    def redirected(self, prefix: str) -> Generator[None]:
        """Send the application's clients to the nodes, with *prefix* before their keys."""
        peers = peer_addresses(self.processes.peers)
        # This unused address tells clients that read our variable from those that were given
        # `RealCluster.peers`, which apply the prefix themselves.
        marker = parse_address(f"127.0.0.2:{peers[0].port}")
        self._replaced |= exported_peers() - {*peers}  # an import may have loaded a .env file
        redirect = redirects.Redirect(frozenset({*self._replaced, marker}), peers, prefix.encode())
        values = {
            redirects.VARIABLE: redirect.as_text(),
            PEERS_VARIABLE: f"{self.processes.peers},{marker}",
            # Not deleted, because the application may read them.
            **dict.fromkeys({CERT_VARIABLE, CLUSTER_ID_VARIABLE} & os.environ.keys(), ""),
        }
        exported = _exported_variables()
        values[EXPORTED] = json.dumps({name: [exported[name], values[name]] for name in values})
        with _activated(redirect, redirects.is_suspended, values):
            yield

    @contextmanager
    def suspended(self) -> Generator[None]:
        """Let all clients use their own addresses, also those that were redirected before."""
        values = {
            name: value
            for name, value in self._exported.items()
            if value is not None or name in (redirects.VARIABLE, PEERS_VARIABLE)
        }
        with _activated(None, True, values if self._is_always_redirected else {}):
            yield

    def reached(self) -> set[str]:
        """Return the real addresses that clients of this process have used."""
        dialed = {address for peers in redirects.dialed.copy() for address in peers}
        return {*map(str, (dialed & self._replaced) - self._outer_nodes)}


@contextmanager
def _activated(
    redirect: redirects.Redirect | None, is_suspended: bool, variables: Mapping[str, str | None]
) -> Generator[None]:
    before = redirects.active, redirects.is_suspended
    earlier = {name: os.environ.get(name) for name in variables}
    redirects.active, redirects.is_suspended = redirect, is_suspended
    try:
        set_variables(variables)
        yield
    finally:
        set_variables(earlier)
        redirects.active, redirects.is_suspended = before


def set_variables(values: Mapping[str, str | None]) -> None:
    """Change the environment. ``None`` deletes a variable."""
    for name, value in values.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


def _exported_variables() -> dict[str, str | None]:
    """Return the variables as the user has set them, before any redirection."""
    values = {name: os.environ.get(name) for name in VARIABLES}
    for name, (earlier, redirected) in json.loads(os.environ.get(EXPORTED, "{}")).items():
        if values[name] == redirected:
            values[name] = earlier
    return values


def exported_peers() -> set[Address]:
    try:
        return {*peer_addresses(None)}
    except ConfigurationError:
        return set()
