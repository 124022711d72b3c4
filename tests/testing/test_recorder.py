"""A recording shows what a simulated cluster went through."""

from __future__ import annotations

import json
import re
from itertools import groupby
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.testing import SimulatedCluster


def messages_in(page: Path) -> list[dict[str, Any]]:
    found = re.search(r'id="recording">(.*?)</script>', page.read_text(), re.DOTALL)
    assert found is not None
    messages: list[dict[str, Any]] = json.loads(found[1])
    return messages


class RecorderTests(SynchronousTestCase):
    """`SimulatedCluster.record`."""

    def record(self, name: str) -> Path:
        """Lose a node, and cut off another one."""
        path = Path(self.mktemp()).with_name(name)
        path.parent.mkdir(parents=True, exist_ok=True)
        with SimulatedCluster(seed=7) as cluster:
            client = cluster.client()
            cluster.advance(2)
            cluster.node("node-2").kill()
            cluster.run(client.put("alice", "alice"))
            cluster.advance(2)
            cluster.node("node-2").start()
            cluster.advance(3)
            cluster.cut("node-1")
            cluster.advance(2)
            cluster.mend()
            cluster.node("node-3").freeze()
            cluster.advance(1)
            cluster.record(path)
        return path

    def test_recording(self) -> None:
        """It has the state of every moment, votes, rates, and a timeline in sentences. It has no
        key and no value."""
        path = self.record("one.html")
        messages = messages_in(path)
        times = [message["t"] for message in messages]
        self.assertEqual(times, sorted(times))
        timeline = {item["id"]: item for each in messages for item in each.get("story", ())}
        texts = "\n".join(item["text"] for item in timeline.values())
        for sentence in (
            "The cluster was bootstrapped.",
            "node-2 is down.",
            "node-2 is silent.",
            "node-2 is back after",
            "The network was cut.",
            "node-1 is cut off",
            "node-3 was frozen",
        ):
            self.assertIn(sentence, texts)
        states = [
            state[0]
            for message in messages
            for name, state in message.get("nodes", {}).items()
            if name == "node-1"
        ]
        self.assertEqual(list(dict.fromkeys(states)), ["starting", "up", "cut off"])
        self.assertTrue(any(message.get("votes") for message in messages))
        self.assertTrue(any(each["rates"]["slowest_ms"] for each in messages if "rates" in each))
        self.assertFalse("alice" in json.dumps(messages))

    def test_partitions_without_a_leader(self) -> None:
        """From the moment of a failure on, the summary says that some partitions cannot be used,
        although the nodes notice it half a second later. It blames no node that works."""
        path = Path(self.mktemp())
        with SimulatedCluster(seed=42, groups="each") as cluster:
            cluster.advance(3)
            cluster.node("node-3").freeze()
            cluster.advance(3)
            cluster.node("node-3").wake()
            cluster.advance(3)
            cluster.cut("node-1", "node-2", "node-3")
            cluster.advance(3)
            cluster.mend()
            cluster.cut("client", "node-2")
            cluster.advance(0.1)
            cluster.record(path)
        unreached = [each["unreached"] for each in messages_in(path) if "unreached" in each]
        self.assertEqual(unreached, [[], ["node-2"]])
        summaries = [each["summary"] for each in messages_in(path) if "summary" in each]
        levels = [level for level, _ in groupby(level for level, _, _ in summaries)]
        self.assertEqual(
            [each for each in levels if each != "info"],
            ["good", "bad", "warn", "good", "bad", "warn"],
        )
        for level, text, _ in summaries:
            if level == "bad":
                self.assertRegex(text, r"now: (it has|they have) no leader\.$")

    def test_same_seed(self) -> None:
        """The same test with the same seed gives the same file."""
        self.assertEqual(self.record("one.html").read_bytes(), self.record("two.html").read_bytes())
