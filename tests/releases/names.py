"""Finds the names that a release's user docs show, and those of them that are gone today.

| in the release's docs | is looked up in |
| --- | --- |
| import paths, and the entries of the API reference | today's modules and signatures |
| other generated tables | today's tables, which `tests.test_references` ties to the code |
| JSON fields | today's tables, and the words of today's code |
| wire commands, the proxies' routes and commands | today's objects |
| other quoted flags and names with ``_`` or in capitals | the words of today's code |
"""

import ast
import inspect
import re
from functools import cache
from pkgutil import resolve_name
from typing import get_origin

from twisted.internet.testing import MemoryReactorClock

from kvtwist.client import Client
from kvtwist.proxies.http.consul.api import Api
from kvtwist.proxies.http.consul.settings import Settings
from kvtwist.proxies.redis.session import Session
from kvtwist.wire.commands import COMMANDS
from tests.references import BLOCK

API = "docs/reference/api.md"
TABLES = {
    "node_options": "kvnode",
    "proxy_options both": "kvhttp kvredis",
    "proxy_options kvhttp": "kvhttp",
    "proxy_options kvredis": "kvredis",
    "cluster_settings": "setting",
    "environment": "variable",
    "cli_commands": "kvcli",
    "cli_options": "kvcli",
    "cli_exit_codes": "exit-code",
    "http_paths": "route",
    "metrics": "metric",
    "proxy_metrics": "metric",
    "alerts": "alert",
    "timeline_kinds": "event",
}
"""The first word of the names in each generated table, by the prefix of its marker."""


def user_docs(root):
    """The text of each page and example, by its path."""
    paths = [root / "README.md", *root.glob("docs/**/*.md"), *root.glob("examples/**/*.[pt][ya]*")]
    return {
        str(path.relative_to(root)): path.read_text("utf-8")
        for path in paths
        if not {"internals", "__pycache__"} & {*path.relative_to(root).parts}
    }


@cache
def code_words(root):
    """The identifiers and the whole strings of a package. A docstring or message is no word."""
    words = set()
    for path in (root / "setup.py", *root.glob("kvtwist/**/*.py")):
        for node in ast.walk(ast.parse(path.read_bytes())):
            for field in ("id", "attr", "arg", "name", "value"):
                if isinstance(word := getattr(node, field, None), str | bytes):
                    words.add(word if isinstance(word, str) else word.decode("latin-1"))
    return words


def quoted(text):
    return re.findall(r"`([^`]+)`", text)


def rows(text, heading=None):
    """The cells of the rows that begin with code, in *text* or in its section *heading*."""
    if heading:
        text = re.split(r"\n#+ ", text.split(f"# {heading}\n")[1])[0]
    lines = re.findall(r"(?m)^\| (\[?`.*)\|$", text)
    return [re.split(r"(?<!\\)\|", line) for line in lines]


# -- what pages show ------------------------------------------------------------------------------


def imports(pages):
    modules = {*re.findall(r"`(kvtwist\.\w+)", pages[API].partition("\n## ")[0])}
    for text in pages.values():
        for module, names in re.findall(r"from (kvtwist[\w.]*) import (\([^)]*|[\w, ]+)", text):
            yield from (f"{module}.{name}" for name in re.findall(r"(\w+)(?: as \w+)?", names))
        for path, module in re.findall(r"[`\"]((kvtwist\.\w+)[\w.]*)[`\"]", text):
            if module in modules:
                yield path


def api_entries(pages):
    for _, marker, text, _ in BLOCK.findall(pages[API]):
        kind, owner, *_ = *marker.split(), "kvtwist.client.Client"
        if kind == "parameters":
            yield from (f"{owner}({quoted(row[0])[0]})" for row in rows(text))
        elif kind == "exceptions":
            for name, _, details, _ in rows(text):
                path = f"kvtwist.errors.{quoted(name)[0]}"
                yield from (path, *(f"{path}({each})" for each in quoted(details)))
        for name, signature in re.findall(r"### \S+\n\n```python\n(\w+)(.*?)```", text, re.S):
            yield f"{owner}.{name}"
            if signature.startswith("("):
                parameters = ast.parse(f"def f{signature.strip()}: pass").body[0].args
                for each in (*parameters.args, *parameters.kwonlyargs):
                    yield f"{owner}.{name}({each.arg})"


def python(pages):
    """The reference shows the blocking client, and says that the others have the same methods.
    Their streams end with ``aclose``, and Twisted cancels a Deferred instead of taking ``stop``."""
    for name in (*imports(pages), *api_entries(pages)):
        yield name
        if re.match(r"kvtwist\.blocking\.(?!Scan|Watch)\w+[.(]", name):
            yield name.replace("blocking", "aio", 1)
            if not name.endswith("(stop)"):
                yield name.replace("blocking", "client", 1)


