"""Imports the handlers and finds the queues that ``kvcli queue work`` names."""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from operator import attrgetter
from typing import Any, Final

import click
from click.core import ParameterSource

from kvtwist import aio, blocking
from kvtwist.cli.group import Invocation
from kvtwist.cli.queues.names import find, own_name
from kvtwist.client import Client
from kvtwist.client.client import CERT_VARIABLE, CLUSTER_ID_VARIABLE, NO_CERT, PEERS_VARIABLE
from kvtwist.client.log import write_record
from kvtwist.client.operations import check_arguments
from kvtwist.core.text import excerpt
from kvtwist.errors import ConfigurationError, HelloRefused, NotDone
from kvtwist.workers.plan import AnyQueue, Handler, is_async, untyped

LOOKUP_SECONDS: Final = 1.0
_NAME_THE_CLUSTER: Final = (
    f"set {PEERS_VARIABLE}, or pass --peers, such as --peers=kv1:8001,kv2:8001"
)


class Application:
    """Imports *target*. Invalid arguments raise `TypeError` or `ValueError`.

    :ivar handlers: of the queues to serve, by the names that ``kvcli queue list`` shows.
    :ivar is_async: whether those handlers are.
    """

    def __init__(
        self, invocation: Invocation, target: str, names: Sequence[str], prefix: str | None
    ) -> None:
        self._invocation = invocation
        self._prefix = prefix
        self._objects: dict[str, AnyQueue] = {}
        self._named: set[str] = set()
        source = click.get_current_context().find_root().get_parameter_source("peers")
        options = invocation.client_options()
        blocking.Client(**options)  # reports bad options before the application does
        self._is_cluster_named = source is not ParameterSource.DEFAULT
        if not self._is_cluster_named:
            os.environ.pop(PEERS_VARIABLE, None)  # even an empty one hides a `.env` file
        else:
            os.environ[PEERS_VARIABLE] = options["peers"]
        flags = {
            PEERS_VARIABLE: options["peers"] if source is ParameterSource.COMMANDLINE else None,
            CERT_VARIABLE: options["cert"],
            CLUSTER_ID_VARIABLE: options["cluster_id"],
        }
        self._flags = {variable: value for variable, value in flags.items() if value is not None}
        os.environ.update(self._flags)  # for the application's own clients
        found = self.load(target)
        known = self._by_name(found) if isinstance(found, Mapping) else dict.fromkeys(names, found)
        if not known:
            raise ValueError("Missing argument QUEUE.")
        if unknown := {*names} - {*known}:
            raise ValueError(
                f"{target} has no queue {excerpt(min(unknown))}, only {', '.join(known)}"
            )
        self._known = [*known]
        self.handlers = {name: _checked_handler(name, known[name]) for name in names or known}
        kinds = {*map(is_async, self.handlers.values())}
        if len(kinds) > 1:
            raise ValueError(f"{target} has plain and async handlers: run a worker for each kind")
        self.is_async = any(kinds)

    def load(self, target: str) -> object:
        """Import ``MODULE:NAME``. If the module's own code fails, print its traceback."""
        module, _, name = target.partition(":")
        if not name or not all(module.split(".")) or module.endswith(".py") or "/" in module:
            raise ValueError(f"{excerpt(target)} is not MODULE:NAME, such as shop.tasks:send")
        if (directory := os.path.realpath(".")) not in sys.path[:1]:
            sys.path.insert(0, directory)
        self._import(module, directory)
        try:
            return attrgetter(name)(sys.modules[module])
        except AttributeError:
            raise ValueError(f"the module {excerpt(module)} has no {excerpt(name)}") from None

    def _import(self, module: str, directory: str) -> None:
        try:
            __import__(module)  # `import_module` would add importlib to the traceback
        except (Exception, SystemExit) as error:
            if isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}."):
                raise ValueError(f"there is no module {excerpt(module)} in {directory}") from None
            text = f"the import of {excerpt(module)} has failed"
            if not self._has_addresses():
                if isinstance(error, ConfigurationError) and PEERS_VARIABLE in str(error):
                    raise ValueError(
                        f"{excerpt(module)} creates a Client() before anything names the cluster: "
                        + _NAME_THE_CLUSTER
                    ) from None
                text += f". If it needs the cluster's addresses, {_NAME_THE_CLUSTER}"
            traceback.print_exc()
            raise click.ClickException(text) from error

    def _has_addresses(self) -> bool:
        return self._is_cluster_named or bool(os.environ.get(PEERS_VARIABLE))

    @cached_property
    def _client(self) -> aio.Client | blocking.Client:
        """The client of the named queues. It has no default, which could be another cluster."""
        if not self._has_addresses():
            raise ValueError(f"the worker has no addresses of nodes: {_NAME_THE_CLUSTER}")
        if PEERS_VARIABLE not in self._flags:
            self._invocation.peers = os.environ.get(PEERS_VARIABLE) or self._invocation.peers
        if self._invocation.cert == "":
            self._invocation.cert = NO_CERT
        options = self._invocation.client_options()
        return aio.Client(**options) if self.is_async else blocking.Client(**options)

    def warn_of_conflicting_settings(self) -> None:
        """Log where the application has overwritten a flag."""
        for variable, value in self._flags.items():
            if os.environ.get(variable, "") != value:
                write_record(
                    f"the application has overwritten {variable}, so its own clients and queue "
                    "objects may ignore the value on the command line",
                    None,
                )

    def queue(self, given: str | AnyQueue) -> AnyQueue:
        """Return the application's own object for a name, or else a queue with the defaults.

        Call this after all imports, which may name the cluster.
        """
        if not isinstance(given, str):
            return given
        if given not in self._known:  # a schedule would add jobs that nobody runs
            raise ValueError(
                f"the queue {excerpt(given)} has no handler, only {', '.join(self._known)}. For "
                "the queue of another worker, pass a queue object"
            )
        if given in self._objects:
            return self._objects[given]
        self._named.add(given)
        prefix = os.fsencode(self._prefix or "")
        return self._client.with_prefix(prefix).queue(own_name(os.fsencode(given), prefix))

    def check_prefixes(self) -> None:
        """Raise `ConfigurationError` if a queue needs ``--prefix``.

        The other commands use the prefix that they find. A worker must not depend on that, because
        it can start before its cluster, or before its queue exists.
        """

        async def check(client: Client) -> None:
            for name in sorted(self._named):
                found = await find(client.with_timeout(LOOKUP_SECONDS), os.fsencode(name), None)
                if found.prefix:
                    raise ConfigurationError(
                        f"the queue {excerpt(name)} has a prefix: "
                        f"add --prefix={excerpt(found.prefix)}"
                    )

        if self._prefix is None and self._named:
            with suppress(NotDone, HelloRefused):
                self._invocation.query(check)

    def _by_name(self, handlers: Mapping[Any, object]) -> dict[str, object]:
        named = {}
        for key, handle in handlers.items():
            name = key if isinstance(key, str) else os.fsdecode(untyped(key)._whole.name)
            if name in named:
                raise ValueError(f"the queue {excerpt(name)} has two handlers")
            if not isinstance(key, str):
                self._objects[name] = key
            named[name] = handle
        return named


def _checked_handler(queue: str, handle: Any) -> Handler:
    """A handler that cannot be called would turn every job into a dead letter."""
    try:
        check_arguments(handle, [None])
    except TypeError:
        raise TypeError(
            f"the handler of {excerpt(queue)} must be a function that takes one argument, the job"
        ) from None
    checked: Handler = handle
    return checked
