"""Common options of the scripts, and their progress line."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

RESULTS = Path(__file__).resolve().parent / "results"
SECONDS_MIN, SECONDS_MAX = 0.05, 60.0


def seconds(text: str) -> float:
    """Parse the length of a measurement.

    :raises argparse.ArgumentTypeError: it is too short or too long.
    """
    length = float(text)
    if not SECONDS_MIN <= length <= SECONDS_MAX:
        raise argparse.ArgumentTypeError(f"{SECONDS_MIN:g} to {SECONDS_MAX:g}, not {text}")
    return length


def missed(is_reached: bool) -> str:
    """What follows a figure in a table that has an aim."""
    return "" if is_reached else "  missed"


def progress(text: str) -> None:
    """Show the progress, if the output is a terminal."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{text}", end="", file=sys.stderr, flush=True)
