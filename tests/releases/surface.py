"""Lists the public surface of the kvtwist that can be imported. To store that of a release::

    PYTHONPATH=ITS_CHECKOUT python tests/releases/surface.py > tests/releases/surfaces/COMMIT.txt

Each line has a subject, and facts about it that a program may rely on. A later release may add
subjects and facts, except for facts that begin with ``needs``: those it may only drop.
``surfaces/unreleased.txt`` may have the lines of import paths that are new since the last release.
"""

from __future__ import annotations

import argparse
import ast
import dataclasses
import inspect
import io
import os
import re
import tomllib
from functools import cache
from importlib import import_module
from pathlib import Path
from unittest.mock import patch

import click
from twisted.internet.testing import MemoryReactorClock

import kvtwist

if __package__:
    from tests.releases import signatures
else:  # ``tests`` would be that of the release
    import signatures

NAMES = {
    "kvtwist": "__version__",
    "kvtwist.__main__": "",
    "kvtwist.cli.main": "main",
    "kvtwist.core.address": "Address parse_address",
    "kvtwist.django.cache": "KvtwistCache",
    "kvtwist.django.sessions": "SessionStore",
    "kvtwist.django.tasks": "KvtwistBackend",
    "kvtwist.http.tap": "makeService",
    "kvtwist.node.limits": "Limits",
    "kvtwist.redis.tap": "makeService",
    "kvtwist.service": "Node NodeConfig",
    "kvtwist.tap": "Options makeService",
    "kvtwist.testing.django_runner": "KvtwistRunner",
    "kvtwist.testing.pytest_plugin": "kvtwist_client kvtwist_cluster RealCluster",
    "kvtwist.wire.batches": "CONDITIONS OPERATIONS",
}
EXPORTING = (
    "kvtwist.aio",
    "kvtwist.blocking",
    "kvtwist.client",
    "kvtwist.django.cache",
    "kvtwist.django.sessions",
    "kvtwist.service",
    "kvtwist.testing",
    "kvtwist.testing.pytest_plugin",
    "kvtwist.otel",
    "kvtwist.typed",
)
EXPORTING_NAMES_ONLY = (
    "kvtwist.cli.program",
    "kvtwist.core.raft",
    "kvtwist.core.story",
    "kvtwist.core.swim",
    "kvtwist.wire.connection.connection",
)
PROTOCOLS = re.compile(r"__a?(enter|exit|iter|next)__")
LITERALS = {
    "environment variables": (r"KVTWIST_[A-Z_]+", "**/*.py", "../setup.py"),
    "pytest options": (r"kvtwist_[a-z_]+", "testing/pytest_plugin.py"),
    "HTTP paths": (r"/([a-z][a-z./]*)?", "service.py", "service/**/*.py", "web/**/*.py"),
    "proxy paths": (r"/[a-z][a-z/]*", "proxy/*.py"),
    "proxy metrics": (r"kvtwist_(proxy|http|redis)_[a-z_]+", "proxy/*.py", "*/server.py"),
    "queue metrics": (r"kvtwist_queue_[a-z_]+", "cli/queues/*.py"),
    "metrics": (
        r"(kvtwist|process)_[a-z_]+",
        "daemon/**/*.py",
        "node/**/*.py",
        "web/**/*.py",
    ),
}


def module(name):
    """``None`` if this release lacks it."""
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        if not name.startswith(error.name):
            raise
        return None


def default(name, value):
    is_plain = isinstance(value, int | float | str | bytes | tuple | None)
    return [f"{name}={value!r}"] if is_plain else []


def parameters(function):
    for position, each in enumerate(inspect.signature(function).parameters.values()):
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            yield "*" if each.kind == each.VAR_POSITIONAL else "**"
            continue
        yield each.name
        if each.kind != each.KEYWORD_ONLY:
            yield f"{position}:{each.name}"
        if each.default is each.empty:
            yield f"needs {each.name}"
        else:
            yield from default(each.name, each.default)
    if inspect.iscoroutinefunction(function):
        yield "async"


def is_ours(thing):
    return getattr(thing, "__module__", "").startswith("kvtwist")


