"""The blocks of the Python API reference, from the signatures and docstrings in the source."""

import inspect
import pkgutil
import re
from annotationlib import type_repr
from functools import cached_property
from itertools import takewhile
from typing import get_origin

from kvtwist import aio, blocking, client, errors
from tests.references.docstrings import cell, entry, field, without_repeats
from tests.references.markdown import Sections, code

COMMON = {"key", "keys", "prefix", "name", "value", "start", "end", "held", "lease", "on_lost"}
COMMON |= {"when", "operations", "consistency"}
"""Arguments whose types the page gives once, as it does those of durations."""

INTERNAL_METHODS = {
    client.Client: (
        *("scan_sizes", "get_available", "observe", "range_copy", "change_probe"),
        *("ask", "ask_leader", "change_map"),
    ),
    client.HeldLock: ("write", "batch", "guard"),
}
"""Only proxies and kvcli need these, so they are listed in the internals."""

TEST_PARAMETERS = {"identity", "random", "wall_seconds", "open_storage", "open_engine"}

INTERNAL_ERRORS = (
    *(errors.NotLeader, errors.SessionRefused, errors.WrongGeneration, errors.EngineUnavailable),
    *(errors.HelloRefused, errors.StoreFailed, errors.StoreDamaged),
)
"""No call of a client raises these."""

PLAIN = {"TypedView": blocking.Client, "TypedQueue": blocking.Queue}
"""The entries of a typed class refer to those of its plain class."""

LINE_LENGTH = 80

AS_BLOCKING = (
    (r"-> Lock$", "-> Acquisition[HeldLock]"),
    (r"Acquisition", "ContextManager"),
    (r"-> Awaitable\[(.*)\]$", r"-> \1"),
    (r"\bF, | \| AsyncStream.*|Abstract", ""),
    (r"AsyncIterator", "Iterator"),
    (r"give_back\(\) -> Any", "give_back() -> None"),
)
"""The blocking client shares some annotations with the Twisted client."""


def annotation(value):
    """As it stands in the source."""
    text = getattr(value, "__forward_arg__", value)
    return text if isinstance(text, str) else re.sub(r"~|\b(\w+\.)+", "", type_repr(text))


def default_of(parameter):
    if parameter.default is parameter.empty:
        return ""
    is_plain = isinstance(parameter.default, int | float | str | bytes | tuple | None)
    return repr(parameter.default) if is_plain else "..."


def signature(name, member):
    """With a line for each parameter, if it is long."""
    if isinstance(member, property | cached_property):
        getter = member.fget if isinstance(member, property) else member.func
        return f"{name}: {getter.__annotations__['return']}"
    found = inspect.signature(member)
    is_result = inspect.isclass(member) and issubclass(member, tuple | client.CallReport)
    parts = []
    for each in found.parameters.values():
        if each.kind == each.KEYWORD_ONLY and not any(part[0] == "*" for part in parts):
            parts.append("*")
        stars = {"VAR_POSITIONAL": "*", "VAR_KEYWORD": "**"}.get(each.kind.name, "")
        kind, default = annotation(each.annotation), default_of(each)
        is_plain = each.name in COMMON or "Duration" in f"{kind}" or default in ("True", "False")
        if is_plain and not is_result:
            parts.append(f"{stars}{each.name}{default and '=' + default}")
        elif each.name != "self":
            parts.append(f"{stars}{each.name}: {kind}{default and ' = ' + default}")
    result = "" if inspect.isclass(member) else f" -> {found.return_annotation}"
    if len(line := f"{name}({', '.join(parts)}){result}") <= LINE_LENGTH:
        return line
    return "\n".join([f"{name}(", *(f"    {part}," for part in parts), f"){result}"])


def description(cls, name, member):
    text, plain = member.__doc__, PLAIN.get(cls.__name__)
    if plain and hasattr(plain, name):
        text = without_repeats(text, f"{plain.__name__}.{name}", getattr(plain, name).__doc__)
    return entry(text)


def members(cls):
    """The public methods and properties. A kind of lock lacks those that all locks have."""
    bases = takewhile(lambda each: each.__name__ not in ("HeldLock", "_Lock"), cls.__mro__[1:])
    found = {}
    for each in (cls, *(base for base in bases if base.__module__.startswith("kvtwist."))):
        for name, member in vars(each).items():
            is_listed = name[0] != "_" and name not in INTERNAL_METHODS.get(each, ())
            if is_listed and (inspect.isroutine(member) or isinstance(member, property)):
                found.setdefault(name, (signature(name, member), description(cls, name, member)))
    return found


def methods(path):
    cls = pkgutil.resolve_name(path)
    cls = get_origin(cls) or cls
    found = {f"{cls.__name__}.{name}": text for name, text in members(cls).items()}
    if path.startswith("kvtwist.blocking."):
        for pattern, replacement in AS_BLOCKING:
            found = {
                name: (re.sub(pattern, replacement, line), text)
                for name, (line, text) in found.items()
            }
    return Sections(found)


def twisted_only():
    shared = {*dir(blocking.Client)} & {*dir(aio.Client)}
    own = {name: text for name, text in members(client.Client).items() if name not in shared}
    return Sections({f"Client.{name}": text for name, text in own.items()})


def internal_methods():
    rows = []
    for cls, names in INTERNAL_METHODS.items():
        for name in names:
            method = getattr(cls, name)
            line = re.sub(r"(?<=\()\n +|,\n(?=\))", "", signature(f"{cls.__name__}.{name}", method))
            rows.append((code(line), cell(method).replace("](#", "](../reference/api.md#")))
    return ("signature", "meaning"), rows


def constructors(module, *names):
    classes = {name: pkgutil.resolve_name(f"{module}.{name}") for name in names}
    return Sections(
        {name: (signature(name, cls), entry(cls.__doc__)) for name, cls in classes.items()}
    )


def parameters(path):
    cls = pkgutil.resolve_name(path)
    rows = [
        (
            code(each.name),
            code(annotation(each.annotation)),
            code(default_of(each)) if default_of(each) else "required",
            field(cls, each.name),
        )
        for each in inspect.signature(cls).parameters.values()
        if each.name not in TEST_PARAMETERS
    ]
    return ("parameter", "type", "default", "meaning"), rows


def exceptions():
    def rows(cls):
        bases = (each.__name__ for each in cls.__bases__)
        details = [*inspect.signature(cls).parameters][1:] if cls is not errors.QueueEmpty else ()
        yield code(cls.__name__), code(*bases), code(*details), cell(cls, details)
        for each in vars(errors).values():
            if inspect.isclass(each) and each.__bases__[0] is cls and each not in INTERNAL_ERRORS:
                yield from rows(each)

    return ("exception", "subclass of", "attributes", "meaning"), [
        *rows(errors.KvtwistError),
        *rows(errors.QueueEmpty),
    ]


BLOCKS = (methods, twisted_only, internal_methods, constructors, parameters, exceptions)
