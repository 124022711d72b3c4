"""``kvcli batch`` and ``kvcli transaction``: read operations from standard input, and run them.

In: lines such as ``put {cart:7}:total 15``. Out: an operation of `kvtwist.client` for each.
"""

from __future__ import annotations

import os
import re
import sys
from io import BytesIO
from typing import TYPE_CHECKING, Any

import click

from kvtwist.cli.data.command import binary_stdin, version_fields
from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.group import DataCommand, Invocation, cli, json_too
from kvtwist.cli.import_progress import reworded
from kvtwist.cli.input_lines import Source, bad_input, line_limit_option
from kvtwist.cli.line_grammar import commands_in, comment_hint
from kvtwist.cli.quantities import size_between, ttl_seconds
from kvtwist.cli.show import Printer, json_of, text_of
from kvtwist.cli.usage import without_value
from kvtwist.errors import ConfigurationError, TooLarge

if TYPE_CHECKING:
    from kvtwist.client import Client, Condition
    from kvtwist.client.operations import KeyOperation
    from kvtwist.client.records import BatchResult

_FORMS: dict[str, tuple[str, int, tuple[str, ...]]] = {
    "put": ("KEY VALUE [--ttl TIME | --keep-ttl]", 2, ("--ttl", "--keep-ttl")),
    "incr": ("KEY [N] [--ttl TIME]", 1, ("--by", "--ttl")),
    "get": ("KEY", 1, ()),
    "touch": ("KEY TIME", 2, ()),
    "delete": ("KEY", 1, ()),
}
"""For each operation: its usage, the number of arguments that it needs, and its options."""
_OPTION = re.compile(r"--[A-Za-z][\w-]*(=|\Z)")
_CHECK_COMMANDS, _CHECK_LETTERS = 64, 1 << 16
"""The limits are checked after so many commands, and after each that is so long. A check goes
through all earlier commands, so one for each line would take seconds."""
BOX_BYTES_MAX = 33_816_576
"""That of a node with default limits. Importing it would slow down the start of each command."""
_TRANSACTION_LINE_BYTES_MAX = "24MiB"
"""Room for a whole transaction in one value, in which quoting makes five bytes of each."""


@cli.command(cls=DataCommand)
@click.option(
    "--box-bytes-max",
    type=size_between(1 << 24, 1 << 40),
    default=BOX_BYTES_MAX,
    show_default=True,
    help="Refuse more keys and values than this. Raise it if the nodes' limits are raised.",
)
@line_limit_option
@json_too
@click.pass_obj
def batch(invocation: Invocation, box_bytes_max: int, line_bytes_max: int) -> None:
    """Run operations on keys with one hash tag atomically.

    They come from standard input, one on each line:

    \b
    if {cart:7}:total 12          only if KEY is at this version
    put {cart:7}:total 15         write a value; --ttl 30s or --keep-ttl may follow
    incr {cart:7}:items 1         add to a number, and print the sum; also with --ttl
    get {cart:7}:note             print the value
    touch {cart:7}:note 30s       set the time to live
    delete {cart:7}:old

    All keys need the same hash tag (the part in braces); "kvcli transaction" takes any keys. Quote
    as in a shell. In a condition, version 0 means that KEY must not exist, and "any" that it must
    exist. If a condition fails, nothing is changed, and the exit code is 1.
    """
    operations, conditions = _read(invocation, line_bytes_max, "batch", box_bytes_max)
    invocation.run(
        lambda client, printer: carry_out(client, printer, operations, conditions), is_write=True
    )


@cli.command(
    cls=DataCommand,
    context_settings={"default_map": {"line_bytes_max": _TRANSACTION_LINE_BYTES_MAX}},
)
@line_limit_option
@json_too
@click.pass_obj
def transaction(invocation: Invocation, line_bytes_max: int) -> None:
    """Run operations on any keys atomically.

    They come from standard input, as for "kvcli batch", but need no common hash tag:

    \b
    if account:alice 12           only if KEY is at this version
    incr account:alice -30        add to a number, and print the sum
    incr account:bob 30
    put transfer:7 done           also get, touch and delete

    If a condition fails, nothing is changed, and the exit code is 1. The output has no new
    versions.
    """
    operations, conditions = _read(invocation, line_bytes_max, "transaction")
    invocation.run(
        lambda client, printer: transact(client, printer, operations, conditions), is_write=True
    )


