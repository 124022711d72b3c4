"""The timeline of events that simulated clusters have made. `tests.core.timeline.record` records
them."""

from __future__ import annotations

import re

from twisted.trial.unittest import SynchronousTestCase

from tests.core.timeline.record import FOLDER, SCENES, items, read, told


class RecordedTests(SynchronousTestCase):
    def test_sentences(self) -> None:
        """Each recording makes the timeline beside it."""
        for name in SCENES:
            self.assertEqual(told(read(name)), (FOLDER / f"{name}.txt").read_text(), name)

    def test_each_silent_node_returns(self) -> None:
        """In the end, the timeline says of each lost node that it is back."""
        for name in SCENES:
            away: set[str] = set()
            for item in items(read(name)):
                text = item.text.removeprefix("node-1 hears no other node: ")
                named = {*re.findall(r"node-\d", re.split(" is | are | do not ", text)[0])}
                if item.kind in ("silent", "cut"):
                    away |= named
                elif item.kind == "back":
                    away -= named
            self.assertEqual(away, set(), name)
