"""Generates the tables of the reference pages: ``python -m tests.references --rewrite``.

A page has blocks between ``<!-- generated: FUNCTION ARGUMENT... -->`` and ``<!-- end -->``, and the
function of that name in `BLOCKS` writes the block. Where the code has a help text, that is the
meaning. Elsewhere the last column is written in the page, and a rewrite keeps it.
"""

from __future__ import annotations

import ast
import inspect
import pkgutil
import re
import shutil
import sys
from dataclasses import fields
from pathlib import Path
from typing import Any, get_origin
from unittest.mock import Mock

import click

from kvtwist import aio, blocking, client, errors, tap
from kvtwist.cli import exit_codes
from kvtwist.cli.program import cli
from kvtwist.cli.queues.metrics import queue_metrics
from kvtwist.core import events
from kvtwist.core.address import Address
from kvtwist.core.cluster.topology import REPLICAS_DEFAULT, Topology
from kvtwist.core.controller.members import SETTINGS
from kvtwist.http import tap as http_tap
from kvtwist.http.config import ServerConfig
from kvtwist.http.server import Server
from kvtwist.node.limits import Limits
from kvtwist.redis import tap as redis_tap
from kvtwist.redis.config import ProxyConfig
from kvtwist.redis.server import Proxy
from tests.certificates import Certificates
from tests.cluster import ip_of
from tests.durable import DurableCluster
from tests.web.test_contrib import ALERTS
from tests.web.test_node import HTTP_PORT, get

CHECKOUT = Path(__file__).resolve().parents[1]
PAGES = ("configuration", "cli", "api", "monitoring", "proxies", "internals/events")
UNDESCRIBED = "(describe this)"
BLOCK = re.compile(r"(<!-- generated: (.*?) -->\n)(.*?)(<!-- end -->)", re.S)
BY_HAND = object()
"""A last cell that is written in the page."""


def rewritten(page):
    """The text *page*, with its blocks as the code has them now."""

    def block(found):
        name, *arguments = found[2].split()
        made = BLOCKS[name](*arguments)
        text = made if isinstance(made, str) else table(made[0], made[1], before=found[3])
        return f"{found[1]}\n{text}\n\n{found[4]}"

    return BLOCK.sub(block, page)


def table(head, rows, before=""):
    def subject(line):
        return re.split(r"[`(:|]", line.lstrip("| `"))[0]

    written = {
        subject(line): re.split(r"(?<!\\)\|", line)[-2].strip()
        for line in before.splitlines()
        if line.startswith("| ")
    }
    lines = [f"| {' | '.join(head)} |", "|" + " --- |" * len(head)]
    for *cells, last in rows:
        line = "".join(f"| {escaped(cell)} " for cell in cells)
        meaning = written.get(subject(line)) if last is BY_HAND else escaped(last)
        lines.append(f"{line}| {meaning or UNDESCRIBED} |")
    return "\n".join(lines)


def escaped(cell):
    return " ".join(cell.split()).replace("|", r"\|")


def code(*names):
    return ", ".join(f"`{name}`" for name in names)


def marked_up(text):
    """A help text in Markdown: flags are code, and pages are links."""
    text = re.sub(r"(`[^`]*`)|(?<![\w-])(--[a-z][a-z-]*(?:=\w+)?)", r"\1`\2`", text)
    text = re.sub(r"\bdocs/([\w/-]+\.md)", r"[\1](\1)", text.replace("```", "`"))
    return text.replace("**", r"\*\*")


def in_sources(pattern, *globs):
    """All that *pattern* finds in these files of the checkout."""
    paths = [path for glob in globs for path in CHECKOUT.glob(glob)]
    return sorted({each for path in paths for each in re.findall(pattern, path.read_text("utf-8"))})


# -- twistd kvnode and kvcli --------------------------------------------------------------------


def option_row(flag, default, meaning):
    """A default in the help text takes the place of *default*."""
    meaning, _, stated = meaning.partition("[default: ")
    plain = "" if default in (None, "") else code(default)
    return code(flag), marked_up(stated.removesuffix("]")) or plain, marked_up(meaning)


def node_options(which):
    limits = {each.name.replace("_", "-") for each in fields(Limits)}
    parameters: list[Any] = tap.Options.optParameters
    rows = [
        option_row(f"--{name}=", default, meaning)
        for name, _, default, meaning, *_ in parameters
        if (name in limits) == (which == "limits")
    ]
    if which != "limits":
        flags = [(name, meaning) for name, _, meaning in tap.Options.optFlags]
        flags.append(("version", tap.Options.opt_version.__doc__))
        rows += [option_row(f"--{name}", None, meaning) for name, meaning in flags]
    return ("option", "default", "meaning"), rows


def proxy_options(which):
    """Those that are the same for ``both``, or the others of one program."""
    rows = {
        options.program: [
            *(option_row(f"--{row[0]}=", *row[2:4]) for row in options.optParameters),
            *(option_row(f"--{name}", None, text) for name, _, text in options.optFlags),
        ]
        for options in (http_tap.Options, redis_tap.Options)
    }
    both = [row for row in rows["kvhttp"] if row in rows["kvredis"]]
    chosen = both if which == "both" else [row for row in rows[which] if row not in both]
    return ("option", "default", "meaning"), chosen


