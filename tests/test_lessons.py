"""`make lessons` works, and the lessons tell and explain what they are meant to."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

RECORD = Path(__file__).resolve().parents[1] / "docs/start/lessons.py"

NOTHING_LOST = ("None of them is missing.", "the new leader has every write that was answered")
TOLD = {
    "election": (*NOTHING_LOST, "the number is called the term"),
    "frozen-node": NOTHING_LOST,
    "split-network": NOTHING_LOST,
    "unknown-outcome": ("it belongs to alice", "it still belongs to alice", "it belongs to bob"),
    "rumour": ("has travelled: node-1 after",),
}


class LessonTests(SynchronousTestCase):
    def test_lessons(self) -> None:
        """The sentences report what the simulated cluster did, so a change in it can spoil them."""
        with tempfile.TemporaryDirectory() as top:
            folder = Path(top, "lessons")
            subprocess.run((sys.executable, RECORD, folder), check=True, timeout=300)
            pages = {page.stem: page.read_text() for page in folder.iterdir()}
        self.assertEqual(pages.keys(), TOLD.keys())
        untold = [(name, said) for name in TOLD for said in TOLD[name] if said not in pages[name]]
        self.assertEqual(untold, [])