def _read(
    invocation: Invocation, line_bytes_max: int, kind: str, box_bytes_max: int = BOX_BYTES_MAX
) -> tuple[list[KeyOperation], list[Condition]]:
    try:
        stream = binary_stdin()
        if stream.isatty():  # after a bad line, a shell would run the others one by one
            invocation.printer.error(f"type the {kind}, and end it with Ctrl-D")
            stream = BytesIO(stream.read())
        return parse(Source(stream, line_bytes_max), kind, box_bytes_max)
    except OSError as error:
        raise click.ClickException(f"cannot read the input: {error.strerror}") from error
    except ConfigurationError as error:
        raise click.UsageError(str(error)) from error
    except TooLarge as error:
        from kvtwist.cli.run import report

        sys.exit(report(error, invocation.printer))


def parse(
    source: Source, kind: str = "batch", box_bytes_max: int = BOX_BYTES_MAX
) -> tuple[list[KeyOperation], list[Condition]]:
    """The operations and conditions in *source*.

    :raises ConfigurationError: when a line is neither. The message names the line.
    :raises TooLarge: soon after a limit, without reading the rest.
    """
    operations: list[KeyOperation] = []
    conditions: list[Condition] = []
    for count, (number, (name, *words)) in enumerate(commands_in(source), 1):
        try:
            if name.lower() == "if":
                conditions.append(_condition(words))
            else:
                operations.append(_operation(name.lower(), words))
        except ValueError as error:
            raise bad_input(f"{number} of the {kind}", f"{error}{comment_hint(words)}") from error
        if not count % _CHECK_COMMANDS or sum(map(len, words)) >= _CHECK_LETTERS:
            try:
                _check_limits(operations, conditions, kind, box_bytes_max)
            except TooLarge as error:
                raise reworded(error, f"up to line {number}: {error}") from None
    if not operations and not conditions:
        raise ConfigurationError(f"the {kind} on standard input is empty")
    return operations, conditions


def _check_limits(
    operations: list[KeyOperation], conditions: list[Condition], kind: str, box_bytes_max: int
) -> None:
    from kvtwist.client.operations import checked_batch
    from kvtwist.core.state.steps import size_bytes

    parts, when = checked_batch(operations, conditions, kind)
    if (actual := size_bytes(when, parts)) > box_bytes_max:
        raise TooLarge(
            f"the keys and values of a batch have at most {box_bytes_max:,} bytes, not {actual:,}: "
            "send several batches, or raise --box-bytes-max if the nodes allow more",
            setting="box_bytes_max",
            limit=box_bytes_max,
            actual=actual,
        )


def _condition(words: list[str]) -> Condition:
    from kvtwist.client import Condition

    if len(words) != 2:
        raise ValueError("a condition is: if KEY VERSION")
    key, version = words
    wanted = None if version.lower() == "any" else _number("VERSION", version, 0)
    return Condition(os.fsencode(key), wanted)


def _operation(name: str, words: list[str]) -> KeyOperation:
    from kvtwist.client import Delete, Get, Increment, Put, Touch

    if name not in _FORMS:
        raise ValueError(f"no operation (there are {', '.join(_FORMS)} and if)")
    form, count, options = _FORMS[name]
    arguments, given = _take_options(words, options)
    if given and len(arguments) < count:
        raise ValueError(
            f"an option stands in place of an argument: write {name} {form}, "
            "with -- before a word that is no option"
        )
    if len(words) == count:
        arguments = words  # also a lone --
    seconds = _ttl(given.get("--ttl", "never"))
    match name, arguments:
        case "put", [key, value] if len(given) < 2:
            return Put(os.fsencode(key), os.fsencode(value), seconds, "--keep-ttl" in given)
        case "incr", [key]:
            return Increment(os.fsencode(key), _number("N", given.get("--by", "1")), seconds)
        case "incr", [key, by] if "--by" not in given:
            return Increment(os.fsencode(key), _number("N", by), seconds)
        case "touch", [key, ttl]:
            return Touch(os.fsencode(key), _ttl(ttl))
        case (("get" | "delete"), [key]):
            return (Get if name == "get" else Delete)(os.fsencode(key))
    hint = ", and quote a word that has spaces" * (len(arguments) > count)
    raise ValueError(f"no operation (write {name} {form}{hint})")


