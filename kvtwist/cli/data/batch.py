"""``kvcli batch``: reads a batch from standard input, and carries it out.

In: lines such as ``put {cart:7}:total 15``. Out: an operation of `kvtwist.client` for each.
"""

from __future__ import annotations

import os
import shlex
from typing import TYPE_CHECKING, Any

import click

from kvtwist.cli.data.command import read_stdin
from kvtwist.cli.data.time_to_live import seconds_of
from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.group import DataCommand, Invocation, cli, json_too
from kvtwist.cli.show import Printer, json_of, text_of

if TYPE_CHECKING:
    from kvtwist.client import Client, Condition
    from kvtwist.client.operations import Operation
    from kvtwist.client.results import BatchResult


@cli.command(cls=DataCommand)
@json_too
@click.pass_obj
def batch(invocation: Invocation) -> None:
    """Run several operations atomically.

    They come from standard input, one on each line:

    \b
    if {cart:7}:total 12          only if KEY is at this version
    put {cart:7}:total 15         write a value; --ttl 30s may follow
    incr {cart:7}:items 1         add to a number, and print the sum
    get {cart:7}:note             print the value
    touch {cart:7}:note 30s       set the time to live
    delete {cart:7}:old

    All keys need the same hash tag (the part in braces). Quote as in a shell. In a condition,
    version 0 means that KEY must not exist, and "any" that it must exist. If a condition fails,
    nothing is changed, and the exit code is 1.
    """
    try:
        operations, conditions = parse(os.fsdecode(read_stdin()))
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    invocation.run(
        lambda client, printer: carry_out(client, printer, operations, conditions), is_write=True
    )


def parse(text: str) -> tuple[list[Operation], list[Condition]]:
    """The operations and conditions in *text*.

    :raises ValueError: when a line is neither. The message names the line.
    """

    operations: list[Operation] = []
    conditions: list[Condition] = []
    for number, line in enumerate(text.split("\n"), 1):  # a value can have other line separators
        try:
            if not line.strip() or line.lstrip().startswith("#"):
                continue
            words = shlex.split(line)  # its own comments begin in the middle of a word
            if words[0] == "if":
                conditions.append(_condition(words))
            else:
                operations.append(_operation(words))
        except ValueError as error:
            raise ValueError(f"line {number} of the batch: {error}") from error
    if not operations and not conditions:
        raise ValueError("the batch on standard input is empty")
    return operations, conditions


def _condition(words: list[str]) -> Condition:
    from kvtwist.client import Condition

    match words:
        case ["if", key, "any"]:
            return Condition(os.fsencode(key), None)
        case ["if", key, version]:
            return Condition(os.fsencode(key), _number(version, 0))
    raise ValueError("a condition is: if KEY VERSION")


def _operation(words: list[str]) -> Operation:
    from kvtwist.client import Delete, Get, Increment, Put, Touch

    name, *others = words
    key = os.fsencode(others[0]) if others else b""
    match name, others[1:]:
        case "put", [value]:
            return Put(key, os.fsencode(value))
        case "put", [value, "--ttl", ttl]:
            return Put(key, os.fsencode(value), ttl_seconds=seconds_of(ttl))
        case "incr", [] if others:
            return Increment(key)
        case "incr", [by]:
            return Increment(key, _number(by, -(1 << 63)))
        case "touch", [ttl]:
            return Touch(key, seconds_of(ttl))
        case (("get" | "delete"), []) if others:
            return Get(key) if name == "get" else Delete(key)
    raise ValueError(f"'{text_of(os.fsencode(shlex.join(words)))}' is no operation")


def _number(text: str, least: int) -> int:
    """Count the digits first, because Python needs very long to read very many (T4)."""
    if len(text) <= 20 and text.removeprefix("-").isdecimal() and text.isascii():
        number = int(text)
        if least <= number < 1 << 63:
            return number
    raise ValueError(f"{text[:40]!r} is no whole number from {least} to 2^63 - 1")


async def carry_out(
    client: Client, printer: Printer, operations: list[Operation], conditions: list[Condition]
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


def _print(printer: Printer, key: bytes, result: BatchResult) -> None:
    from kvtwist.client import Counted, Record

    if isinstance(result, Record):
        printer.text(text_of(result.value))
    elif isinstance(result, Counted):
        printer.line(str(result.number))
    elif result is None or result is False:
        printer.error(f"{text_of(key)}: not found")


def _fields(operation: Operation, result: BatchResult) -> dict[str, Any]:
    from kvtwist.client import Counted, Delete, Record

    if isinstance(result, Record):
        return {**json_of("value", result.value), "version": result.version}
    if isinstance(result, Counted):
        return {"number": result.number, "version": result.version}
    if isinstance(result, bool):
        return {"deleted" if isinstance(operation, Delete) else "touched": result}
    return {"version": result or 0}
