"""``twistd kvnode``: the command line of a node, and its process."""

from __future__ import annotations

import atexit
import contextlib
import os
import sys
from functools import partial
from typing import Any, NoReturn

from kvtwist.runtime.startup import importing

with importing():
    from twisted.internet.error import ReactorNotRunning
    from twisted.logger import Logger

    from kvtwist.daemon.exits import EXIT_FAILED, complain
    from kvtwist.daemon.log import LogWriter
    from kvtwist.daemon.options import ProgramOptions
    from kvtwist.daemon.program import Program, prepared_reactor
    from kvtwist.errors import ConfigurationError, HasLeft, KvtwistError
    from kvtwist.node.options import CHECKS, EXPLANATION, FLAGS, PARAMETERS, node_config
    from kvtwist.service import Node, NodeConfig
    from kvtwist.storage.installed import check_rocksdict

_log = Logger(namespace="kvtwist.node")


class Options(ProgramOptions):
    """The command line of ``twistd kvnode``."""

    program = "kvnode"
    explanation = EXPLANATION
    optParameters = PARAMETERS
    optFlags = FLAGS
    checks = CHECKS

    config: NodeConfig

    def configure(self) -> None:
        self.config = node_config(self)
        if self.has_empty_file and not (self["peers"] or self["join"] or self["engine"]):
            self._check_lone_start()
        if self.config.data_dir is not None:
            check_rocksdict()
        self.name_files(self.config.name)

    def _check_lone_start(self) -> None:
        """A failed template leaves an empty file, which must not create a cluster."""
        empty = f"--config={self['config']} sets no option"
        if self.config.data_dir is None:  # a restart in memory looks the same, and has to work
            complain(self.program, f"{empty}, so this node is a cluster of one")
        elif not os.path.isfile(self.config.data_dir / "CURRENT"):
            raise ConfigurationError(
                f"{empty}, so this node would bootstrap a cluster of one: "
                "set peers or join, or leave out the file"
            )


def makeService(options: Options) -> NodeProcess:
    """Return the service that twistd runs. twistd finds this function by its name."""
    reactor, observer = prepared_reactor(options), options.log_observer()
    return NodeProcess(reactor, options.config, options.pidfile, options.is_daemon, observer)


class NodeProcess(Program):
    """The service of a process that runs one node and nothing else."""

    def __init__(
        self,
        reactor: Any,
        config: NodeConfig,
        pidfile: str | None,
        is_daemon: bool = False,
        log_observer: LogWriter | None = None,
    ) -> None:
        self._reactor = reactor
        node = partial(Node, reactor, config, on_fatal_error=self._on_fatal_error)
        super().__init__(Options.program, node, pidfile, is_daemon, log_observer)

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
            self.has_failed = True
            atexit.register(_leave, EXIT_FAILED)
        self.drain_log()  # the reason comes last
        complain(Options.program, str(error))
        if self._reactor.running:
            with contextlib.suppress(ReactorNotRunning):  # the reactor is stopping already
                self._reactor.stop()
        else:
            self._reactor.callWhenRunning(self._reactor.stop)


def _leave(status: int) -> NoReturn:
    for stream in (sys.__stdout__, sys.__stderr__):
        if stream is not None:
            with contextlib.suppress(OSError):
                stream.flush()
    os._exit(status)