def proxy_metrics():
    address, other = Address("127.0.0.1", 1), Mock()
    proxies = (
        Server(other, ServerConfig(address), other, other),
        Proxy(other, ProxyConfig(address), other, lua=other),
    )
    rows = {
        (code(each.name), each.kind, code(*each.labels), each.meaning)
        for proxy in proxies
        for each in proxy.metrics()
        if each.name.startswith("kvtwist_")
    }
    return ("metric", "type", "labels", "meaning"), sorted(rows)


def cluster_settings():
    defaults = {each.name: each.default for each in fields(Topology)}
    defaults["replicas_wanted"] = REPLICAS_DEFAULT
    rows = [
        (code(name), code(defaults[field]), f"{least:,} to {most:,}", BY_HAND)
        for name, (field, least, most) in SETTINGS.items()
    ]
    rows.append((code("leaders"), code(defaults["leaders"]), "`node:NAME`, `zone:NAME`", BY_HAND))
    rows.append((code("groups"), code("each"), "`one`, `auto`", BY_HAND))
    return ("name", "default", "range", "meaning"), rows


def environment():
    names = in_sources(r"KVTWIST_[A-Z_]+", "kvtwist/**/*.py", "setup.py")
    return ("variable", "meaning"), [(code(name), BY_HAND) for name in names]


def commands(group=cli, path="kvcli"):
    for name, command in sorted(group.commands.items()):
        yield f"{path} {name}", command
        if isinstance(command, click.Group):
            yield from commands(command, f"{path} {name}")


def cli_options(command=cli):
    rows = []
    for option in command.params:
        if not isinstance(option, click.Option) or (option.name == "json" and command is not cli):
            continue
        flag, default = option.opts[0], option.to_info_dict()["default"]
        if option.is_flag:
            default = None
        else:
            flag += "=" + option.make_metavar(
                click.Context(command, **cli.context_settings)
            ).replace(" RANGE", "")
        notes = " Required." * option.required + " Repeatable." * option.multiple
        flag, default, meaning = option_row(flag, default, option.help)
        rows.append((flag, default, meaning + notes))
    return ("option", "default", "meaning"), rows


def cli_commands():
    rows = []
    for path, command in commands():
        if not isinstance(command, click.Group):
            context = click.Context(command, **cli.context_settings)
            usage = " ".join(
                [path.removeprefix("kvcli "), *command.collect_usage_pieces(context)[1:]]
            )
            flags = [flag.partition("=")[0].strip("`") for flag, _, _ in cli_options(command)[1]]
            purpose = marked_up(command.help.split("\n\n")[0])
            rows.append((code(usage), code(" ".join(flags)) if flags else "", purpose))
    return ("command", "options", "purpose"), rows


def cli_exit_codes():
    numbers = sorted(value for value in vars(exit_codes).values() if isinstance(value, int))
    return ("code", "meaning"), [(code(number), BY_HAND) for number in numbers]


# -- Python -------------------------------------------------------------------------------------


COMMON = {"key", "keys", "prefix", "name", "value", "start", "end", "held", "lease", "on_lost"}
COMMON |= {"when", "operations", "consistency"}
"""Arguments whose types the page gives once, as it does those of durations."""


def annotation(value):
    return getattr(value, "__forward_arg__", value)


def default_of(parameter):
    if parameter.default is parameter.empty:
        return ""
    is_plain = isinstance(parameter.default, int | float | str | bytes | tuple | None)
    return repr(parameter.default) if is_plain else "..."


def signature(name, member):
    if isinstance(member, property):
        return f"{name}: {member.fget.__annotations__['return']}"
    found = inspect.signature(member)
    is_result = inspect.isclass(member) and issubclass(member, tuple)
    parts: list[str] = []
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
    return f"{name}({', '.join(parts)}){result}"


def members(cls):
    """With those of the bases that have no table of their own."""
    cls = get_origin(cls) or cls
    mixins = "Recipes", "LoopClient", "HasTypedViews", "HasTypedJobs"
    bases = [each for each in cls.__bases__ if each.__name__ in mixins]
    return {
        name: signature(name, member)
        for each in (cls, *bases)
        for name, member in vars(each).items()
        if name[0] != "_" and (inspect.isroutine(member) or isinstance(member, property))
    }


def signatures(texts):
    return ("signature", "meaning"), [(code(text), BY_HAND) for text in texts]


def methods(path):
    texts = members(pkgutil.resolve_name(path)).values()
    if path.startswith("kvtwist.blocking."):  # some of its annotations are Twisted's
        texts = [re.sub(r"-> Lock$", "-> Acquisition[HeldLock]", text) for text in texts]
        texts = [text.replace("Acquisition", "ContextManager") for text in texts]
        texts = [re.sub(r"-> Awaitable\[(.*)\]$", r"-> \1", text) for text in texts]
        texts = [re.sub(r"\bF, | \| AsyncStream.*|Abstract", "", text) for text in texts]
        texts = [text.replace("AsyncIterator", "Iterator") for text in texts]
        texts = [text.replace("give_back() -> Any", "give_back() -> None") for text in texts]
    return signatures(texts)


