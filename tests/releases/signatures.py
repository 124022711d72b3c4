"""Finds the kvtwist types that public signatures name, and the types that those name in turn.

It reads the source, because at run time an alias has no name, a compiled function has no
annotations, and an import under ``TYPE_CHECKING`` has not taken place.
"""

from __future__ import annotations

import ast
from functools import cache
from pathlib import Path

import kvtwist

NEVER_CONSTRUCTED = (
    *("Mirror", "RealCluster", "Scan", "SimulatedNode", "Watch", "Acquisition", "ClaimedJob"),
    *("Election", "HeldLock", "Job", "Leader", "Lease", "Lock", "Queue", "Registration"),
    *("ChangeProbe", "RangeCopy", "Enqueue", "NamedQueue", "DeleteRecord"),
    *("TypedView", "TypedMirror", "TypedQueue", "TypedJob", "TakeOptions", "WorkOptions"),
    *("Stream", "AsyncStream", "StopEvent"),
)
OPAQUE = ("ExternalEngine", "Storage", "Asyncio", "Blocking", "Twisted", "HasForm")
"""Programs only pass these on. Their members are internal (``docs/reference/api.md``)."""
INTERNAL_MEMBERS = {
    "RangeCopy": ("position",),
    "Node": ("cluster", "events", "peers", "server"),
    **dict.fromkeys(("Condition", "Delete", "Get", "Increment", "Put", "Touch"), ("checked",)),
}
"""Only kvtwist uses these, although their names have no underscore (``docs/reference/api.md``)."""


@cache
def source(module):
    path = Path(kvtwist.__file__).parents[1].joinpath(*module.split("."))
    file = path / "__init__.py" if (path / "__init__.py").exists() else path.with_suffix(".py")
    return ast.parse(file.read_bytes() if file.exists() else b"")


@cache
def imports(module):
    return {
        alias.asname or alias.name: f"{node.module}.{alias.name}"
        for node in ast.walk(source(module))
        if isinstance(node, ast.ImportFrom) and node.module.partition(".")[0] == "kvtwist"
        for alias in node.names
    }


@cache
def definition(path):
    """The path at which a class or a type alias is defined, and its statement. ``None`` for all
    else, such as a type variable or a type of another package."""
    module, _, name = path.rpartition(".")
    for node in source(module).body:
        match node:
            case ast.ClassDef(name=found) if found == name:
                return path, node
            case ast.AnnAssign(ast.Name(found), ast.Name("TypeAlias")) if found == name:
                return path, node
            case ast.Assign([ast.Name(found)], ast.Subscript() | ast.BinOp()) if found == name:
                return path, node
    return definition(imports(module)[name]) if name in imports(module) else None


def named(module, annotation):
    """The definitions of the names in an annotation."""
    for node in ast.walk(annotation):
        match node:
            case ast.Name(name):
                path = f"{module}.{name}"
            case ast.Attribute(ast.Name(inner), name) if inner in imports(module):
                path = f"{imports(module)[inner]}.{name}"
            case ast.Constant(str(text)):
                yield from named(module, _parsed(text))
                continue
            case _:
                continue
        if found := definition(path):
            yield found


def _parsed(text):
    try:
        return ast.parse(text, mode="eval")
    except SyntaxError:  # the text of a ``Literal``
        return ast.Constant(None)


def is_public(member, owner):
    if member == "__init__":
        return owner not in NEVER_CONSTRUCTED
    is_private = member.startswith("_") and not member.endswith("__")
    return not is_private and member not in INTERNAL_MEMBERS.get(owner, ())


def public_annotations(statement):
    for member in statement.body:
        match member:
            case ast.AnnAssign(ast.Name(name)) if is_public(name, statement.name):
                yield member.annotation
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                if is_public(name, statement.name):
                    taken = [each for each in ast.walk(member.args) if isinstance(each, ast.arg)]
                    yield from (member.returns, *(each.annotation for each in taken))


def mentioned(path, statement):
    """The definitions that an alias names, or the public members and type arguments of a class."""
    module = path.rpartition(".")[0]
    if not isinstance(statement, ast.ClassDef):
        yield from named(module, statement.value)
        return
    if statement.name in OPAQUE:
        return
    annotations = [*public_annotations(statement)]
    for base in statement.bases:
        if isinstance(base, ast.Subscript):
            annotations.append(base.slice)
        for inherited in named(module, base.value if isinstance(base, ast.Subscript) else base):
            yield from mentioned(*inherited)
    for annotation in filter(None, annotations):
        yield from named(module, annotation)


def reachable(paths):
    """The types at *paths*, and all that they lead to. By the path of its definition, each has the
    type that led to it."""
    found = {}
    waiting = [(each, "") for each in map(definition, paths) if each]
    for (path, statement), origin in waiting:
        if path not in found:
            found[path] = origin
            waiting += [(each, path) for each in mentioned(path, statement)]
    return found