def generated_tables(pages):
    for _, marker, text, _ in BLOCK.findall("".join(pages.values())):
        kinds = next((kinds for start, kinds in TABLES.items() if marker.startswith(start)), "")
        for kind in kinds.split():
            for first, *others in rows(text):
                name, parts = quoted(first)[0].partition("=")[0], []
                if marker == "cli_commands":
                    name = re.match(r"[a-z -]+", name)[0].strip()
                    parts = re.findall(r"--[\w-]+", others[0])
                elif kind == "metric":
                    parts = quoted(others[1])
                yield from (f"{kind} {name} {part}".strip() for part in ("", *parts))


def json_fields(pages):
    for commands, fields in rows(pages["docs/reference/kvcli.md"], "JSON output"):
        for field in re.findall(r"`([a-z_]+)`", fields):
            yield f"JSON {quoted(commands)[0]} {field}"
    for row in rows(pages["docs/reference/metrics.md"], "Status fields"):
        yield from (f"JSON status {field}" for field in re.findall(r"`([a-z_]+)`", "".join(row)))


def protocols(pages):
    page = pages["docs/reference/protocol.md"]
    for commands, *sides in rows(page, "Commands"):
        for command in quoted(commands):
            yield f"wire {command}"
            for side, cell in zip(("argument", "answer"), sides, strict=True):
                fields = re.findall(r"`([a-z]\w+)`", re.split(r"\. |: ", cell)[0])
                yield from (f"wire {command} {side} {field}" for field in fields)
    for fields, _ in rows(page, "Handshake"):
        yield from (f"wire Hello argument {field}" for field in quoted(fields))
    for requests, parameters, _ in rows(pages["docs/reference/http.md"], "Endpoints"):
        method = quoted(requests)[0].split()[0]
        for path in re.findall(r"/v1/[a-z/]+", requests):
            yield f"route {method} {path}"
            if path == "/v1/kv/":
                yield from (f"route {method} {path} {e}" for e in quoted(parameters) if e.islower())
    commands = pages["docs/reference/redis.md"].split("## Commands\n")[1].split("\n## ")[0]
    yield from (f"Redis {each}" for each in re.findall(r"(?<=[|`] )`([A-Z_]+)", commands))


def other_words(pages):
    for text in pages.values():
        for span in re.findall(r"`[^`\n]+`|\"\w+\"|kvworker .*", text):
            yield from re.findall(r"--[a-z-]+|\b[a-z]+_\w+|\b[A-Z][A-Z_]{3,}\b", span)
    for row in rows(pages["docs/reference/django.md"], "Options of the task backend"):
        yield from quoted(row[0])


def shown(pages, words):
    """All names on the *pages* of a release whose code has these *words*."""
    fields = (each for each in json_fields(pages) if each.split()[-1] in words)
    others = (f"word {each}" for each in other_words(pages) if each in words)
    return {*python(pages), *generated_tables(pages), *fields, *protocols(pages), *others}


# -- what exists today ----------------------------------------------------------------------------


def resolves(name):
    """Whether ``module.Class.member`` or ``module.Class.member(keyword)`` exists."""
    path, _, keyword = name.removesuffix(")").partition("(")
    try:
        found = resolve_name(path)
    except ImportError, AttributeError:
        return False
    return not keyword or keyword in inspect.signature(get_origin(found) or found).parameters


def served():
    for command in COMMANDS:
        yield (name := f"wire {command.commandName.decode()}")
        yield from (f"{name} argument {field.decode()}" for field, _ in command.arguments)
        yield from (f"{name} answer {field.decode()}" for field, _ in command.response)
    reactor = MemoryReactorClock()
    client = Client(reactor, ":8001")
    for method, path, _, parameters in Api(reactor, client, Settings())._routes:
        for parameter in ("", *parameters):
            yield f"route {method.decode()} {path.decode()} {parameter}".strip()
    client.close()
    yield from (f"Redis {name.decode().upper()}" for name in Session.command(None, b"list"))


def gone(names, pages, words):
    """Those of *names* that today's package lacks, given today's *pages* and *words*."""
    fields = (each for each in json_fields(pages) if each.split()[-1] in words)
    left = names - {*generated_tables(pages), *fields, *served(), *(f"word {e}" for e in words)}
    return {each for each in left if not (each.startswith("kvtwist.") and resolves(each))}
