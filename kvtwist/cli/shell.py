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
import glob
import io
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, BinaryIO, Final, TextIO, TypeVar, cast

import click
from click.shell_completion import ShellComplete

from kvtwist import software
from kvtwist.cli.exit_codes import (
    EXIT_BROKEN_PIPE,
    EXIT_NOT_FOUND,
    EXIT_OK,
    EXIT_UNKNOWN,
)
from kvtwist.cli.group import DataCommand, Invocation, cli, json_too
from kvtwist.cli.input_lines import Source, bad_input, line_limit_option
from kvtwist.cli.line_grammar import commands_in, comment_hint, split_command
from kvtwist.cli.show import Printer
from kvtwist.cli.signals import Terminated, end_by, hold_signals, raise_at_signals
from kvtwist.cli.usage import report_usage, usage_line
from kvtwist.errors import KvtwistError, OutcomeUnknown
from kvtwist.runtime.startup import end_imports

if TYPE_CHECKING:
    from kvtwist.cli.import_progress import Extent
    from kvtwist.client import Client

_Result = TypeVar("_Result")

PROMPT: Final = "kvcli> "
PROMPT_IN_QUOTES: Final = "> "
HISTORY: Final = "~/.kvcli_history"
HISTORY_LINES_MAX: Final = 1000
_KVCLI: Final = "from kvtwist.cli.main import main; main()"

Wait = Callable[[Coroutine[Any, Any, int]], int]


