"""Each type in a public signature has a public import path (`tests.releases.signatures`)."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.releases import signatures
from tests.releases.surface import defined_types, public_paths, without_public_path

API = Path(__file__).resolve().parents[2] / "docs/reference/api.md"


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
