"""``kvcli shell``: reads commands line by line, and uses one connection for all of them.

::

    main thread:   read a line --> wait for its command --> read the next line
                                       |          ^
    second thread:                     +--client--+         it also keeps the connection alive

Ctrl-C interrupts the main thread, which then cancels the command. A command that is not about keys,
such as ``status``, gets a process of its own.
"""

from __future__ import annotations

import errno
import io
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, BinaryIO, Final, TextIO, cast

import click
from click.shell_completion import ShellComplete

from kvtwist import software
from kvtwist.cli.exit_codes import (
    EXIT_BROKEN_PIPE,
    EXIT_NOT_FOUND,
    EXIT_OK,
    EXIT_UNKNOWN,
    EXIT_USAGE,
)
from kvtwist.cli.group import DataCommand, Invocation, cli, json_too
from kvtwist.cli.show import Printer
from kvtwist.cli.signals import Terminated, end_by, hold_signals, raise_at_signals
from kvtwist.cli.usage import report_usage
from kvtwist.errors import KvtwistError, OutcomeUnknown

if TYPE_CHECKING:
    from kvtwist.client import Client

PROMPT: Final = "kvcli> "
PROMPT_IN_QUOTES: Final = "> "
HISTORY: Final = "~/.kvcli_history"
HISTORY_LINES_MAX: Final = 1000
_KVCLI: Final = "from kvtwist.cli.main import main; main()"

Wait = Callable[[Coroutine[Any, Any, int]], int]
ReadLine = Callable[[str], str]
"""Shows a prompt, and returns the next line. At the end it raises `EOFError`."""


@cli.command()
@json_too
@click.pass_context
def shell(context: click.Context) -> None:
    """Read commands line by line, and use one connection.

    \b
    kvcli> put user:42 'Alice Smith'
    kvcli> get user:42
    Alice Smith

    On a terminal, `kvcli` alone starts it, too. The tab key completes commands and options. Ctrl-C
    ends a command, and Ctrl-D the shell. Earlier lines are kept in ~/.kvcli_history.

    `kvcli shell < FILE` carries out the lines of a file. If a key is not found, it goes on, and
    exits with 1 at the end. At any other error it stops, with the exit code of that command. Lines
    that begin with # are comments.
    """
    from kvtwist.cli.run import report

    invocation: Invocation = context.obj
    stdin = sys.stdin or io.StringIO()
    if isinstance(stdin, io.TextIOWrapper):
        stdin.reconfigure(errors="surrogateescape")  # as for arguments
    try:
        this_shell = Shell(invocation, _typed_options(context), *_connect(invocation))
        if not stdin.isatty():
            sys.exit(this_shell.carry_out_file(stdin))
        this_shell.converse()
    except KvtwistError as error:
        sys.exit(report(error, invocation.printer))
    except Terminated:  # the terminal is restored by now
        end_by(signal.SIGTERM)


class Shell:
    """Carries out commands.

    :param invocation: the options of the shell, which are those of its commands, too.
    :param options: the same options, as they are typed before a command.
    :param wait: carries out the work of a command, and returns its exit code.
    """

    def __init__(
        self, invocation: Invocation, options: list[str], client: Client, wait: Wait
    ) -> None:
        self._invocation = invocation
        self._options = options
        self._client = client
        self._wait = wait

    def converse(self) -> None:
        """Carry out what a person types, until Ctrl-D."""
        print(f"kvtwist {software()} at {self._invocation.peers}. Type a command, or help.")
        with _line_editing():
            while True:
                try:
                    self._carry_out_next(input)
                except KeyboardInterrupt:
                    print()
                except EOFError:
                    print()
                    return

    def carry_out_file(self, file: TextIO) -> int:
        """Carry out the lines of standard input, up to the first error. Returns the exit code."""
        sys.stdin = cast(TextIO, _NoInput())
        exit_code, number = EXIT_OK, 0

        def read_line(_: str) -> str:
            nonlocal number
            line = file.readline()
            if not line:
                raise EOFError
            number += 1
            return line.removesuffix("\n")

        while True:
            try:
                status = self._carry_out_next(read_line)
            except KeyboardInterrupt:
                end_by(signal.SIGINT)
            except EOFError:
                return exit_code
            if status != EXIT_OK:
                exit_code = status
            if status not in (EXIT_OK, EXIT_NOT_FOUND):
                if status != EXIT_BROKEN_PIPE:
                    self._invocation.printer.error(f"stopped at line {number}")
                return exit_code

    def _carry_out_next(self, read_line: ReadLine) -> int:
        """Read a command, and carry it out. Returns its exit code."""
        try:
            words = read_command(read_line)
            return self._carry_out(words) if words else EXIT_OK
        except click.ClickException as error:
            report_usage(error)
            if isinstance(error, click.UsageError) and error.ctx and error.ctx.command is cli:
                self._invocation.printer.error(f"commands: {', '.join(sorted(cli.commands))}")
            return EXIT_USAGE
        except click.Abort:  # Ctrl-C or Ctrl-D at a question
            print()
            return EXIT_NOT_FOUND

    def _carry_out(self, words: list[str]) -> int:
        invocation = _SharedInvocation(self._invocation, self._client, self._wait)
        settings = cli.context_settings
        with click.Context(cli, info_name="kvcli", obj=invocation, **settings) as parent:
            name, command, arguments = cli.resolve_command(parent, words)
            if not isinstance(command, DataCommand):
                return self._start_process(words)
            try:
                with command.make_context(name, arguments, parent) as context:
                    command.invoke(context)
            except click.exceptions.Exit as ended:  # after --help
                return ended.exit_code
            except SystemExit as ended:
                return int(ended.code or EXIT_OK)
            return EXIT_OK

    def _start_process(self, words: list[str]) -> int:
        command = [sys.executable, "-P", "-c", _KVCLI, *self._options, *words]
        has_input = sys.stdin.isatty()
        process = subprocess.Popen(command, stdin=None if has_input else subprocess.DEVNULL)
        while True:
            try:
                status = process.wait()
            except KeyboardInterrupt:
                continue  # the process gets it, too
            except Terminated:
                process.terminate()
                if process.wait() == EXIT_UNKNOWN:
                    raise OutcomeUnknown("interrupted") from None
                raise
            return status if status >= 0 else 128 - status


