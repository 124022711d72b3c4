"""``kvcli`` itself: the options of all commands, the exit codes, and the help."""

from __future__ import annotations

import math
import os
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

import click

from kvtwist import software
from kvtwist.cli.arguments import global_options_first, numbers_as_arguments
from kvtwist.cli.exit_codes import EXIT_CODES
from kvtwist.cli.quantities import DURATION
from kvtwist.cli.show import Printer, counted
from kvtwist.cli.usage import MissingCommand
from kvtwist.core.address import DEFAULT_PORT

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from kvtwist.cli.import_progress import Extent
    from kvtwist.client import Client

EPILOG = f"""{EXIT_CODES}
\b
Completion of commands and options in bash (zsh and fish work in the same way):
  eval "$(_KVCLI_COMPLETE=bash_source kvcli)"
"""

FILE_NAME = click.Path(readable=False)
"""Shells complete it. The command itself reports a file that it cannot read."""

_Result = TypeVar("_Result")
_Function = TypeVar("_Function", bound=Callable[..., Any])


def bytes_argument(name: str, **options: Any) -> Callable[[_Function], _Function]:
    """An argument as the bytes that the shell passed, in any encoding."""
    return click.argument(name, callback=lambda _, __, given: os.fsencode(given), **options)


def finite(_: click.Context, __: click.Parameter, given: float | None) -> float | None:
    """Refuse ``nan`` and ``inf``, which click's ranges accept."""
    if given is not None and not math.isfinite(given):
        raise click.BadParameter(f"{given} is not a finite number.")
    return given


class Command(click.Command):
    """Refuses extra arguments without repeating them: they may be the rest of a secret."""

    allow_extra_args = True

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if (extra := super().parse_args(ctx, args)) and not ctx.resilient_parsing:
            ctx.fail(f"Got {counted(len(extra), 'extra argument')}: quote one that has spaces.")
        return extra


class _Group(click.Group):
    """Refuses an unknown command without repeating it: in ``kvcli shell``, it may be a further
    line of a secret."""

    command_class = Command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        typed = args[0].lower()
        if typed not in self.commands and not ctx.resilient_parsing:
            from difflib import get_close_matches

            nearest = get_close_matches(typed[:_NAME_LETTERS_MAX], self.commands, 1)
            ctx.fail(f"No such command.{''.join(f' Did you mean {each!r}?' for each in nearest)}")
        return super().resolve_command(ctx, args)


class _Subcommands(_Group):
    """A group that needs a command. Without one, click 8.1 would exit with 0."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args and self.no_args_is_help and not ctx.resilient_parsing:
            raise MissingCommand(ctx)
        return super().parse_args(ctx, args)


class Commands(_Group):
    """The commands. If the user types a command of another program, such as ``set``, the error
    names ours."""

    group_class = _Subcommands

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        is_completing = ctx.resilient_parsing
        return super().parse_args(ctx, args if is_completing else global_options_first(self, args))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        typed = args[0].lower()
        if typed in _NEAREST and typed not in self.commands:
            message = f"No such command {typed!r}; the nearest is 'kvcli {_NEAREST[typed]}'."
            raise click.UsageError(message, ctx)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.commands))
        letters_max = formatter.width - 6 - width
        rest = dict(sorted(self.commands.items()))
        for title, names in _SECTIONS.items():
            rows = [
                (name.ljust(width), rest.pop(name).get_short_help_str(letters_max))
                for name in names.split() or [*rest]
                if name in rest
            ]
            with formatter.section(title):
                formatter.write_dl(rows)


_SECTIONS = {
    "One key": "get put delete cas incr touch",
    "Many keys": "scan count du watch batch transaction import export",
    "Locks and jobs": "lock register queue",
    "Monitoring": "status top events where ring bench",
    "Administration": "local member rebalance cluster cert",
    "Backups and data directories": "backup restore check salvage migrate",
    "Other commands": "",
}
_NAME_LETTERS_MAX = 60
_NEAREST = {
    **dict.fromkeys(("set", "write"), "put"),
    **dict.fromkeys(("read", "cat"), "get KEY"),
    **dict.fromkeys(("ls", "list", "keys"), "scan"),
    **dict.fromkeys(("del", "rm", "remove"), "delete"),
    **dict.fromkeys(("ping", "health", "info", "nodes"), "status"),
    **dict.fromkeys(("members", "add", "join", "leave"), "member"),
    **dict.fromkeys(("start", "run", "serve"), "local"),
    "expire": "touch",
}


UNIX_ONLY = frozenset(
    ("backup", "check", "local", "lock", "migrate", "register", "restore", "salvage")
)
"""These commands need process groups, ``flock``, or the sync of a directory."""


class DataCommand(Command):
    """A command that reads or writes keys. `kvcli shell` carries it out on its own connection."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, numbers_as_arguments(self, args))


