"""The README's figures are those of the manual."""

from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

CHECKOUT = Path(__file__).resolve().parent.parent


def measured(section, row, path="docs/reference/performance.md", word=0):
    """One word of each cell, by default its median, in the rows of *section* named *row*."""
    page = (CHECKOUT / path).read_text("utf-8")
    (text,) = (each for each in page.split("\n## ") if each.startswith(f"{section}\n"))
    lines = (each for each in text.splitlines() if each.startswith(f"| {row} |"))
    return [[cell.split()[word].strip("*") for cell in line.split("|")[2:-1]] for line in lines]


class FigureTests(SynchronousTestCase):
    def assert_says(self, text):
        readme = " ".join((CHECKOUT / "README.md").read_text("utf-8").split())
        self.assertTrue(text in readme, f"README.md must say: {text}")

    def test_throughput(self):
        for row in (
            *("Put, 1 in flight", "Put, 64 in flight", "Get, 64 in flight"),
            *("Transaction, 64 in flight", "Atomic read of ten keys"),
        ):
            [rates], [ratios] = measured("Throughput", row), measured("Throughput", row, word=-1)
            self.assert_says(f"| {row} | {rates[0]} | {ratios[0]} | {rates[3]} | {ratios[3]} |")

    def test_latency(self):
        for row in ("Get", "Put"):
            self.assert_says(f"a single {row.lower()} takes {measured('Latency', row)[0][0]} ms")

    def test_failover(self):
        [(led, _)] = measured("Failover", "The node is killed with `kill -9`")
        [(frozen, _)] = measured("Failover", "The node is frozen with SIGSTOP")
        self.assert_says(f"after {led} ms if its process is killed, and after {frozen} ms if it")

    def test_jobs(self):
        self.assert_says(f"drain {measured('Queues', 'kvtwist, asyncio')[0][0]} jobs a second")
        self.assert_says(f"processes drains {measured('Queues', '`--pool process`')[0][0]} jobs")
        for peer in ("procrastinate 3.10", "pgqueuer 1.6"):
            self.assert_says(f"{measured('Queues', peer)[0][1]} times {peer.split()[0]}'s")

    def test_sharding(self):
        [(_, puts, *_)] = measured("What more nodes gain", "24", "docs/operations/sizing.md")
        self.assert_says(f"24 nodes allow {puts} times the puts of three")