class _SharedInvocation(Invocation):
    """Runs a command with the client of the shell."""

    def __init__(self, shell: Invocation, client: Client, wait: Wait) -> None:
        super().__init__(shell.peers, shell.timeout_seconds, shell.printer)
        self._client = client
        self._wait = wait

    def run(
        self, work: Callable[[Client, Printer], Coroutine[Any, Any, int]], is_write: bool = False
    ) -> None:
        """Run *work*, and raise `SystemExit` with the code that it returns."""
        from kvtwist.cli.run import exit_code_after, report

        async def carry_out() -> int:
            try:
                return await work(self._client, self.printer)
            except KvtwistError as error:
                return report(error, self.printer)

        try:
            status = self._wait(exit_code_after(carry_out()))
        except KeyboardInterrupt:
            if not is_write:
                raise
            status = report(OutcomeUnknown("interrupted"), self.printer)
        except Terminated:
            if not is_write:
                raise
            raise OutcomeUnknown("interrupted") from None  # this ends the shell
        sys.exit(status)


class _NoInput:
    """Takes the place of standard input when that has the commands."""

    def isatty(self) -> bool:
        return False

    @property
    def buffer(self) -> BinaryIO:
        raise OSError(errno.EBUSY, "standard input has the commands")


def _connect(invocation: Invocation) -> tuple[Client, Wait]:
    """Make the client on a thread of its own. From then on, signals raise exceptions."""
    import asyncio

    from twisted.internet.defer import Deferred, succeed

    from kvtwist.client.loop_reactor import LoopReactor
    from kvtwist.client.loop_thread import LoopThread

    thread = LoopThread()

    def wait(work: Coroutine[Any, Any, int]) -> int:
        try:
            return thread.call(lambda: Deferred.fromCoroutine(work))
        except KeyboardInterrupt:
            thread.call(lambda: succeed(None))  # so that it prints nothing after the next prompt
            raise

    hold_signals()  # the new thread never gets them
    try:
        client = thread.call(
            lambda: succeed(invocation.client(LoopReactor(asyncio.get_running_loop())))
        )
    finally:
        raise_at_signals()
    return client, wait


def read_command(read_line: ReadLine) -> list[str]:
    """The words of the next command, with quotes as in a POSIX shell. There are none in an empty
    line or a comment.

    :raises EOFError: when there is no other command.
    :raises ClickException: when the input ends within quotes.
    """
    text = read_line(PROMPT)
    while not text.lstrip().startswith("#"):
        try:
            words = shlex.split(text)  # its own comments begin in the middle of a word
        except ValueError as error:
            ends_in_backslash = str(error) == "No escaped character"
            try:
                line = read_line(PROMPT_IN_QUOTES)
            except EOFError:
                raise click.ClickException("the last line ends within quotes") from None
            text = text[:-1] + line if ends_in_backslash else f"{text}\n{line}"
        else:
            if words in (["exit"], ["quit"]):
                raise EOFError
            return words[1:] if words[:1] == ["kvcli"] else words
    return []


def completions(before: str, word: str) -> list[str]:
    """The commands and options that begin with *word*, after the text *before*."""
    try:
        words = shlex.split(before)
    except ValueError:  # within quotes
        return []
    found = ShellComplete(cli, {}, "kvcli", "").get_completions(words, word)
    return [f"{each.value} " for each in found if each.type == "plain"]


@contextmanager
def _line_editing() -> Iterator[None]:
    """Lines can be edited, completed and found again, if Python has the module readline."""
    try:
        readline: Any = import_module("readline")
    except ImportError:
        yield
        return

    def complete(word: str, number: int) -> str | None:
        before = readline.get_line_buffer()[: readline.get_begidx()]
        found = completions(before, word)
        return found[number] if number < len(found) else None

    is_libedit = "libedit" in (readline.__doc__ or "")
    readline.parse_and_bind("bind ^I rl_complete" if is_libedit else "tab: complete")
    readline.set_completer_delims(" \t\n")
    readline.set_completer(complete)
    readline.set_history_length(HISTORY_LINES_MAX)
    history = os.path.expanduser(HISTORY)
    with suppress(OSError):
        readline.read_history_file(history)
    try:
        yield
    finally:
        with suppress(OSError):
            readline.write_history_file(history)


def _typed_options(context: click.Context) -> list[str]:
    """The options of kvcli itself, as they were typed, and ``--json``."""
    assert context.parent is not None
    given = context.parent.params | {"as_json": context.obj.printer.as_json}
    values = [(each.opts[0], given.get(str(each.name))) for each in cli.params]
    return [name if value is True else f"{name}={value}" for name, value in values if value]
