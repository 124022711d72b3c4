"""The alerts and the dashboard in ``contrib/`` work with the metrics that nodes have."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.cli.queues.metrics import queue_metrics
from kvtwist.core.address import Address
from tests.certificates import Certificates
from tests.cluster import ip_of
from tests.durable import DurableCluster
from tests.web.metrics import names_in
from tests.web.test_node import HTTP_PORT, get

CONTRIB = Path(__file__).resolve().parents[2] / "contrib"
ALERTS = CONTRIB / "prometheus" / "alerts.yml"
PANEL_COUNT = 12


def dashboard() -> dict[str, Any]:
    board: dict[str, Any] = json.loads((CONTRIB / "grafana" / "kvtwist.json").read_text())
    return board


def dashboard_queries() -> list[str]:
    """The queries of all panels, with values for Grafana's variables."""
    queries = [target["expr"] for panel in dashboard()["panels"] for target in panel["targets"]]
    return [query.replace("$__rate_interval", "1m").replace("$job", "x") for query in queries]


def promtool(*arguments: str) -> None:
    """Run it in the folder of the alerts. It must find nothing wrong."""
    if shutil.which("promtool") is None:
        raise SkipTest("needs promtool, which comes with Prometheus")
    command = ["promtool", *arguments]
    ran = subprocess.run(command, cwd=ALERTS.parent, capture_output=True, text=True)
    if ran.returncode:
        raise AssertionError(ran.stdout + ran.stderr)


class ContribTests(SynchronousTestCase):
    """Queries of operators."""

    def existing(self) -> set[str]:
        """All metrics of a node."""
        cluster = DurableCluster(1, 4)
        cluster.certificates = Certificates()
        cluster.start_node(1, http=Address(ip_of(1), HTTP_PORT))
        cluster.run(2.0)
        _, text = get(cluster, 1, "/metrics")
        return {*re.findall(r"^(?:# TYPE )?(\w+)", text, re.MULTILINE)}

    def test_names(self) -> None:
        """Each query of the dashboard and of the alerts names metrics that exist."""
        existing = self.existing() | {each.name for each in queue_metrics([])}
        alerts = re.findall(r"expr: (.*)", ALERTS.read_text())
        for query in [*dashboard_queries(), *alerts]:
            self.assertTrue(names_in(query), query)
            self.assertLessEqual(names_in(query), existing, query)

    def test_panels(self) -> None:
        """The dashboard has a panel for each question. Each query has a name of its own."""
        panels = dashboard()["panels"]
        self.assertEqual(len(panels), PANEL_COUNT)
        self.assertEqual(len({panel["title"] for panel in panels}), PANEL_COUNT)
        self.assertEqual([panel["id"] for panel in panels], [*range(1, PANEL_COUNT + 1)])

    def test_syntax(self) -> None:
        """Prometheus understands the queries of the dashboard."""
        rules = [
            {"record": f"query_{number}", "expr": query}
            for number, query in enumerate(dashboard_queries())
        ]
        with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
            json.dump({"groups": [{"name": "dashboard", "rules": rules}]}, file)  # YAML too
            file.flush()
            promtool("check", "rules", file.name)

    def test_scrape_configuration(self) -> None:
        promtool("check", "config", "kubernetes.yml")

    def test_alerts(self) -> None:
        """Each alert fires when it should, and only then."""
        promtool("check", "rules", ALERTS.name)
        promtool("test", "rules", "alerts.test.yml", "alerts.hours.test.yml")
