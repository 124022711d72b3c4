"""The README's figures are those of ``docs/performance.md``."""

from __future__ import annotations

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

CHECKOUT = Path(__file__).resolve().parent.parent


def measured(section, row, pattern=r"\*\*([\d.]+)\*\*"):
    """The figures of the table row that begins with *row*; by default its bold ratios."""
    page = (CHECKOUT / "docs" / "performance.md").read_text("utf-8")
    (text,) = (each for each in page.split("\n## ") if each.startswith(f"{section}\n"))
    line = next(each for each in text.splitlines() if each.startswith(f"| `{row}`"))
    return [float(each) for each in re.findall(pattern, line)]


def span(figures):
    """As in "0.20 to 0.35", or one figure if all are equal."""
    return " to ".join(dict.fromkeys(f"{each:.2f}" for each in (min(figures), max(figures))))


class FigureTests(SynchronousTestCase):
    def assert_says(self, text):
        readme = " ".join((CHECKOUT / "README.md").read_text("utf-8").split())
        self.assertTrue(text in readme, f"README.md must say: {text}")

    def test_beside_etcd(self):
        rows = {
            "put-1": "durable put, 1 in flight",
            "put-64": "durable put, 64 in flight",
            "get-64": "linearizable get, 64 in flight",
            "across-64": "transaction over two partitions, 64 in flight",
        }
        for row, title in rows.items():
            cells = "{:.2f} / {:.2f} | {:.2f} / {:.2f}".format(*measured("Beside etcd", row))
            self.assert_says(f"| {title} | {cells} |")

    def test_failover(self):
        *p50_ms, _ = measured("Failover", "kill -9", r"(\d+) (?:to|ms)")
        self.assert_says(
            f"{span([each / 1000 for each in p50_ms])} s after its leader is killed (median)"
        )

    def test_proxy(self):
        rows = "set-64", "get-64"
        native = span([measured("Redis proxy", row)[0] for row in rows])
        redis = span([measured("Redis proxy", row, r"([\d.]+) \|$")[0] for row in rows])
        self.assert_says(f"reach {native} of the native client's rate, and {redis} of that of")
