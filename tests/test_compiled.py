"""What `setup.py` lists to be compiled can be: a list that cannot is found long before a compiler
is asked."""

from __future__ import annotations

import ast
import inspect
import pkgutil
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from types import ModuleType

from twisted.trial.unittest import SynchronousTestCase

import kvtwist

CHECKOUT = Path(__file__).resolve().parents[1]

INLINED = {"all", "any", "next", "sum"}
"""mypyc compiles these calls of a generator expression to a loop, which can end early."""
READS_ALL = {"bytes", "dict", "frozenset", "list", "max", "min", "set", "sorted", "tuple"}
METHODS_THAT_READ_ALL = {"extend", "join", "update"}


def listed() -> set[str]:
    """The modules that are to be compiled."""
    for statement in ast.parse((CHECKOUT / "setup.py").read_text()).body:
        if isinstance(statement, ast.Assign) and ast.unparse(statement.targets[0]) == "COMPILED":
            folders: dict[str, str] = ast.literal_eval(statement.value)
            return {
                f"kvtwist.{folder.replace('/', '.')}.{name}"
                for folder, names in folders.items()
                for name in names.split()
            }
    raise AssertionError("there is no list in setup.py")


def classes(module: ModuleType) -> Iterator[type]:
    """Those that *module* defines."""
    for each in vars(module).values():
        if issubclass(type(each), type) and each.__module__ == module.__name__:
            yield each


def wrong_with(made: type, compiled: set[str]) -> list[str]:
    """What of a class's bases keeps it, or them, from being compiled."""
    bases = [
        base for base in made.__mro__[1:] if base.__module__.startswith(("kvtwist", "twisted"))
    ]
    if made.__module__ in compiled:
        return [f"{made} is built upon {base}" for base in bases if base.__module__ not in compiled]
    return [f"{made} is built upon {base}" for base in bases if base.__module__ in compiled]


def eager_generators(source: str) -> list[int]:
    """The lines of the generator expressions that look lazy, but that mypyc turns into lists."""
    nodes = [*ast.walk(ast.parse(source))]
    harmless = set()
    for node in nodes:
        match node:
            case ast.Starred(value):
                harmless.add(value)
            case ast.Call(ast.Name(name), [first, *_]) if name in INLINED | READS_ALL:
                harmless.add(first)
            case ast.Call(ast.Attribute(attr=name), [first]) if name in METHODS_THAT_READ_ALL:
                harmless.add(first)
    return [
        each.lineno for each in nodes if isinstance(each, ast.GeneratorExp) and each not in harmless
    ]


class GeneratorTests(SynchronousTestCase):
    def test_compiled_modules_have_no_eager_ones(self) -> None:
        found = [
            f"{name}:{line}"
            for name in sorted(listed())
            for line in eager_generators(inspect.getsource(import_module(name)))
        ]
        self.assertEqual(found, [], "use `yield` or `map` to be lazy, and otherwise write a list")

    def test_refused_forms(self) -> None:
        for form in (
            *("return {}", "found = {}", "yield from {}", "for y in {}: break", "1 in {}"),
            *("islice({}, 1)", "merge(a, {})", "next(iter({}))", "next(a, {})", "self.any({})"),
            "any(y for y in {})",
        ):
            self.assertEqual(eager_generators(form.format("(f(x) for x in xs)")), [1], form)

    def test_allowed_forms(self) -> None:
        for form in ("any({})", "next({}, None)", "sorted({}, key=g)", "b''.join({})", "[*{}]"):
            self.assertEqual(eager_generators(form.format("(f(x) for x in xs)")), [], form)


class ListTests(SynchronousTestCase):
    """The list."""

    def test_they_are_there(self) -> None:
        """A module that was renamed stays compiled."""
        for name in listed():
            self.assertTrue((CHECKOUT / f"{name.replace('.', '/')}.py").exists(), name)

    def test_their_classes(self) -> None:
        """An installation that was compiled starts: no class of Twisted's under one that is
        compiled, none that is compiled under one that is not."""
        compiled = listed()
        for found in pkgutil.walk_packages(kvtwist.__path__, "kvtwist."):
            if found.name.endswith(("__main__", "django.models")):
                continue  # only a Django project can import models
            for made in classes(import_module(found.name)):
                self.assertEqual(wrong_with(made, compiled), [])

    def test_no_await_in_a_handler(self) -> None:
        """Compiled code that is cancelled there leaves its exception in `sys.exc_info`."""
        for name in listed():
            for node in ast.walk(ast.parse(inspect.getsource(import_module(name)))):
                if isinstance(node, ast.ExceptHandler):
                    lines = [each.lineno for each in ast.walk(node) if isinstance(each, ast.Await)]
                    self.assertEqual(lines, [], name)

    def test_the_client_sets_its_causes(self) -> None:
        """Compiled code ignores the ``from`` of a ``raise``, and callers read ``__cause__``."""
        for name in [each for each in listed() if each.startswith("kvtwist.client.")]:
            for node in ast.walk(ast.parse(inspect.getsource(import_module(name)))):
                if isinstance(node, ast.Raise) and node.cause:
                    self.assertEqual(ast.unparse(node.cause), "None", f"{name}: use `raise_from`")

    def test_no_weak_references(self) -> None:
        """A weak reference to an instance of a compiled class raises `TypeError`."""
        users = [name for name in listed() if "weakref" in inspect.getsource(import_module(name))]
        self.assertEqual(users, [])

    def test_what_is_wrong(self) -> None:
        """The rule finds what breaks it."""

        class Base:
            __module__ = "kvtwist.base"

        class Derived(Base):
            __module__ = "kvtwist.derived"

        self.assertEqual(wrong_with(Derived, {"kvtwist.base", "kvtwist.derived"}), [])
        self.assertEqual(wrong_with(Derived, set()), [])
        self.assertEqual(len(wrong_with(Derived, {"kvtwist.base"})), 1)
        self.assertEqual(len(wrong_with(Derived, {"kvtwist.derived"})), 1)
