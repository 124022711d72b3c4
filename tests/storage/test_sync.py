"""Syncs on macOS, whose ``F_FULLFSYNC`` is simulated."""

from __future__ import annotations

import errno
import fcntl
import os
import sys
from unittest.mock import Mock, patch

from kvtwist.errors import StoreFailed
from kvtwist.storage.engine import Batch
from kvtwist.storage.watermarks import Watermark, Watermarks
from tests.storage.test_rocks import Directories


class MacosTests(Directories):
    def setUp(self) -> None:
        super().setUp()
        self.control = Mock()
        self.patch(sys, "platform", "darwin")
        self.patch(os, "fdatasync", None)
        patcher = patch.multiple(fcntl, create=True, fcntl=self.control, F_FULLFSYNC=51)
        patcher.start()
        self.addCleanup(patcher.stop)

    def test_commit(self) -> None:
        """Only a commit with sync flushes the drive, and it fails if that fails."""
        engine = self.opened(self.new_directory())
        self.control.side_effect = OSError(errno.EIO, "Input/output error")
        engine.commit(Batch(), sync=False)
        self.assertRaises(StoreFailed, engine.commit, Batch(), sync=True)

    def test_watermarks(self) -> None:
        """A file system without ``F_FULLFSYNC`` can be used, but other errors count."""
        self.control.side_effect = OSError(errno.ENOTSUP, "Operation not supported")
        marks = Watermarks(self.top / "marks")
        self.addCleanup(marks.close)
        marks.raise_to({1: Watermark(1, 1)})
        self.control.side_effect = OSError(errno.EIO, "Input/output error")
        self.assertRaises(StoreFailed, marks.raise_to, {1: Watermark(1, 2)})
        self.assertEqual(marks.known, {1: Watermark(1, 1)})
