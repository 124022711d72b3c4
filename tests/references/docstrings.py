"""Parses public docstrings, and renders them as Markdown.

A docstring has paragraphs, and then the fields ``:param NAME:``, ``:ivar NAME:`` and
``:raises ERROR:``. An example is indented, after ``::``. On a page, a path such as
``docs/guides/locks.md#fence-your-writes`` becomes a link with the title of that section, and the
name of a class in backticks links to its entry.
"""

import inspect
import re
import textwrap
from collections import Counter
from functools import cache
from pathlib import Path
from typing import NamedTuple

from kvtwist.core.words import joined

CHECKOUT = Path(__file__).resolve().parents[2]

COMMON_FIELDS = (
    "Raises `KvtwistError` `Unavailable` or `Refused`, as any request can.",
    "Raises `KvtwistError` `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.",
    "Raises `InvalidValue` if a stored value does not fit the type.",
    "Raises `ValueError` if an object to write does not fit the type.",
    "`ttl_seconds`: the key expires after this time. `None` removes any TTL.",
    "`keep_ttl`: if true, the key keeps its present expiry time.",
    '`consistency`: `"linearizable"` or `"stale"`. The default is the client\'s.',
    "`held`: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.",
    "`lease`: a `Lease` that keeps the key alive. You cannot combine it with a TTL option.",
    "`when`: a list of `Condition` objects that must hold before the first operation.",
    "`helper_keys`: if false, skip the helper keys of locks, semaphores and queues.",
)
"""The page says these once, for all methods. A field with any other text stays in its entry."""


class Docstring(NamedTuple):
    """The paragraphs, and the text of each field, such as ``fields["param held"]``."""

    prose: str
    fields: dict[str, str]

    @classmethod
    def parse(cls, text):
        prose, *parts = re.split(
            r"(?m)^:((?:param|ivar|raises) \w+):", inspect.cleandoc(text or "")
        )
        return cls(prose.strip(), dict(zip(parts[::2], map(str.strip, parts[1::2]), strict=True)))

    def __str__(self):
        fields = "\n".join(f":{name}: {text}" for name, text in self.fields.items())
        return f"{self.prose}\n\n{fields}".strip()


def parameter_names(member):
    """The parameters of a function or a class, with ``**options: Unpack[...]`` spelled out."""
    names = []
    for each in inspect.signature(member).parameters.values() if callable(member) else ():
        if unpacked := re.fullmatch(r"Unpack\[(\w+)\]", str(each.annotation)):
            names += getattr(inspect.getmodule(member), unpacked[1]).__annotations__
        elif each.name != "self":
            names.append(each.name)
    return names


def without_repeats(docstring, title, original):
    """*docstring*, with a reference to the entry *title* for all that *original* says too."""
    (prose, fields), theirs = Docstring.parse(docstring), Docstring.parse(original)
    known = sentences(theirs.fields)
    shared = [label for label, text in sentences(fields).items() if known.get(label) == text]
    names = [f"`{label.split()[1]}`" for label in shared]
    is_worth_a_link = "\n" in prose.strip()  # a single line is as short as the reference
    if prose.split() == theirs.prose.split() and is_worth_a_link:
        prose = f"Works like `{title}`" + (f", also for {joined(names)}." if names else ".")
    elif names:
        prose += f"\n\nSee `{title}` for {joined(names)}."
    return str(Docstring(prose, {label: fields[label] for label in fields if label not in shared}))


def entry(docstring):
    """The whole docstring, with its fields as a list."""
    prose, fields = Docstring.parse(docstring)
    blocks = [
        f"```python\n{textwrap.dedent(block)}\n```" if block[:1] == " " else filled(inline(block))
        for block in prose.split("\n\n")
    ]
    items = [filled(f"* {text}", "  ") for text in sentences(fields).values()]
    return "\n\n".join([*blocks, "\n".join(items)]).strip()


def cell(member, attributes=()):
    """The docstring on one line, with only these of its *attributes*."""
    prose, fields = Docstring.parse(member.__doc__)
    for label in [*fields]:
        if label.startswith("ivar ") and label.split()[1] not in attributes:
            del fields[label]
    return " ".join([inline(prose), *sentences(fields).values()])


def field(cls, name):
    """What the docstring of a class says about one parameter."""
    fields = Docstring.parse(cls.__doc__).fields
    text = inline(fields.get(f"param {name}") or fields.get(f"ivar {name}", ""))
    return text[:1].upper() + text[1:]


def sentences(fields):
    """The Markdown of each field that is not a common one, by its label."""
    found = {}
    for label, text in fields.items():
        kind, name = label.split()
        sentence = f"Raises `{name}` {text}" if kind == "raises" else f"`{name}`: {text}"
        if " ".join(sentence.split()).replace("``", "`") not in COMMON_FIELDS:
            found[label] = inline(sentence)
    return found


def inline(text):
    text = re.sub(r"::$", ":", " ".join(text.split())).replace("``", "`")
    text = re.sub(r"(?<![\w*])\*(\w+)\*", r"`\1`", text)
    text = re.sub(r"\bdocs/(\w+/[\w-]+\.md)(?:#([\w-]+))?", link_to_page, text)
    return re.sub(r"`([A-Z][\w.]+)`", link_to_entry, text)


def link_to_page(found):
    titles = headings(found[1])
    if found[2] and found[2] not in titles:
        raise ValueError(f"a docstring points to {found[0]}, which does not exist")
    title = titles[found[2]] if found[2] else next(iter(titles.values()))
    return f"[{title}](../{found[0].removeprefix('docs/')})"


def link_to_entry(found):
    for anchor, title in headings("reference/api.md").items():
        if title == found[1]:
            return f"[{found[0]}](#{anchor})"
    return found[0]


def headings(page):
    """The titles of a page of the manual, by their anchors."""
    return headings_in((CHECKOUT / "docs" / page).read_text("utf-8"))


@cache
def headings_in(text):
    """The titles in Markdown, by their anchors. An anchor that repeats gets a number."""
    titles, counts = {}, Counter()
    for title in re.findall(r"(?m)^#+ (.*)", re.sub(r"(?s)```.*?```", "", text)):
        anchor = re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")
        titles[f"{anchor}-{counts[anchor]}" if counts[anchor] else anchor] = title
        counts[anchor] += 1
    return titles


def filled(text, indent="", width=120):
    """Wrap lines, but not within a link or code."""
    text = re.sub(r"``.*?``|`.*?`|\[.*?\]", lambda found: found[0].replace(" ", "\0"), text)
    return textwrap.fill(
        text, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    ).replace("\0", " ")
