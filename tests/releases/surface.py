"""Lists the public surface of the kvtwist that can be imported. To store that of a release::

    PYTHONPATH=ITS_CHECKOUT python -P tests/releases/surface.py > tests/releases/surfaces/COMMIT.txt

Each line has a subject, and facts about it that a program may rely on. A later release may add
subjects and facts, except for facts that begin with ``needs``: those it may only drop.
"""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
from importlib import import_module
from pathlib import Path

import click

import kvtwist

NAMES = {
    "kvtwist": "__version__",
    "kvtwist.__main__": "",
    "kvtwist.cli.main": "main",
    "kvtwist.core.address": "Address parse_address",
    "kvtwist.node.limits": "Limits",
    "kvtwist.service": "Node NodeConfig",
    "kvtwist.tap": "Options makeService",
    "kvtwist.testing.pytest_plugin": "kvtwist_cluster RealCluster",
    "kvtwist.wire.batches": "CONDITIONS OPERATIONS",
}
EXPORTING = ("kvtwist.aio", "kvtwist.blocking", "kvtwist.client", "kvtwist.testing")
EXPORTING_NAMES_ONLY = (
    "kvtwist.cli.program",
    "kvtwist.core.raft",
    "kvtwist.core.story",
    "kvtwist.core.swim",
    "kvtwist.wire.connection.connection",
)
NEVER_CONSTRUCTED = ("HeldLock", "Lock", "RealCluster", "Scan", "SimulatedNode", "Watch")
PROTOCOLS = re.compile(r"__a?(enter|exit|iter|next)__")
LITERALS = {
    "environment variables": (r"KVTWIST_[A-Z_]+", "**/*.py", "../setup.py"),
    "HTTP paths": (r"/([a-z][a-z./]*)?", "service.py", "web/**/*.py"),
    "metrics": (r"(kvtwist|process)_[a-z_]+", "node/**/*.py", "web/**/*.py"),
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
    if not inspect.isclass(thing):
        yield subject, parameters(thing) if inspect.isfunction(thing) else ()
        return
    facts = [f"is {base.__name__}" for base in thing.__mro__[1:-1]]
    if issubclass(thing, tuple):
        facts.append(f"unpacks to {len(vars(thing)['_fields'])}")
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
    if thing.__name__ not in NEVER_CONSTRUCTED:
        yield f"{subject}()", parameters(thing)


def python():
    errors = vars(module("kvtwist.errors"))
    names = {name: text.split() for name, text in NAMES.items()}
    names["kvtwist.errors"] = [name for name in errors if is_ours(errors[name])]
    names |= {name: getattr(module(name), "__all__", []) for name in EXPORTING}
    for where, wanted in names.items():
        if found := module(where):
            yield where, ()
            for name in wanted:
                if hasattr(found, name):
                    yield from python_object(f"{where}.{name}", getattr(found, name))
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


def kvnode():
    options = module("kvtwist.tap").Options()
    yield "kvnode", [f"--{name}" for name in sorted(options.longOpt)]
    yield "kvnode defaults", [fact for each in sorted(options.items()) for fact in default(*each)]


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


def literals():
    """Names that are only strings in the source. Docstrings and messages do not count."""
    package = Path(kvtwist.__file__).parent
    for subject, (pattern, *globs) in LITERALS.items():
        texts = {
            node.value
            for glob in globs
            for path in package.glob(glob)
            for node in ast.walk(ast.parse(path.read_bytes()))
            if isinstance(node, ast.Constant) and isinstance(node.value, str)
        }
        yield subject, sorted(text for text in texts if re.fullmatch(pattern, text))


def surface():
    """The facts by subject."""
    cli = (module("kvtwist.cli.program") or module("kvtwist.cli.main")).cli
    parts = (python(), amp(), kvnode(), kvcli("kvcli", cli), exit_codes(), literals())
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