def _take_options(words: list[str], options: tuple[str, ...]) -> tuple[list[str], dict[str, str]]:
    """The arguments among *words*, and the values of those *options* that are there."""
    arguments: list[str] = []
    given: dict[str, str] = {}
    rest = iter(words)
    for word in rest:
        name, equals, value = word.partition("=")
        if word == "--":
            arguments += rest
        elif word.lower() == "--keep-ttl" and "--keep-ttl" in options:
            given["--keep-ttl"] = ""
        elif name.lower() in options and name.lower() != "--keep-ttl":
            given[name.lower()] = value if equals else next(rest, "")
        elif _OPTION.match(word):
            raise ValueError("a word looks like an option that does not exist: write -- before it")
        else:
            arguments.append(word)
    return arguments, given


def _ttl(text: str) -> float | None:
    try:
        return ttl_seconds(text)
    except ValueError as error:
        raise ValueError(without_value(str(error), "TIME")) from None


def _number(name: str, text: str, least: int = -(1 << 63)) -> int:
    """Count the digits first, because Python needs very long to read very many (T4)."""
    if (
        len(text) <= 20
        and text.removeprefix("-" if text[:1] == "-" else "+").isdecimal()
        and text.isascii()
    ):
        number = int(text)
        if least <= number < 1 << 63:
            return number
    raise ValueError(f"{name} is no whole number from {least} to 2^63 - 1")


async def carry_out(
    client: Client, printer: Printer, operations: list[KeyOperation], conditions: list[Condition]
) -> int:
    """Print the results of all gets and increments; as JSON, those of all operations."""
    results = await client.batch(*operations, when=conditions)
    for operation, result in zip(operations, results, strict=True):
        key = operation.key
        assert isinstance(key, bytes)
        if printer.as_json:
            printer.object({**json_of("key", key), **_fields(operation, result)})
        else:
            _print(printer, key, result)
    return EXIT_OK


async def transact(
    client: Client, printer: Printer, operations: list[KeyOperation], conditions: list[Condition]
) -> int:
    """As `carry_out`, without new versions."""
    from kvtwist.client import Increment, Put, Record

    results = await client.transaction(*operations, when=conditions)
    for operation, result in zip(operations, results, strict=True):
        key = operation.key
        assert isinstance(key, bytes)
        if printer.as_json:
            if isinstance(operation, Put):
                fields: dict[str, Any] = {"written": True}
            elif isinstance(operation, Increment):
                fields = {"number": result}
            elif isinstance(result, Record) and not result.version:
                fields = {**json_of("value", result.value)}  # version 0 would mean "not found"
            else:
                fields = _fields(operation, result)
            printer.object({**json_of("key", key), **fields})
        elif isinstance(operation, Increment):
            printer.line(str(result))
        elif not isinstance(operation, Put):
            _print(printer, key, result)
    return EXIT_OK


def _print(printer: Printer, key: bytes, result: BatchResult) -> None:
    from kvtwist.client import Counted, Record

    if isinstance(result, Record):
        printer.has_many_values = True
        printer.value(result.value)
    elif isinstance(result, Counted):
        printer.line(str(result.number))
    elif result is None or result is False:
        printer.error(f"{text_of(key)}: not found")


def _fields(operation: KeyOperation, result: BatchResult) -> dict[str, Any]:
    from kvtwist.client import Counted, Delete, Record

    if isinstance(result, Record):
        return {**json_of("value", result.value), **version_fields(result)}
    if isinstance(result, Counted):
        return {"number": result.number, "version": result.version}
    if isinstance(result, bool):
        return {"deleted" if isinstance(operation, Delete) else "touched": result}
    return {"version": result or 0}
