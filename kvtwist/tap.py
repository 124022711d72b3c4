"""``twistd kvnode``: the command line of a node, and its process.

This module does what only a program may do, and not a library:

* It sets the reactor's clock (T1).
* It names the log file after the node (T2).
* It ends the process after an error, with one line on standard error.
* It lets a second SIGTERM end the process at once (T11).
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any, NoReturn

from twisted.application.service import MultiService
from twisted.internet.defer import Deferred
from twisted.internet.error import ReactorNotRunning
from twisted.logger import ILogObserver, Logger
from twisted.python import usage

from kvtwist import software
from kvtwist.core.address import DEFAULT_PORT, Address, parse_address, parse_addresses
from kvtwist.core.cluster.topology import (
    PARTITIONS_DEFAULT,
    REPLICAS_DEFAULT,
    check_name,
    check_zone,
)
from kvtwist.core.text import printable
from kvtwist.errors import ConfigurationError, HasLeft, KvtwistError
from kvtwist.node.limits import Limits
from kvtwist.node.monitoring import log
from kvtwist.node.monitoring.log import LogObserver
from kvtwist.node.monitoring.process import allow_more_files
from kvtwist.service import Node, NodeConfig
from kvtwist.wire.clock import make_monotonic
from kvtwist.wire.tls import Tls

EXIT_FAILED = 1
EXIT_USAGE = 2
_LONE_NAME = "node-1"
_TWISTD_PIDFILE = "twistd.pid"

_log = Logger(namespace="kvtwist.node")


def _whole_number(option: str, least: int) -> Callable[[str], int]:
    """Return a function that parses the value of *option*."""

    def read(text: str) -> int:
        digits = text.isascii() and text.isdigit() and len(text) <= 18
        if not digits or int(text) < least:
            raise ValueError(f"--{option}={text[:40]} is not a whole number from {least} on")
        return int(text)

    return read


def _directory(text: str) -> Path:
    if not text:
        raise ValueError("--data-dir is empty: give a directory")
    return Path(text)


def _form(text: str) -> str:
    if text not in log.FORMS:
        raise ValueError(f"--log={text[:40]} is not possible: use {', '.join(log.FORMS)}")
    return text


def _option(setting: str) -> str:
    return setting.replace("_", "-")


_EXPLANATION = f"""
Starts one node of a kvtwist cluster. Alone, it is a cluster of one. To bootstrap a cluster of
three, start three nodes, each with its own --id and --addr, all with the same --peers:

    twistd -n kvnode --id=node-1 --addr=:8001 --peers=:8001,:8002,:8003
    twistd -n kvnode --id=node-2 --addr=:8002 --peers=:8001,:8002,:8003
    twistd -n kvnode --id=node-3 --addr=:8003 --peers=:8001,:8002,:8003

The cluster starts when all listed nodes have reached each other. An address is HOST:PORT,
[IPV6]:PORT, or :PORT for this machine only ({DEFAULT_PORT} is the default). Then:

    kvcli --peers=:8001 put user:42 alice

To add a node to a running cluster, give the address of any member:

    twistd -n kvnode --id=node-4 --addr=:8004 --join=:8001

Each user of this machine can use these nodes. Nodes that other machines reach need certificates:

    kvcli cert init
    kvcli cert node node-1 node-2 node-3
    twistd -n kvnode --cert=node-1.pem --addr=10.0.0.1:8001 --peers=10.0.0.1:8001,...

If the disk of a member is lost, start a node with its --id on an empty disk, with --replace:

    twistd -n kvnode --id=node-2 --addr=:8002 --join=:8001 --replace

The same command lines start these nodes again.

A node writes data to the disk, in --data-dir, before it acknowledges a write. Start it again with
the same --data-dir to continue. The file "lock" there has the id of the node's process. With
--memory nothing is on disk; use it for all nodes of a cluster, or for none.