@click.group(
    cls=Commands,
    invoke_without_command=True,
    context_settings={
        "help_option_names": ["-h", "--help"],
        "max_content_width": 100,
        "token_normalize_func": str.lower,
    },
    epilog=EPILOG,
)
@click.option(
    "--peers",
    envvar="KVTWIST_PEERS",
    default=f":{DEFAULT_PORT}",
    show_default=True,
    show_envvar=True,
    metavar="HOST:PORT,...",
    help="Any nodes of the cluster. One is enough, but kvcli can use another if one is down.",
)
@click.option(
    "--cluster-id",
    metavar="ID",
    help="Connect only to the cluster with this id, which status shows. Backup files are not "
    "checked against it.  [env var: KVTWIST_CLUSTER_ID]",
)
@click.option(
    "--cert",
    type=FILE_NAME,
    metavar="FILE",
    help="Your certificate, for nodes that ask for one.  [env var: KVTWIST_CERT]",
)
@click.option(
    "--insecure",
    is_flag=True,
    help="Use nodes on other machines without a certificate. Others can read and change the data.",
)
@click.option(
    "--timeout",
    type=DURATION,
    default=5.0,
    show_default=True,
    help="The time limit of a request, with its retries.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, one object on each line.")
@click.version_option(software(), prog_name="kvcli")
@click.pass_context
def cli(
    context: click.Context,
    peers: str,
    cluster_id: str | None,
    cert: str | None,
    insecure: bool,
    timeout: float,
    as_json: bool,
) -> None:
    """Read and write a kvtwist cluster.

    \b
    kvcli --peers=:8001,:8002,:8003 put user:42 alice
    kvcli --peers=:8001 get user:42
    """
    if sys.platform == "win32" and context.invoked_subcommand in UNIX_ONLY:
        raise click.ClickException(
            f"{context.invoked_subcommand} needs Linux or macOS: on Windows, use WSL"
        )
    context.obj = Invocation(peers, timeout, Printer(as_json), cert, insecure, cluster_id)
    if context.invoked_subcommand is None:
        if not (sys.stdin and sys.stdin.isatty() and sys.stdout.isatty()):
            raise MissingCommand(context)
        context.invoke(cli.commands["shell"])


class Invocation:
    """The values of the global options."""

    def __init__(
        self,
        peers: str,
        timeout_seconds: float,
        printer: Printer,
        cert: str | None = None,
        insecure: bool = False,
        cluster_id: str | None = None,
    ) -> None:
        self.peers = peers
        self.timeout_seconds = timeout_seconds
        self.printer = printer
        self.cert = cert
        self._insecure = insecure
        self._cluster_id = cluster_id

    def client(self, reactor: Any) -> Client:
        """Make a client with these options.

        :raises ConfigurationError: when they do not fit together.
        """
        from kvtwist.cli.client_log import PrintedLog
        from kvtwist.client import Client

        client = Client(reactor, **self.client_options())
        client._kv.links.log = PrintedLog(self.printer)
        return client

    def client_options(self) -> dict[str, Any]:
        """Return these options as the keywords of any client."""
        return {
            "peers": self.peers,
            "timeout_seconds": self.timeout_seconds,
            "cert": self.cert,
            "insecure": self._insecure,
            "cluster_id": self._cluster_id,
        }

    def run(
        self,
        work: Callable[[Client, Printer], Coroutine[Any, Any, int]],
        is_write: bool = False,
        extent: Extent | None = None,
        advice: str = "",
    ) -> None:
        """Run *work* with a client, and exit with the code that it returns."""
        from kvtwist.cli.run import run_with_client

        run_with_client(self.client, self.printer, work, is_write, extent, advice)

    def query(self, read: Callable[[Client], Coroutine[Any, Any, _Result]]) -> _Result:
        """Return the result of *read*, before `run`. The reactor can run only once, so this uses
        an event loop and a client of its own."""
        import asyncio

        from twisted.internet.defer import Deferred

        from kvtwist.client.loops.reactor import LoopReactor

        async def main() -> _Result:
            loop = asyncio.get_running_loop()
            client = self.client(LoopReactor(loop))
            try:
                return await Deferred.fromCoroutine(read(client)).asFuture(loop)
            finally:
                await client.close().asFuture(loop)

        return asyncio.run(main())

    def run_offline(self, work: Callable[[Printer], int]) -> None:
        """Like `run`, for *work* that needs no cluster."""
        from kvtwist.cli.run import exit_code_offline

        sys.exit(exit_code_offline(work, self.printer))


def json_too(function: _Function) -> _Function:
    """Accept ``--json`` after the command too."""

    def note(context: click.Context, _: click.Parameter, value: bool) -> None:
        if value:
            context.obj.printer = Printer(as_json=True)

    return click.option(
        "--json",
        is_flag=True,
        expose_value=False,
        callback=note,
        help="Print JSON, one object on each line.",
    )(function)


@cli.command("help")
@click.argument("command", nargs=-1)
def show_help(command: tuple[str, ...]) -> None:
    """Show the help of COMMAND, or of kvcli."""
    cli.main([*command, "--help"], prog_name="kvcli", standalone_mode=False)
