"""The private names that have changed since the last release, whose replayed tests use them."""

import re

MOVED = "sending|loops|updating|snapshots|watching|prefixes|dropped|transactions|results"
MOVED += "|atomic_reads|successor|cursor|scan|ranges"
QUEUE_GROUPS = {
    "model": "layout notes policy lifecycle failures",
    "finding": "clock finder survey",
    "claiming": "attempt claims claim_request job_writes isolation",
    "working": "taking worker handlers",
    "managing": "stats repair results index",
}

MODULES = (
    (r"client\.watching import mirror", "client import mirror"),
    (r"client\.watching\.mirror", "client.mirror"),
    (rf"kvtwist\.client\.({MOVED})\b", r"kvtwist.kv.\1"),
    (rf"from kvtwist\.client import ({MOVED})\b", r"from kvtwist.kv import \1"),
    (rf"^(from kvtwist\.client import .*), ({MOVED})$", r"\1\nfrom kvtwist.kv import \2"),
    (r"kvtwist\.recipes\.log\b", "kvtwist.kv.log"),
    (r"(recipes\.queues)\.(\w+)", lambda found: f"{found[1]}{_group(found[2])}.{found[2]}"),
    (
        r"^(from kvtwist\.recipes\.queues) import (\w.*)",
        lambda found: "\n".join(
            f"{found[1]}{_group(each.split()[0])} import {each}" for each in found[2].split(", ")
        ),
    ),
    (r"\._core\b", "._twisted"),
)
ATTRIBUTES = (
    (r"\(pages, seconds, arguments", "(pages, trace, seconds, arguments"),
    (r"patch\(client, \"add\"", 'patch(client._kv, "add"'),
    (r"client\.add\b(?!\()", "client._kv.add"),
    (r"\(Client, name\b", "(type(self.client._kv), name"),
    (r"(kv\.transactions import) Transactions", r"\1 Transaction as Transactions"),
    (r"from kvtwist.client.client import add_many", "add_many = lambda c, v: c._kv.add_many(v)"),
    (r"def counted_page\(|return read_page\(", r"\g<0>trace, "),
    (r"from kvtwist.recipes.context import Context", "from kvtwist.kv.kv import KV"),
    (r"(?<![.\w])Context\b", "KV"),
    (
        r"from kvtwist.client import client as client_module",
        "from kvtwist.kv import kv as client_module",
    ),
    (r"\._context\(\)", "._kv"),
    (r"source\.context(\.store)?", "source.kv"),
    (r"client\._rounds", "client._kv._rounds"),
    (r"context\.connections", "context.links"),
    (
        r"(client|kv|other|idle|clients\[0\]|_twisted\(\))"
        r"\._(links|runner|calls|pages|updates|successor|reactor|random)\b",
        r"\1._kv.\2",
    ),
)


def _group(module):
    return next((f".{name}" for name, each in QUEUE_GROUPS.items() if module in each.split()), "")


def renamed(source):
    for pattern, replacement in (*MODULES, *ATTRIBUTES):
        source = re.sub(pattern, replacement, source, flags=re.MULTILINE)
    return source
