"""Options of a program that are not on its command line: variables, and ``--config``.

Both are checked in full, also where a flag overrides them. Each error begins with its source.
"""

from __future__ import annotations

import difflib
import re
import tomllib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from kvtwist.core.encoding import decode_text
from kvtwist.core.text import excerpt
from kvtwist.daemon.option_values import read_path
from kvtwist.errors import ConfigurationError

FILE_BYTES_MAX: Final = 1 << 20

_ADDRESS_LISTS: Final = ("peers", "join")
_LISTS: Final = (*_ADDRESS_LISTS, "dismiss")
_TRUTH: Final = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0"), False),
}
_DEEP_KEY: Final = re.compile(
    r"""^[ \t\[]*+(?:(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+\.[ \t]*+){16}""",
    re.MULTILINE,
)
"""`tomllib` needs quadratic memory for the parts of a key, and no option has more than one."""
_OF_A_SERVICE: Final = re.compile(
    r"\w*_(SERVICE_HOST=|SERVICE_PORT(_\w+)?=|PORT_\d+_(TCP|UDP|SCTP)\w*=|PORT=(tcp|udp|sctp)://)"
)
"""What Kubernetes sets in every pod for a Service whose name begins with that of the program."""


class Given(NamedTuple):
    """The value of an option, and the variable or file that has it."""

    value: Any
    source: str


class OptionTable(NamedTuple):
    """The options of a program, in the form of `twisted.python.usage`.

    :ivar program: its name, with which its variables begin.
    :ivar checks: for options whose values stay text. They raise if the text is invalid.
    """

    program: str
    parameters: Sequence[Sequence[Any]]
    flags: Sequence[Sequence[Any]]
    checks: Mapping[str, Callable[[str], object]]

    @property
    def options(self) -> list[str]:
        return [row[0] for row in (*self.parameters, *self.flags)]

    def is_flag(self, option: str) -> bool:
        return any(row[0] == option for row in self.flags)

    def variable(self, option: str) -> str:
        return f"{self.program}_{option}".upper().replace("-", "_")

    def read_value(self, option: str, text: str) -> Any:
        """The value of a parameter, as if it were on the command line.

        :raises ValueError: or `ConfigurationError`, when it is invalid.
        """
        self.checks.get(option, str)(text)
        row = next(row for row in self.parameters if row[0] == option)
        return row[4](text) if len(row) > 4 else text


def read_sources(
    table: OptionTable, environment: Mapping[str, str], config: str | None
) -> tuple[dict[str, Given], dict[str, Given]]:
    """The options in *environment*, and those in the file that *config* or else it names.

    :raises ConfigurationError: when a key is unknown, a value invalid, or the file unreadable.
    """
    options = {table.variable(option): option for option in table.options}
    variables = {
        options[name]: _given(table, options[name], text, name)
        for name, text in sorted(environment.items())
        if name in options
    }
    if config is None and "config" in variables:
        config = variables["config"].value
    return variables, {} if config is None else _read_file(table, config)


def with_sources(message: str, taken: Mapping[str, Given]) -> str:
    """Add to an error where the options come from that it names, by name or by value."""
    words = {word.rstrip(".:") for word in re.findall(r"[\w./:\[\]-]+", message)} - {""}
    named = [
        f"{option} is set by {given.source}"
        for option, given in taken.items()
        if words & {f"--{option}", option.replace("-", "_") * ("-" in option), str(given.value)}
    ]
    return f"{message}; {', '.join(named)}" if named else message


def unknown_variables(table: OptionTable, environment: Mapping[str, str]) -> list[tuple[str, str]]:
    """The variables with the program's prefix that are no option, each with a hint or none."""
    prefix, known = table.variable(""), {*map(table.variable, table.options)}
    return [
        (name, _hint(table, name.removeprefix(prefix), table.variable))
        for name, text in sorted(environment.items())
        if name.startswith(prefix) and name not in known
        if not _OF_A_SERVICE.match(f"{name}={text}")
    ]


def _read_file(table: OptionTable, name: str) -> dict[str, Given]:
    found = {}
    for key, value in _load(name).items():
        option = key.replace("_", "-")
        if option not in table.options or option == "config":
            hint = ": write options outside any table" if isinstance(value, dict) else ""
            hint = hint or _hint(table, key, str)
            raise ConfigurationError(f"{name}: unknown key {excerpt(key)}{hint}")
        if option in found:
            raise ConfigurationError(f"{name}: {option} is set twice")
        given = _given(table, option, _text(table, option, value, name), name)
        if isinstance(given.value, Path):  # not relative to wherever the program is started
            if re.search(r"[\x00-\x1f]", str(given.value)):
                raise ConfigurationError(
                    f"{name}: {option} has a control character: put a path with backslashes in "
                    "single quotes"
                )
            given = Given(read_path(name).absolute().parent / given.value, name)
        found[option] = given
    return found


def _load(name: str) -> dict[str, Any]:
    text = ""
    try:
        with open(read_path(name), "rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise ValueError("it is larger than 1 MiB")
        text = decode_text(data)
        if found := _DEEP_KEY.search(text):
            line = text.count("\n", 0, found.start()) + 1
            raise ValueError(f"line {line} has a dotted key: write options outside any table")
        return tomllib.loads(text)
    except OSError as error:
        raise ConfigurationError(f"cannot read --config={name}: {error.strerror}") from None
    except (ValueError, RecursionError) as error:
        raise ConfigurationError(
            f"{name} cannot be read as TOML: {error}{_key_at(str(error), text)}"
        ) from None


def _key_at(error: str, text: str) -> str:
    """The key in the line of a syntax error. Its value may have a password."""
    found = re.search(r"\(at (?:line (\d+),|end of document)", error)
    if found is None:
        return ""
    line = text.split("\n")[int(found[1] or 0) - 1]
    key = re.match(r"\s*([\w-]{1,80})\s*=", line)
    if key is None:
        return ""
    if error.startswith("Cannot overwrite"):
        return f": {key[1]} is set twice"
    return f", key {key[1]}" + ": put text with backslashes in single quotes" * ("\\" in line)


def _text(table: OptionTable, option: str, value: object, source: str) -> str:
    """A TOML value as it would be on the command line."""
    if option in _LISTS and isinstance(value, list) and all(type(each) is str for each in value):
        return ",".join(value)
    if type(value) in (str, int, bool if table.is_flag(option) else float):
        return str(value)
    wanted = "a list of strings" if option in _LISTS else "a string or a number"
    raise ConfigurationError(
        f"{source}: {option} must be {'true or false' if table.is_flag(option) else wanted}"
    )


def _given(table: OptionTable, option: str, text: str, source: str) -> Given:
    where = source if source == table.variable(option) else f"{source}, key {option}"
    try:
        if "\0" in text:
            raise ValueError("it has a NUL character")
        if option in _ADDRESS_LISTS and not text.strip():
            raise ValueError("the list is empty: give HOST:PORT of each node, or leave it out")
        if not table.is_flag(option):
            return Given(table.read_value(option, text), source)
        if (truth := _TRUTH.get(text.strip().lower())) is None:
            raise ValueError(f"{excerpt(text)} is neither true nor false")
        return Given(truth, source)
    except (ValueError, ConfigurationError) as error:
        raise ConfigurationError(f"{where}: {error}") from None


def _hint(table: OptionTable, name: str, spelled: Callable[[str], str]) -> str:
    options = [option for option in table.options if option != name]
    close = difflib.get_close_matches(name[:80].lower().replace("_", "-"), options, 1)
    return f": did you mean {spelled(close[0])}?" if close else ""
