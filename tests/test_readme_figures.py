"""The README's figures are those of the manual."""

from __future__ import annotations

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

CHECKOUT = Path(__file__).resolve().parent.parent


def measured(section, row, word=0):
    """One word of each cell, by default its median, in the rows of *section* named *row*."""
    page = (CHECKOUT / "docs/reference/performance.md").read_text("utf-8")
    (text,) = (each for each in page.split("\n## ") if each.startswith(f"{section}\n"))
    lines = (each for each in text.splitlines() if each.startswith(f"| {row} |"))
    return [[cell.split()[word].strip("*,") for cell in line.split("|")[2:-1]] for line in lines]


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
            [ratios] = measured("Throughput", row, word=-1)
            self.assert_has(ratios[0], ratios[1])

    def test_a_django_page(self):
        for column, word in ((0, 0), (0, 1), (1, 0)):
            rows = ("The page", "The page, compiled")
            self.assert_has(*(measured("A Django page", row, word)[0][column] for row in rows))

    def test_the_length(self):
        self.assertLessEqual(len((CHECKOUT / "README.md").read_text("utf-8").split()), 750)
