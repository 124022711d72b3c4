"""Copies the docstrings of the Twisted client into the source of its wrappers.

A one-line wrapper, such as ``get = blocked(...)``, needs no copy: `help` and Pyright find the
original. Editors read only the source, so these do:

* A blocking or asyncio method that is written with ``def`` or ``typed_as`` gets the whole text.
* The two `Client` classes and the typed methods have their own text, and get the ``:param`` fields.

A wrapper keeps the field of a parameter that the original does not describe, such as ``cancel``.
"""

import ast
import textwrap
from typing import get_origin

from kvtwist import aio, blocking, client
from tests.references.docstrings import CHECKOUT, Docstring, parameter_names

WRAPPED = ("Client", "Scan", "Watch", "Election", "Leader", "Queue", "Job")
TYPED = {"TypedView": client.Client, "TypedQueue": client.Queue, "TypedJob": client.Job}


def pairs():
    """Map each class with wrappers to its original, and to whether it gets the whole text."""
    found = {get_origin(getattr(client, name)): (cls, False) for name, cls in TYPED.items()}
    for name in WRAPPED:
        original = getattr(client, name)
        for cls in (*getattr(blocking, name).__mro__, *getattr(aio, name).__mro__):
            if cls.__module__.startswith("kvtwist.") and cls not in original.__mro__:
                found.setdefault(cls, (original, True))
    return found


def source_of(cls):
    path = CHECKOUT.joinpath(*cls.__module__.split("."))
    return path / "__init__.py" if (path / "__init__.py").exists() else path.with_suffix(".py")


def paths():
    return sorted({source_of(cls) for cls in pairs()})


def rewritten(path, source):
    """The text *source* of the file *path*, with the present docstrings of the originals."""
    classes = {each.name: each for each in ast.parse(source).body if isinstance(each, ast.ClassDef)}
    edits = []
    for cls, (original, is_whole) in pairs().items():
        if source_of(cls) != path:
            continue
        node = classes[cls.__name__]
        if cls.__name__ == "Client":
            edits.append(copy(cls, original, False, *place_in(node)))
        for name, place in places(node):
            if name[0] != "_" and hasattr(original, name):
                edits.append(copy(getattr(cls, name), getattr(original, name), is_whole, *place))
    return edited(source, edits)


def places(node):
    """Yield the name of each method that needs a copy, and the place of its docstring."""
    for each, following in zip(node.body, [*node.body[1:], None], strict=True):
        if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef):
            yield each.name, place_in(each)
        elif isinstance(each, ast.Assign) and ast.unparse(each.value).startswith("typed_as("):
            yield each.targets[0].id, place_at(following, each.end_lineno, each.col_offset)


def place_in(node):
    return place_at(node.body[0], node.body[0].lineno - 1, node.body[0].col_offset)


def place_at(statement, line, column):
    """The text, lines and column of a docstring. If *statement* is none, it goes after *line*."""
    match statement:
        case ast.Expr(ast.Constant(str(text))):
            return text, slice(statement.lineno - 1, statement.end_lineno), column
    return "", slice(line, line), column


def copy(wrapper, original, is_whole, text, lines, column):
    own, theirs = Docstring.parse(text), Docstring.parse(original.__doc__)
    known = own.fields | theirs.fields
    labels = [f"param {name}" for name in parameter_names(wrapper)]
    prose, fields = theirs if is_whole else own
    parameters = {label: known[label] for label in labels if label in known}
    others = {label: each for label, each in fields.items() if not label.startswith("param ")}
    return str(Docstring(prose, parameters | others)), lines, column


def edited(source, edits):
    lines = source.splitlines(keepends=True)
    for text, where, column in sorted(edits, key=lambda edit: -edit[1].start):
        end = "\n" if "\n" in text else ""
        lines[where] = [textwrap.indent(f'"""{text}{end}"""\n', " " * column)]
    return "".join(lines)
