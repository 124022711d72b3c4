"""Reorders a command line for click, which takes a group's options only before the command, and
takes ``-5`` for an option."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import islice
from typing import Final

import click

_NEGATIVE: Final = re.compile(r"-([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?")
_OWN_ARGUMENTS: Final = {"lock": 1, "register": 2}
"""After so many arguments come another program and its options."""


def global_options_first(root: click.Group, words: list[str]) -> list[str]:
    """Move the options of *root* before the command, unless the command has one of that name."""
    first: list[str] = []
    others: list[str] = []
    command: click.Command = root
    rest, arguments = iter(words), 0
    for word in rest:
        if _is_option(word):
            own, inherited = _option(command, word), _option(root, word)
            is_global = inherited is not None and (own is None or command is root)
            taken = _with_value(own or inherited, word, rest)
            if taken is None:  # click says that its value is missing
                return [*first, word] if is_global else [*first, *others, word]
            is_moved = is_global and (command is root or word != "--version")
            (first if is_moved else others).extend(taken)
            continue
        others.append(word)
        if isinstance(command, click.Group) and word.lower() in command.commands:
            command = command.commands[word.lower()]
            continue
        arguments += 1
        if word == "--" or arguments > _OWN_ARGUMENTS.get(command.name or "", len(words)):
            break
    return [*first, *others, *rest]


def numbers_as_arguments(command: click.Command, words: list[str]) -> list[str]:
    """Put ``--`` before the arguments if one is a negative number."""
    options: list[str] = []
    arguments: list[str] = []
    rest = iter(words)
    for word in rest:
        if word == "--":
            arguments += rest
        elif not _is_option(word):
            arguments.append(word)
        elif taken := _with_value(_option(command, word), word, rest):
            options += taken
        else:
            return words
    return [*options, "--", *arguments] if any(map(_NEGATIVE.fullmatch, arguments)) else words


def _is_option(word: str) -> bool:
    return word.startswith("-") and word not in ("-", "--") and not _NEGATIVE.fullmatch(word)


def _option(command: click.Command, word: str) -> click.Option | None:
    name = word.partition("=")[0].lower()
    options = (each for each in command.params if isinstance(each, click.Option))
    return next((each for each in options if name in each.opts), None)


def _with_value(option: click.Option | None, word: str, rest: Iterator[str]) -> list[str] | None:
    """The words of one option; ``None`` if its value is missing."""
    if option is None or option.is_flag or "=" in word:
        return [word]
    value = [*islice(rest, 1)]
    return [word, *value] if value else None
