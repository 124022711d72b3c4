"""Each type in a public signature has a public import path (`tests.releases.signatures`)."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import errors
from tests.releases import signatures

API = Path(__file__).resolve().parents[2] / "docs/reference/api.md"
NAMES = {
    "kvtwist": "__version__",
    "kvtwist.cli.main": "main",
    "kvtwist.core.address": "Address parse_address",
    "kvtwist.django.cache": "KvtwistCache",
    "kvtwist.django.sessions": "SessionStore",
    "kvtwist.django.tasks": "KvtwistBackend",
    "kvtwist.proxies.http.tap": "makeService",
    "kvtwist.node.limits": "Limits",
    "kvtwist.proxies.redis.tap": "makeService",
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


def public_paths():
    paths = [f"{where}.{name}" for where, text in NAMES.items() for name in text.split()]
    paths += [f"{where}.{name}" for where in EXPORTING for name in import_module(where).__all__]
    return paths + [
        f"kvtwist.errors.{name}"
        for name, each in vars(errors).items()
        if getattr(each, "__module__", "").startswith("kvtwist")
    ]


def defined_types():
    """The public types, and all in their signatures, as `signatures.reachable` has them."""
    paths = [path for path in public_paths() if path != "kvtwist.tap.Options"]  # twistd calls it
    return signatures.reachable(paths)


def without_public_path():
    """Those of `defined_types` that programs can only import from an internal module."""
    public = {found[0] for path in public_paths() if (found := signatures.definition(path))}
    return {path: origin for path, origin in defined_types().items() if path not in public}


class TypeTests(SynchronousTestCase):
    maxDiff = None

    def test_each_has_a_public_path(self):
        """Export it from the module of the class that leads to it."""
        self.assertEqual(without_public_path(), {})

    def test_the_manual_has_a_path_of_each(self):
        page = API.read_text()
        modules = re.findall(r"`(kvtwist[\w.]*)`", page.partition("\n## ")[0])
        modules.remove("kvtwist.errors")
        listed = {f"{where}.{name}" for where in modules for name in import_module(where).__all__}
        listed |= {f"kvtwist.errors.{name}" for name in re.findall(r"`(\w+)[`(]", page)}
        found = {signatures.definition(path) for path in listed.intersection(public_paths())}
        self.assertEqual(defined_types().keys() - {each[0] for each in found if each}, set())

    def test_the_walk(self):
        """One that found nothing would let everything pass."""
        for start, wanted in (
            ("kvtwist.client.Client", "PartitionMap"),  # in a Deferred
            ("kvtwist.client.Client", "ClusterSettings"),  # a field of that
            ("kvtwist.client.Put", "Duration"),  # an alias
            ("kvtwist.blocking.Client", "Consistency"),  # in an inherited constructor
            ("kvtwist.blocking.Scan", "Item"),  # an argument of its base
            ("kvtwist.service.Node", "Storage"),  # in an alias
            ("kvtwist.service.NodeConfig", "BoxLimits"),  # three steps away
            ("kvtwist.testing.SimulatedCluster", "SimulatedNode"),
        ):
            names = [path.rpartition(".")[2] for path in signatures.reachable([start])]
            self.assertIn(wanted, names, start)