def python_object(subject, thing):
    if not inspect.isclass(thing) or thing.__name__ in signatures.OPAQUE:
        yield subject, parameters(thing) if inspect.isfunction(thing) else ()
        return
    facts = [f"is {base.__name__}" for base in thing.__mro__[1:-1]]
    if issubclass(thing, tuple):
        facts.append(f"unpacks to {len(thing._fields)}")
    if code := getattr(thing, "code", ""):
        facts.append(f"code {code}")
    members = {name for base in thing.__mro__ if is_ours(base) for name in vars(base)}
    if issubclass(thing, Exception):
        members |= {*vars(thing())}
    if dataclasses.is_dataclass(thing):
        members |= {each.name for each in dataclasses.fields(thing)}
    for name in sorted(members):
        if not name.startswith("_") or PROTOCOLS.fullmatch(name):
            facts.append(f".{name}")
            if inspect.isfunction(method := getattr(thing, name, None)) and name[0] != "_":
                yield f"{subject}.{name}()", parameters(method)
    yield subject, facts
    if thing.__name__ not in signatures.NEVER_CONSTRUCTED:
        yield f"{subject}()", parameters(thing)


def at(path):
    """``None`` if this release lacks it."""
    where, _, name = path.rpartition(".")
    return getattr(module(where), name, None)


def public_paths():
    errors = vars(module("kvtwist.errors"))
    paths = [f"{where}.{name}" for where, text in NAMES.items() for name in text.split()]
    paths += [f"kvtwist.errors.{name}" for name in errors if is_ours(errors[name])]
    paths += [f"{where}.{name}" for where in EXPORTING for name in at(f"{where}.__all__") or ()]
    return [path for path in dict.fromkeys(paths) if at(path) is not None]


def defined_types():
    """The public types, and all in their signatures, as `signatures.reachable` has them."""
    paths = [path for path in public_paths() if path != "kvtwist.tap.Options"]  # twistd calls it
    return signatures.reachable(paths)


def without_public_path():
    """Those of `defined_types` that programs can only import from an internal module."""
    public = {found[0] for path in public_paths() if (found := signatures.definition(path))}
    return {path: origin for path, origin in defined_types().items() if path not in public}


def types(former_paths):
    """The path at which each type is defined. A program that was written before it had a public
    path imports it from there. Those of *former_paths* count that still lead to such a type."""
    defined = defined_types()
    things = [*map(at, defined)]
    kept = [path for path in former_paths if any(at(path) is each for each in things)]
    yield "types", sorted({*defined, *kept})
    for path in (*without_public_path(), *kept):
        yield from python_object(path, at(path))


def python():
    for where in (*NAMES, *EXPORTING, "kvtwist.errors"):
        if module(where):
            yield where, ()
    for path in public_paths():
        yield from python_object(path, at(path))
    for where in EXPORTING_NAMES_ONLY:
        if found := module(where):
            yield where, [name for name in found.__all__ if hasattr(found, name)]


def amp_fields(declared, is_answer):
    for key, argument in declared:
        name = key.decode()
        yield f"{name}:{type(argument).__name__}"
        if not argument.optional:
            yield f"always {name}" if is_answer else f"needs {name}"


def amp():
    for command in module("kvtwist.wire.commands").COMMANDS:
        subject = f"AMP {command.commandName.decode()}"
        yield subject, amp_fields(command.arguments, is_answer=False)
        yield f"{subject} answer", amp_fields(command.response, is_answer=True)
        yield f"{subject} errors", sorted(code.decode() for code in command.errors.values())


def twistd(program, where):
    if tap := module(where):
        options = tap.Options()
        yield program, [f"--{name}" for name in sorted(options.longOpt)]
        defaults = [fact for each in sorted(options.items()) for fact in default(*each)]
        yield f"{program} defaults", defaults


def complaint(variable):
    """What ``kvnode`` says if *variable* is set, and empty."""
    said = io.StringIO()
    with (
        patch.dict(os.environ, {variable: ""}, clear=True),
        patch.multiple("sys", stderr=said, __stderr__=said),
    ):
        try:
            module("kvtwist.tap").Options().parseOptions([])
        except SystemExit:
            return said.getvalue().replace(variable, "VARIABLE")
    return ""


def kvnode_variables():
    """Those count that ``kvnode`` does not refuse as it refuses an unknown one."""
    if unknown := complaint("KVNODE_Q").partition(" (")[0]:
        options = sorted(module("kvtwist.tap").Options().longOpt)
        names = ["KVNODE_" + name.rstrip("=").upper().replace("-", "_") for name in options]
        yield "kvnode variables", [each for each in names if unknown not in complaint(each)]


