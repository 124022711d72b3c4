"""The README's figures are those of the manual."""

from __future__ import annotations

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.controller.layout import SPREAD_BYTES

CHECKOUT = Path(__file__).resolve().parent.parent


def measured(section, row, path="docs/reference/performance.md", word=0):
    """One word of each cell, by default its median, in the rows of *section* named *row*."""
    page = (CHECKOUT / path).read_text("utf-8")
    (text,) = (each for each in page.split("\n## ") if each.startswith(f"{section}\n"))
    lines = (each for each in text.splitlines() if each.startswith(f"| {row} |"))
    return [[cell.split()[word].strip("*") for cell in line.split("|")[2:-1]] for line in lines]


def has_figures(text, figures):
    """Whether one paragraph or table row of *text* has all these numbers, in this order."""
    for passage in re.split(r"\n(?=[\n|]|\* )", text):
        numbers = iter(re.findall(r"\d+(?:[.,]\d+)*", passage))
        if all(each in numbers for each in figures):
            return True
    return False


class FigureTests(SynchronousTestCase):
    def assert_has(self, *figures):
        readme = (CHECKOUT / "README.md").read_text("utf-8")
        self.assertTrue(has_figures(readme, figures), f"README.md must have {figures}")

    def test_only_numbers_count(self):
        self.assertTrue(has_figures("After 1,171 ms, or\nat times 0.6.", ["1,171", "0.6"]))
        for text in ("171 or 0.6", "1,171 or 0.65", "0.6 or 1,171", "| 1,171 |\n| 0.6 |"):
            self.assertFalse(has_figures(text, ["1,171", "0.6"]), text)

    def test_throughput(self):
        for row in (
            *("Put, 1 in flight", "Put, 64 in flight", "Get, 64 in flight"),
            *("Transaction, 64 in flight", "Atomic read of ten keys"),
        ):
            [rates], [ratios] = measured("Throughput", row), measured("Throughput", row, word=-1)
            self.assert_has(rates[0], ratios[0], rates[3], ratios[3])

    def test_a_million_keys(self):
        for row in ("Puts a second", "Gets a second"):
            [rates], [ratios] = (measured("A million keys", row, word=at) for at in (0, -1))
            self.assert_has(rates[0], ratios[0], rates[2], ratios[2])

    def test_the_limit_of_the_shared_log(self):
        [rates] = measured("Throughput", "Transaction, 64 in flight")
        self.assert_has(str(SPREAD_BYTES >> 20), rates[2])

    def test_latency(self):
        self.assert_has(*(measured("Latency", row)[0][0] for row in ("Get", "Put")))

    def test_failover(self):
        [(killed, _)] = measured("Failover", "The node is killed with `kill -9`")
        [(frozen, _)] = measured("Failover", "The node is frozen with SIGSTOP")
        self.assert_has(killed, frozen)

    def test_jobs(self):
        self.assert_has(
            measured("Queues", "kvtwist, asyncio")[0][0],
            *(measured("Queues", peer)[0][1] for peer in ("procrastinate 3.10", "pgqueuer 1.6")),
            measured("Queues", "`--pool process`")[0][0],
        )

    def test_sharding(self):
        [(_, puts, *_)] = measured("What more nodes gain", "24", "docs/operations/sizing.md")
        self.assert_has("24", puts)