Each limit (..._max, ..._min) applies to this node only. An error about a limit has its name.
"""


class Options(usage.Options):
    """The command line of ``twistd kvnode``."""

    synopsis = "[options]"
    optParameters = [  # noqa: RUF012 (twisted.python.usage reads it from the class)
        [
            "id",
            None,
            None,
            "The node's unique name. [default: the one in --cert; without --cert and --peers: "
            f"{_LONE_NAME}]",
        ],
        ["addr", None, f":{DEFAULT_PORT}", "The address on which the node listens."],
        [
            "advertise",
            None,
            None,
            "The address for other nodes and clients, if not --addr.",
        ],
        ["peers", None, None, "All nodes of the cluster, this one included, comma-separated."],
        [
            "join",
            None,
            None,
            "Members of a cluster that the node joins, comma-separated. At later starts this does "
            "nothing.",
        ],
        [
            "zone",
            None,
            "",
            "The node's failure domain, such as its machine or rack. The replicas of a partition "
            "are placed in different zones. [default: its previous zone, or one of its own]",
            check_zone,
        ],
        [
            "data-dir",
            None,
            None,
            "The directory for this node's data. [default: ID.kvtwist]",
            _directory,
        ],
        [
            "engine",
            None,
            "",
            "Run as a gateway to this database: etcd://HOST:PORT,... or "
            "postgresql://USER@HOST:PORT/DATABASE. See docs/gateways.md.",
        ],
        [
            "cert",
            None,
            None,
            "The file with the node's certificate: 'kvcli cert node ID' makes it. Then each caller "
            "needs a certificate, too. Other machines can reach only a node that has one.",
            Path,
        ],
        [
            "http",
            None,
            None,
            "The address for HTTP: the dashboard, /health/live, /health/ready, "
            "/metrics, /status.json. "
            "[default: no HTTP]",
        ],
        [
            "partitions",
            None,
            PARTITIONS_DEFAULT,
            "The number of partitions: a power of two, the same for every node.",
            _whole_number("partitions", 1),
        ],
        [
            "replicas",
            None,
            REPLICAS_DEFAULT,
            "The replication factor, the same for every node. A write waits for a majority: 3 "
            "replicas survive the loss of 1 node, 5 of 2.",
            _whole_number("replicas", 1),
        ],
        [
            "cluster-version-max",
            None,
            None,
            "Keep the cluster version from rising above this, so that an upgrade can be rolled "
            "back. See docs/upgrades.md.",
            _whole_number("cluster-version-max", 1),
        ],
        [
            "log",
            None,
            None,
            "The log format: text, json, or journal, with levels for systemd's journal. "
            "[default: text, or journal if systemd has started the node]",
            _form,
        ],
        *(
            [
                _option(setting.name),
                None,
                setting.default,
                setting.metadata["meaning"],
                _whole_number(_option(setting.name), 1 if setting.default else 0),
            ]
            for setting in fields(Limits)
        ),
    ]

    optFlags = [  # noqa: RUF012 (likewise)
        ["memory", None, "Keep data in memory only, the same for every node."],
        [
            "insecure",
            None,
            "Serve other machines without a certificate. Every program that reaches the node can "
            "then read, change and delete all data.",
        ],
        [
            "replace",
            None,
            "With --join: take the place of the member --id, whose disk is lost.",
        ],
    ]

    config: NodeConfig

    @property
    def pidfile(self) -> str | None:
        """The file where twistd writes the process id, if any."""
        return None if self.parent is None else self.parent["pidfile"]

    @property
    def is_daemon(self) -> bool:
        """Whether twistd runs in the background."""
        return self.parent is not None and not self.parent["nodaemon"]

    def parseOptions(self, options: list[str] | None = None) -> None:
        """End the process if an option is wrong. twistd itself would print pages of help and exit
        with 0."""
        try:
            super().parseOptions(options)
        except (usage.UsageError, ConfigurationError) as error:
            message = str(error).removeprefix("Parameter type enforcement failed: ")
            _exit(f"{message} (see twistd kvnode --help)", EXIT_USAGE)

    def getUsage(self, width: int | None = None) -> str:
        options = re.sub(r"\s+\[default:\s+\]", "", super().getUsage(width))
        return f"{options}{_EXPLANATION}"

    def opt_version(self) -> None:
        """Display kvtwist's version and exit."""
        sys.stdout.write(f"kvtwist {software()}\n")
        raise SystemExit(0)

    def parseArgs(self, *rest: str) -> None:
        """``kvnode`` has only options."""
        if rest:
            raise usage.UsageError(f"{rest[0]!r} is not an option: options start with --")

    def postOptions(self) -> None:
        """Check the options together, and create the node's configuration."""
        self.config = NodeConfig(
            name=self._name(),
            listen=parse_address(self["addr"]),
            advertise=None if self["advertise"] is None else _dialable(self["advertise"]),
            founders=() if self["peers"] is None else parse_addresses(self["peers"]),
            join=() if self["join"] is None else parse_addresses(self["join"]),
            replace=bool(self["replace"]),
            zone=self["zone"],
            partitions=self["partitions"],
            replicas=self["replicas"],
            memory=bool(self["memory"]),
            data_dir=self["data-dir"],
            engine=self["engine"],
            cert=self["cert"],
            insecure=bool(self["insecure"]),
            http=None if self["http"] is None else parse_address(self["http"]),
            limits=Limits(**{each.name: self[_option(each.name)] for each in fields(Limits)}),
            cluster_version_max=self["cluster-version-max"] or 0,
        )
        if self.config.data_dir is None or not self.config.data_dir.exists():
            self._check_founders()  # a node that returns may have moved
        self._name_files()

    def _name(self) -> str:
        if self["id"] is not None:
            return check_name(self["id"])
        if self["cert"] is not None:
            return Tls(self["cert"]).own.principal.name
        for option in ("peers", "join"):
            if self[option] is not None:
                raise ConfigurationError(f"--{option} needs --id too: every node has its own name")
        return _LONE_NAME

    def _check_founders(self) -> None:
        founders, own_address = self.config.founders, self.config.advertised_address
        if founders and own_address not in founders:
            hint = (
                "add --advertise=HOST:PORT with the one that is this node"
                if self.config.listen.is_wildcard
                else "list every node of the cluster, this one included"
            )
            listed = ", ".join(map(str, founders))
            raise ConfigurationError(
                f"--peers ({listed}) lacks this node's own address {own_address}: {hint}"
            )

    def _name_files(self) -> None:
        """Name the log file after the node, and write no pid file, unless the user chose names
        (T2).

        After a crash, a pid file may have the id of another program, and twistd would refuse to
        start. The lock of the data directory prevents a second process instead.
        """
        if self.parent is None:
            return
        if self.parent["pidfile"] == _TWISTD_PIDFILE:
            self.parent["pidfile"] = ""
        if self.parent["logfile"] is None and not self.parent["nodaemon"]:
            self.parent["logfile"] = f"kvnode-{self.config.name}.log"

    def log_observer(self) -> LogObserver | None:
        """What writes the log in the chosen form; ``None`` if twistd does, because it is text."""
        twistd: Mapping[str, Any] = self.parent or {}
        path = twistd.get("logfile")
        goes_elsewhere = path not in (None, "-") or twistd.get("syslog")
        form = self["log"] or (log.TEXT if goes_elsewhere else log.default_form())
        return None if form == log.TEXT else log.observer(form, path)