def constructors(module, *names):
    return signatures(signature(name, pkgutil.resolve_name(f"{module}.{name}")) for name in names)


def parameters(path):
    rows = [
        (
            code(each.name),
            code(annotation(each.annotation)) + ", keyword" * (each.kind == each.KEYWORD_ONLY),
            code(default_of(each)) if default_of(each) else "required",
            BY_HAND,
        )
        for each in inspect.signature(pkgutil.resolve_name(path)).parameters.values()
    ]
    return ("parameter", "type", "default", "meaning"), rows


def twisted_only():
    shared = {*dir(blocking.Client)} & {*dir(aio.Client)}
    return signatures(text for name, text in members(client.Client).items() if name not in shared)


def exceptions():
    def rows(cls, depth):
        outcome = "not done" if issubclass(cls, errors.NotDone) else ""
        outcome = "unknown" if issubclass(cls, errors.OutcomeUnknown) else outcome
        attributes = [*inspect.signature(cls).parameters][1:]
        yield code("· " * depth + cls.__name__), outcome, code(*attributes), BY_HAND
        for each in vars(errors).values():
            if inspect.isclass(each) and each.__bases__[0] is cls:
                yield from rows(each, depth + 1)

    return ("exception", "outcome", "attributes", "meaning"), [
        *rows(errors.KvtwistError, 0),
        (code("QueueEmpty"), "", "", BY_HAND),
    ]


# -- monitoring ---------------------------------------------------------------------------------


def http_paths():
    paths = in_sources(r'"(/[a-z./]*)": ', "kvtwist/**/*.py")
    return ("path", "access and answer"), [(code(path), BY_HAND) for path in paths]


def metrics():
    """As a node with a disk, a certificate, another member and a client serves them."""
    cluster = DurableCluster(2, 4)
    cluster.certificates = Certificates()
    for number in (1, 2):
        cluster.start_node(number, http=Address(ip_of(number), HTTP_PORT))
    cluster.run(8.0)
    _, text = get(cluster, 1, "/metrics")
    shutil.rmtree(cluster.certificates.directory)
    rows = []
    for section in text.split("# HELP ")[1:]:
        help_line, type_line, sample, *_ = section.splitlines()
        name, meaning = help_line.split(" ", 1)
        labels = [label for label in re.findall(r'(\w+)="', sample) if label != "le"]
        rows.append((code(name), type_line.split()[-1], code(*labels), meaning))
    return ("metric", "type", "labels", "meaning"), rows


def node_events():
    added = in_sources(r'events\.add\(\s*"(\w+)"', "kvtwist/**/*.py")
    added += in_sources(r'self\.add\(\s*"(\w+)"', "kvtwist/node/events.py")
    kinds = {kind: events._FIELDS.get(kind, ()) for kind in [*events._FIELDS, *added]}
    rows = [(code(kind), code(*names), BY_HAND) for kind, names in kinds.items()]
    return ("kind", "fields", "meaning"), rows


def timeline_kinds():
    kinds = {"suspect", "dead", "disk full", "disk failed"}  # made of a field of the event
    for source in in_sources(r"(?m)^ +(?:self\.)?kind = (.*)", "kvtwist/core/story/*.py"):
        value = ast.parse(source, mode="eval").body
        choices = (value.body, value.orelse) if isinstance(value, ast.IfExp) else (value,)
        kinds |= {str(each.value) for each in choices if isinstance(each, ast.Constant)} - {""}
    return ("kind", "meaning"), [(code(kind), BY_HAND) for kind in sorted(kinds)]


def metrics_of_queues():
    rows = [(code(e.name), e.kind, code(*e.labels), e.meaning) for e in queue_metrics([])]
    return ("metric", "type", "labels", "meaning"), rows


def alerts():
    rows = []
    for rule in ALERTS.read_text().split("- alert: ")[1:]:
        facts = dict(re.findall(r"(?m)^ +(\w+): (.*)", rule))
        rows.append((code(rule.split()[0]), facts["severity"], facts.get("for", ""), BY_HAND))
    return ("alert", "severity", "for", "fires when"), rows


BLOCKS = {
    function.__name__: function
    for function in (
        *(node_options, proxy_options, proxy_metrics, cluster_settings, environment),
        *(cli_options, cli_commands, cli_exit_codes),
        *(parameters, methods, constructors, twisted_only, exceptions),
        *(http_paths, metrics, metrics_of_queues, node_events, timeline_kinds, alerts),
    )
}


def path_of(page):
    return CHECKOUT / "docs" / f"{page}.md"


if __name__ == "__main__":
    if sys.argv[1:] != ["--rewrite"]:
        sys.exit("usage: python -m tests.references --rewrite")
    for path in map(path_of, PAGES):
        text = rewritten(path.read_text("utf-8"))
        path.write_text(text, "utf-8")
        if UNDESCRIBED in text:
            print(f"{path}: replace each {UNDESCRIBED!r}")
