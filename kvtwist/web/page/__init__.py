"""The page that shows a cluster: one HTML file, with its style and scripts inside.

The page shows the messages of `kvtwist.core.status.dashboard_messages`. It gets them from
``events``, or it contains them: then it is a recording, and needs no server.
"""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

FOLDER: Final = Path(__file__).parent

_STYLE: Final = re.compile(r'<link rel="stylesheet" href="([\w.]+)">')
_SCRIPT: Final = re.compile(r'<script src="([\w.]+)">')
_NO_RECORDING: Final = 'id="recording">[]<'


def page(recording: Sequence[Mapping[str, Any]] = ()) -> bytes:
    """Return the page, with the messages of *recording* inside. Without messages it is live."""
    # A browser ends a script at the first "</script>", also inside a text.
    data = json.dumps(recording, separators=(",", ":")).replace("<", r"\u003c")
    return _joined("page.html").replace(_NO_RECORDING, f'id="recording">{data}<').encode()


def queue_page() -> bytes:
    """Return the queue dashboard, which polls its server and has no recordings."""
    return _joined("queues.html").encode()


@functools.cache
def _joined(name: str) -> str:
    """Return an HTML file with its styles and scripts inside."""
    html = _read(name)
    html = _STYLE.sub(lambda found: f"<style>\n{_read(found[1])}</style>", html)
    return _SCRIPT.sub(lambda found: f"<script>\n{_read(found[1])}", html)


def _read(name: str) -> str:
    return (FOLDER / name).read_text(encoding="utf-8")