def redis():
    if session := at("kvtwist.redis.session.Session"):
        yield "Redis commands", [name.decode() for name in session.command(None, b"list")]


def consul():
    if api := at("kvtwist.http.consul.api.Api"):
        reactor = MemoryReactorClock()
        client = at("kvtwist.client.Client")(reactor, ":8001")
        for route in api(reactor, client, at("kvtwist.http.consul.settings.Settings")())._routes:
            yield f"kvhttp {route.method.decode()} {route.path.decode()}", route.parameters
        client.close()


def django():
    if store := at("kvtwist.django.sessions.SessionStore"):
        yield "Django options", sorted(at("kvtwist.django.clients.OPTIONS"))
        yield "Django sessions", [f"key_prefix={store.key_prefix}", f"key_salt={store.key_salt}"]
    if command := at("kvtwist.django.management.commands.kvworker.Command"):
        parser = argparse.ArgumentParser()
        command.add_arguments(None, parser)
        yield "kvworker", re.findall(r"--[a-z-]+", parser.format_usage())
        options = at("kvtwist.django.tasks.options.Options")._field_defaults
        yield "Django task options", [f"{name}={value!r}" for name, value in options.items()]


def extras():
    project = tomllib.loads((Path(kvtwist.__file__).parents[1] / "pyproject.toml").read_text())
    yield "extras", sorted(project["project"]["optional-dependencies"].keys() - {"dev", "test"})


def kvcli(subject, command):
    facts = []
    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    for each in command.params:
        if each in arguments:
            names = [f"argument {arguments.index(each)}"]
        else:
            names = [name + "=" * (not each.is_flag) for name in each.opts + each.secondary_opts]
        facts += names + default(f"{names[0].rstrip('=')} default", each.default)
        facts += [f"{names[0]} {choice}" for choice in getattr(each.type, "choices", ())]
        facts += [f"needs {names[0]}"] * each.required
    yield subject, facts
    for name, inner in getattr(command, "commands", {}).items():
        yield from kvcli(f"{subject} {name}", inner)


def exit_codes():
    codes = vars(module("kvtwist.cli.exit_codes") or module("kvtwist.cli.run"))
    names = [name for name in codes if name.startswith("EXIT_") and type(codes[name]) is int]
    yield "exit codes", [f"{name}={codes[name]}" for name in names]


@cache
def strings(path):
    nodes = ast.walk(ast.parse(path.read_bytes()))
    return {each.value for each in nodes if type(each) is ast.Constant and type(each.value) is str}


def literals():
    """Names that are only strings in the source. Docstrings and messages do not count."""
    package = Path(kvtwist.__file__).parent
    for subject, (pattern, *globs) in LITERALS.items():
        texts = {text for glob in globs for path in package.glob(glob) for text in strings(path)}
        yield subject, sorted(text for text in texts if re.fullmatch(pattern, text))


def surface(former_paths=()):
    """The facts by subject.

    :param former_paths: where a release has defined its types.
    """
    cli = (module("kvtwist.cli.program") or module("kvtwist.cli.main")).cli
    parts = (
        *(python(), types(former_paths), django(), extras(), amp(), redis(), consul()),
        *(twistd("kvnode", "kvtwist.tap"), twistd("kvredis", "kvtwist.redis.tap")),
        twistd("kvhttp", "kvtwist.http.tap"),
        *(kvnode_variables(), kvcli("kvcli", cli), exit_codes(), literals()),
    )
    return {subject: [*facts] for part in parts for subject, facts in part}


def read(path):
    rows = (line.split(" | ") for line in path.read_text().splitlines())
    return {subject: facts for subject, *facts in rows}


def breaches(released, today):
    """What a program that was written for *released* can trip over, by subject."""
    found = {}
    for subject, facts in released.items():
        if subject not in today:
            found[subject] = ["is gone"]
            continue
        now = today[subject]
        lost = [fact for fact in facts if fact not in now and not fact.startswith("needs ")]
        demanded = [fact for fact in now if fact not in facts and fact.startswith("needs ")]
        if lost or demanded:
            found[subject] = lost + demanded
    return found


if __name__ == "__main__":
    for subject, facts in sorted(surface().items()):
        print(subject, *facts, sep=" | ")
