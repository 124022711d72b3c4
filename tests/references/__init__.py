"""Generates parts of the reference pages: ``python -m tests.references --rewrite``.

A page has blocks between ``<!-- generated: FUNCTION ARGUMENT... -->`` and ``<!-- end -->``, and the
function of that name in `BLOCKS` writes the block. Where the code has a help text or a docstring,
that is the meaning. Other descriptions are written in the page, and a rewrite keeps them.
"""

from __future__ import annotations

import ast
import re
import shutil
from dataclasses import fields, replace
from typing import Any
from unittest.mock import Mock

import click

from kvtwist import tap
from kvtwist.cli import exit_codes
from kvtwist.cli.program import cli
from kvtwist.cli.queues.metrics import queue_metrics
from kvtwist.core import events
from kvtwist.core.address import Address
from kvtwist.core.cluster.topology import REPLICAS_DEFAULT, Topology
from kvtwist.core.controller.members import SETTINGS
from kvtwist.node.limits import Limits
from kvtwist.proxies.http import tap as http_tap
from kvtwist.proxies.http.config import ServerConfig
from kvtwist.proxies.http.server import Server
from kvtwist.proxies.redis import tap as redis_tap
from kvtwist.proxies.redis.config import ProxyConfig
from kvtwist.proxies.redis.server import Proxy
from tests.certificates import Certificates
from tests.cluster import ip_of
from tests.durable import DurableCluster
from tests.references import api
from tests.references.docstrings import CHECKOUT
from tests.references.markdown import BY_HAND, Sections, code, sections, table
from tests.web.test_contrib import ALERTS
from tests.web.test_node import HTTP_PORT, get

PAGES = (
    *("reference/configuration", "reference/kvcli", "reference/api", "reference/metrics"),
    *("internals/events", "internals/client"),
)
BLOCK = re.compile(r"(<!-- generated: (.*?) -->\n)(.*?)(<!-- end -->)", re.S)


def rewritten(page):
    """The text *page*, with its blocks as the code has them now."""

    def block(found):
        name, *arguments = found[2].split()
        made = BLOCKS[name](*arguments)
        text = sections(*made) if isinstance(made, Sections) else table(*made, before=found[3])
        return f"{found[1]}\n{text}\n\n{found[4]}"

    return BLOCK.sub(block, page)


def marked_up(text):
    """A help text in Markdown: flags are code, and pages are links."""
    text = re.sub(r"(`[^`]*`)|(?<![\w-])(--[a-z][a-z-]*(?:=\w+)?)", r"\1`\2`", text)
    text = re.sub(r"\bdocs/(\w+/([\w-]+)\.md)", r"[\2](../\1)", text.replace("```", "`"))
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
        Server(other, ServerConfig(address), other, other, tls=other),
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
    rows.append(
        (
            code("leaders"),
            code(defaults["leaders"]),
            code("spread", "node:NAME", "zone:NAME"),
            BY_HAND,
        )
    )
    rows.append((code("groups"), code("auto"), code("each", "one", "auto"), BY_HAND))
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
            flags += [flag for each in command.params for flag in each.secondary_opts]
            purpose = marked_up(command.help.split("\n\n")[0])
            rows.append((code(usage), code(" ".join(flags)) if flags else "", purpose))
    return ("command", "options", "purpose"), rows


def cli_exit_codes():
    numbers = sorted(value for value in vars(exit_codes).values() if isinstance(value, int))
    return ("code", "meaning"), [(code(number), BY_HAND) for number in numbers]


# -- monitoring ---------------------------------------------------------------------------------


def http_paths():
    paths = in_sources(r'"(/[a-z./]*)": ', "kvtwist/**/*.py")
    return ("path", "access and answer"), [(code(path), BY_HAND) for path in paths]


def metrics():
    """As a node with a disk, a bound, a certificate, another member and a client serves them."""
    cluster = DurableCluster(2, 4)
    cluster.certificates = Certificates()
    cluster.limits = replace(cluster.limits, evictable_bytes_max=1 << 20)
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
    for source in in_sources(r"(?m)^ +(?:self\.)?kind = (.*)", "kvtwist/core/timeline/*.py"):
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
        runbook = facts["runbook"].strip('"').removeprefix("docs/")
        name = f"[{code(rule.split()[0])}](../{runbook})"
        rows.append((name, facts["severity"], facts.get("for", ""), BY_HAND))
    return ("alert", "severity", "for", "fires when"), rows


BLOCKS = {
    function.__name__: function
    for function in (
        *(node_options, proxy_options, proxy_metrics, cluster_settings, environment),
        *(cli_options, cli_commands, cli_exit_codes),
        *api.BLOCKS,
        *(http_paths, metrics, metrics_of_queues, node_events, timeline_kinds, alerts),
    )
}


def path_of(page):
    return CHECKOUT / "docs" / f"{page}.md"