@cli.command()
@line_limit_option
@json_too
@click.pass_context
def shell(context: click.Context, line_bytes_max: int) -> None:
    """Read commands line by line, and use one connection.

    \b
    kvcli> put user:42 'Alice Smith'
    kvcli> get user:42
    Alice Smith

    On a terminal, `kvcli` alone starts it, too. The tab key completes commands and options. Ctrl-C
    ends a command, and Ctrl-D the shell. Earlier lines are kept in ~/.kvcli_history.

    `kvcli shell < FILE` carries out the lines of a file. If a key is not found, it goes on, and
    exits with 1 at the end. At any other error it stops, with the exit code of that command. Lines
    that begin with # are comments. If a signal stops it after a write, the exit code is 5.
    """
    from kvtwist.cli.run import report

    invocation: Invocation = context.obj
    stdin = sys.stdin or io.TextIOWrapper(io.BytesIO())
    if isinstance(stdin, io.TextIOWrapper):
        stdin.reconfigure(errors="surrogateescape")  # as for arguments
    try:
        this_shell = Shell(invocation, _typed_options(context), *_connect(invocation))
        end_imports()
        if not stdin.isatty():
            source = Source(stdin.buffer, line_bytes_max)
            sys.exit(this_shell.carry_out_file(source, at_end=hold_signals))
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
        self._has_written = (
            False  # and no prompt has told so; then a signal must not say "not done"
        )

    def converse(self) -> None:
        """Carry out what a person types, until Ctrl-D."""
        print(f"kvtwist {software()} at {self._invocation.peers}. Type a command, or help.")
        try:
            with _line_editing():
                while self._carry_out_typed():
                    pass
        except Terminated:
            if self._has_written:
                raise OutcomeUnknown("interrupted") from None
            raise

    def _carry_out_typed(self) -> bool:
        """Read a command, and carry it out. Returns whether to go on."""
        try:
            self._has_written = False
            line = input(PROMPT)
            words = _split_typed(line)
            if _is_exit(words):
                raise EOFError
            if words:
                self._carry_out(words)
        except click.ClickException as error:
            report_usage(error)
            if isinstance(error, click.UsageError) and error.ctx and error.ctx.command is cli:
                self._invocation.printer.error(f"commands: {', '.join(sorted(cli.commands))}")
        except KeyboardInterrupt, click.Abort:  # the second is Ctrl-C or Ctrl-D at a question
            print()
        except EOFError:
            print()
            return False
        return True

    def carry_out_file(self, source: Source, at_end: Callable[[], object] = lambda: None) -> int:
        """Carry out the lines of standard input, up to the first error. Returns the exit code.

        :param at_end: called after the last command, while a signal is still reported rightly.
        :raises KvtwistError: at a line that is no command, and at a signal after a write.
        """
        sys.stdin = cast(TextIO, _NoInput())
        printer = self._invocation.printer
        exit_code, number = EXIT_OK, 0
        try:
            for number, words in commands_in(source):
                if _is_exit(words):
                    break
                status = self._carry_out_line(number, words)
                exit_code = status or exit_code
                if status not in (EXIT_OK, EXIT_NOT_FOUND):
                    if status != EXIT_BROKEN_PIPE:
                        printer.error(f"stopped at line {number}")
                    break
            at_end()
        except (KeyboardInterrupt, Terminated) as signalled:
            if self._has_written:
                raise OutcomeUnknown(
                    f"interrupted at line {number}: its outcome is unknown, and the lines before "
                    "it were carried out",
                    advice="",
                ) from None
            end_by(signal.SIGTERM if isinstance(signalled, Terminated) else signal.SIGINT)
        return exit_code

    def _carry_out_line(self, number: int, words: list[str]) -> int:
        try:
            return self._carry_out(words)
        except click.ClickException as error:
            raise bad_input(number, usage_line(error) + comment_hint(words)) from error

    def _note_write(self) -> None:
        self._has_written = True

    def _carry_out(self, words: list[str]) -> int:
        """Returns the exit code of the command."""
        invocation = _SharedInvocation(self._invocation, self._client, self._wait, self._note_write)
        settings = cli.context_settings
        with click.Context(cli, info_name="kvcli", obj=invocation, **settings) as parent:
            name, command, arguments = cli.resolve_command(parent, words)
            if isinstance(command, click.Group) and arguments:
                inner, *arguments = arguments
                name, command = f"{name} {inner.lower()}", command.commands.get(inner.lower())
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
        try:
            process = subprocess.Popen(command, stdin=None if has_input else subprocess.DEVNULL)
        except (OSError, ValueError) as error:  # a word is too long, or has a zero byte
            why = error.strerror if isinstance(error, OSError) else error
            raise click.ClickException(f"cannot run {words[0]}: {why}") from error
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

    def __init__(
        self, shell: Invocation, client: Client, wait: Wait, note_write: Callable[[], None]
    ) -> None:
        super().__init__(shell.peers, shell.timeout_seconds, shell.printer)
        self.printer.has_many_values = True
        self._note_write = note_write
        self._client = client
        self._wait = wait

    def query(self, read: Callable[[Client], Coroutine[Any, Any, _Result]]) -> _Result:
        results: list[_Result] = []

        async def carry_out() -> int:
            results.append(await read(self._client))
            return EXIT_OK

        self._wait(carry_out())
        return results[0]

    def run(
        self,
        work: Callable[[Client, Printer], Coroutine[Any, Any, int]],
        is_write: bool = False,
        extent: Extent | None = None,
        advice: str = "",
    ) -> None:
        """Run *work*, and raise `SystemExit` with the code that it returns."""
        from kvtwist.cli.run import exit_code_after, interrupted, report

        async def carry_out() -> int:
            try:
                return await work(self._client, self.printer)
            except KvtwistError as error:
                return report(error, self.printer, extent)

        if is_write:
            self._note_write()
        try:
            status = self._wait(exit_code_after(carry_out()))
        except KeyboardInterrupt:
            if not is_write:
                raise
            status = report(interrupted(advice), self.printer, extent)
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

    from kvtwist.client.loops.reactor import LoopReactor
    from kvtwist.client.loops.thread import LoopThread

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


def _split_typed(line: str) -> list[str]:
    try:
        return split_command(f"{line}\n", _continuation)
    except ValueError as error:
        raise click.ClickException(str(error)) from error


def _continuation() -> str:
    try:
        return f"{input(PROMPT_IN_QUOTES)}\n"
    except EOFError:
        return ""


def _is_exit(words: list[str]) -> bool:
    return len(words) == 1 and words[0].lower() in ("exit", "quit")


def completions(before: str, word: str) -> list[str]:
    """The commands, options and file names that begin with *word*, after the text *before*."""
    try:
        words = split_command(before)
    except ValueError:  # within quotes
        return []
    found = ShellComplete(cli, {}, "kvcli", "").get_completions(words, word)
    if found and found[0].type == "file":
        start = found[0].value  # without a "--from=" before it
        return [
            word.removesuffix(start) + shlex.quote(path) + ("/" if os.path.isdir(path) else " ")
            for path in sorted(glob.glob(f"{glob.escape(start)}*"))
        ]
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