def makeService(options: Options) -> NodeProcess:
    """Return the service that twistd runs. twistd finds this function by its name."""
    from twisted.internet import reactor

    make_monotonic(reactor)
    assert reactor.seconds is time.monotonic
    reactor.callWhenRunning(gc.freeze)  # full collections need not visit all modules again
    observer = options.log_observer()
    return NodeProcess(reactor, options.config, options.pidfile, options.is_daemon, observer)


class NodeProcess(MultiService):
    """The service of a process that runs one node and nothing else."""

    def __init__(
        self,
        reactor: Any,
        config: NodeConfig,
        pidfile: str | None,
        is_daemon: bool = False,
        log_observer: LogObserver | None = None,
    ) -> None:
        super().__init__()
        self._log_observer = log_observer
        self._reactor = reactor
        self._pidfile = pidfile
        self._is_daemon = is_daemon
        try:
            Node(reactor, config, on_fatal_error=self._on_fatal_error).setServiceParent(self)
        except ConfigurationError as error:
            _exit(str(error))

    def setServiceParent(self, parent: Any) -> None:
        """Give twistd what writes the log. ``twistd --logger`` still has priority."""
        if self._log_observer is not None:
            parent.setComponent(ILogObserver, self._log_observer)
        super().setServiceParent(parent)

    def privilegedStartService(self) -> None:
        """Open the port. If another process uses it, end this one."""
        with self._ending_at_errors():
            super().privilegedStartService()

    def startService(self) -> None:
        """Start the node. If its data directory cannot be used, end the process.

        Only this user can read the files that the node creates.
        """
        os.umask(0o077)
        allow_more_files()
        with self._ending_at_errors():
            super().startService()

    @contextlib.contextmanager
    def _ending_at_errors(self) -> Iterator[None]:
        try:
            yield
        except KvtwistError as error:
            self._remove_pidfile()
            if self._is_daemon:
                raise  # twistd reports it to the process at the terminal, which exits with 1
            _exit(str(error))

    def stopService(self) -> Deferred[None]:
        """Stop the node cleanly. From now on, a second signal ends the process at once."""
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, signal.SIG_DFL)
        stopping: Deferred[None] = super().stopService()
        return stopping

    def _on_fatal_error(self, error: KvtwistError) -> None:
        """Stop the reactor, and exit with a status that is not 0. A node that has left its cluster
        has done what it was asked to: its status is 0.

        The reactor cannot set the exit status. So a function that Python calls at exit ends the
        process, after twistd has cleaned up.
        """
        if isinstance(error, HasLeft):
            _log.info("{error}", error=error)
        else:
            _log.critical("{error}", error=error)
            atexit.register(_leave, EXIT_FAILED)
        _complain(str(error))
        if self._reactor.running:
            with contextlib.suppress(ReactorNotRunning):  # the reactor is stopping already
                self._reactor.stop()
        else:
            self._reactor.callWhenRunning(self._reactor.stop)

    def _remove_pidfile(self) -> None:
        """twistd leaves its pid file if the service ends the process while it starts."""
        if self._pidfile is not None:
            with contextlib.suppress(OSError):
                os.unlink(self._pidfile)


def _dialable(text: str) -> Address:
    address = parse_address(text)
    if address.is_wildcard:
        raise ConfigurationError(
            f"--advertise={text} cannot be reached: give one address of this node"
        )
    return address


def _complain(message: str) -> None:
    """Print one line on the real standard error. twistd may have redirected ``sys.stderr`` to its
    log."""
    stream = sys.__stderr__
    if stream is not None:
        print(f"kvnode: {printable(' '.join(message.split()))}", file=stream, flush=True)


def _exit(message: str, status: int = EXIT_FAILED) -> NoReturn:
    _complain(message)
    raise SystemExit(status)


def _leave(status: int) -> NoReturn:
    for stream in (sys.__stdout__, sys.__stderr__):
        if stream is not None:
            with contextlib.suppress(OSError):
                stream.flush()
    os._exit(status)
