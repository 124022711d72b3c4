"""The options of a twistd program, and the files of twistd that follow from them."""

from __future__ import annotations

import os
import re
import sys
from abc import abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, ClassVar

from twisted.python import usage

from kvtwist import software
from kvtwist.daemon import log
from kvtwist.daemon.exits import EXIT_USAGE, complain, exit_with, print_and_exit
from kvtwist.daemon.log import LogWriter
from kvtwist.daemon.option_sources import OptionTable, read_sources, unknown_variables, with_sources
from kvtwist.errors import ConfigurationError

_TWISTD_PIDFILE = "twistd.pid"
_OF_TWISTD = re.compile(
    r"option (-[nldug]|--(nodaemon|logfile|pidfile|rundir|syslog|uid|gid|umask)) not recognized"
)


class ProgramOptions(usage.Options):
    """The command line of a program, with ``--config`` and ``--log``. Flags win over variables, and
    those over the file.

    :cvar program: its name as a command of twistd.
    :cvar explanation: follows the options in its help.
    :cvar checks: as in `OptionTable`.
    :cvar refuses_unknown_variables: if not, they get a warning.
    :ivar has_empty_file: whether ``--config`` names a file that sets no option.
    """

    synopsis = "[options]"
    program: ClassVar[str]
    explanation: ClassVar[str]
    optParameters: ClassVar[list[list[Any]]]
    optFlags: ClassVar[list[list[Any]]]
    checks: ClassVar[Mapping[str, Callable[[str], object]]]
    refuses_unknown_variables: ClassVar[bool] = True
    has_empty_file = False

    def __init__(self) -> None:
        self._given: set[str] = set()
        super().__init__()
        self._given.clear()  # those were the defaults

    def __setitem__(self, option: str, value: object) -> None:
        """Twisted's parser does not tell a flag from a default."""
        self._given.add(option)
        super().__setitem__(option, value)

    def postOptions(self) -> None:
        """Add the variables and the file, and check all options together."""
        table = OptionTable(self.program, self.optParameters, self.optFlags, self.checks)
        for name, hint in unknown_variables(table, os.environ):
            if self.refuses_unknown_variables:
                raise ConfigurationError(f"the variable {name} is no option{hint}")
            complain(self.program, f"the variable {name} is no option, and is ignored{hint}")
        variables, in_file = read_sources(table, os.environ, self["config"])
        found = in_file | variables
        taken = {option: each for option, each in found.items() if option not in self._given}
        self.update({option: each.value for option, each in taken.items()})
        self._given.update(taken)
        self.has_empty_file = not in_file and self["config"] not in (None, os.devnull)
        try:
            self.configure()
        except ConfigurationError as error:
            raise ConfigurationError(with_sources(str(error), taken)) from error

    def is_given(self, option: str) -> bool:
        """Whether a flag, a variable or the file has set *option*, even to its default."""
        return option in self._given

    @abstractmethod
    def configure(self) -> None:
        """Make the program's configuration of the values, and call `name_files`.

        :raises ConfigurationError: when one is invalid, or two contradict each other.
        """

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
            command = self.program if self._is_script else f"twistd {self.program}"
            if found := _OF_TWISTD.match(message):
                message = f"{found[1]} is an option of twistd: " + (
                    "this script always runs in the foreground, and logs to standard output"
                    if self._is_script
                    else f"put it before {self.program}"
                )
            exit_with(self.program, f"{message} (see {command} --help)", EXIT_USAGE)

    @property
    def _is_script(self) -> bool:
        """Whether the program was started by its own script. Under pipx, there is no ``twistd``."""
        return os.path.basename(sys.argv[0]) == self.program

    def getSynopsis(self) -> str:
        return f"Usage: {self.program} [options]" if self._is_script else super().getSynopsis()

    def getUsage(self, width: int | None = None) -> str:
        options = re.sub(r"\s+\[default:\s+\]", "", super().getUsage(width))
        text = f"{options}{self.explanation}"
        return text.replace(f"twistd -n {self.program}", self.program) if self._is_script else text

    def opt_help(self) -> None:
        """Display this help and exit."""
        print_and_exit(self.program, str(self))

    def opt_version(self) -> None:
        """Display kvtwist's version and exit."""
        print_and_exit(self.program, f"kvtwist {software()}")

    def parseArgs(self, *rest: str) -> None:
        """There are only options."""
        if rest:
            raise usage.UsageError(f"{rest[0]!r} is not an option: options start with --")

    def name_files(self, name: str) -> None:
        """Put *name* into that of the log file, and write no pid file, unless the user chose names
        (T2).

        After a crash, a pid file may have the id of another program, and twistd would refuse to
        start. The port, or the lock of the data directory, prevents a second process instead.
        """
        if self.parent is None:
            return
        if self.parent["pidfile"] == _TWISTD_PIDFILE:
            self.parent["pidfile"] = ""
        if self.parent["logfile"] is None and not self.parent["nodaemon"]:
            self.parent["logfile"] = f"{self.program}-{name}.log"

    def check_files(self) -> None:
        """End the process if twistd could not write its files. It would print a traceback."""
        twistd: Mapping[str, Any] = self.parent or {}
        logfile = None if twistd.get("syslog") else twistd.get("logfile")
        if logfile and logfile != "-":
            _check_writable(self.program, "--logfile", logfile)
        if self.pidfile and not twistd.get("chroot"):  # there, the path means another file
            _check_writable(self.program, "--pidfile", self.pidfile)

    def log_observer(self) -> LogWriter | None:
        """What writes the log in the chosen form; ``None`` if that is left to twistd."""
        twistd: Mapping[str, Any] = self.parent or {}
        path = twistd.get("logfile")
        goes_elsewhere = path not in (None, "-") or twistd.get("syslog")
        form = self["log"] or (log.TEXT if goes_elsewhere else log.default_form())
        is_refused = form == log.TEXT and path == "-" and self.is_daemon  # twistd says why
        if twistd.get("logger") or is_refused:
            return None
        return LogWriter(form, path, twistd.get("prefix", "") if twistd.get("syslog") else None)


def _check_writable(program: str, option: str, path: str) -> None:
    directory = os.path.dirname(path) or "."
    if os.path.isdir(path):
        why = "it is a directory"
    elif not os.path.isdir(directory):
        why = f"there is no directory {os.path.abspath(directory)}"
    elif not os.access(path if os.path.exists(path) else directory, os.W_OK):
        why = "this user may not write there"
    else:
        return
    exit_with(program, f"cannot write {option}={path}: {why}")
