"""Runs the last release's own tests of public behaviour on today's package.

    python -m tests.releases.replay [PART ...]

A part is a path or a dotted name among that release's tests, and all its tests run. Without one,
those of `PARTS` run. ``replay_failures.toml`` lists the tests that are expected to fail.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from math import inf
from pathlib import Path

from tests.releases import RELEASES, REPOSITORY, export
from tests.releases.renames import renamed

PARTS = {
    "tests.recipes": inf,
    "tests.http": inf,
    "tests.client.test_update_rounds": inf,
    "tests.client": 0.5,
    "tests.cli": 0.5,
    "tests.engines": 0.5,
    "tests.proxy": 0.5,
    "tests.redis": 0.5,
    "tests.testing": 0.5,
    "tests.web": 0.5,
}
"""The most seconds that a test of each part may have in the release's ``slow.txt``."""
EXPECTED = Path(__file__).with_name("replay_failures.toml")
WORKER = Path(__file__).with_name("replay_worker.py")


def expected_failures(text: str) -> dict[str, str]:
    """The reason for each pattern of test ids."""
    entries = tomllib.loads(text).get("failure", ())
    for each in entries:
        if not (each.get("reason") and isinstance(each.get("tests"), list)):
            raise ValueError(f"each failure needs a reason and a list of tests, unlike {each}")
    return {pattern: each["reason"] for each in entries for pattern in each["tests"]}


def replay(commit: str, parts: Mapping[str, float]) -> dict[str, str]:
    """The traceback of each test that has run; empty if it has passed."""
    with tempfile.TemporaryDirectory(prefix="kvtwist-replay-") as name:
        directory = Path(name)
        export(commit, directory)
        for package in ("kvtwist", "twisted"):
            shutil.rmtree(directory / package)
            shutil.copytree(REPOSITORY / package, directory / package)
        for path in (directory / "tests").rglob("*.py"):
            path.write_text(renamed(path.read_text()))
        entries = tomllib.loads(EXPECTED.read_text()).get("failure", ())
        hanging = [test for each in entries if each.get("hangs") for test in each["tests"]]
        results = directory / "results.json"
        subprocess.run(
            (sys.executable, "-P", WORKER, json.dumps(parts), results, *hanging),
            cwd=directory,
            env=os.environ | {"PYTHONPATH": name, "PYTHONHASHSEED": "0"},
            check=False,
        )
        if not results.exists():
            sys.exit(f"the tests of {commit} did not run to their end")
        return json.loads(results.read_text())


def surprises(results: Mapping[str, str], expected: Mapping[str, str]) -> dict[str, str]:
    """The failures that are not listed, and the listed tests that pass."""
    found = {}
    for name, traceback in results.items():
        is_listed = any(fnmatchcase(name, pattern) for pattern in expected)
        if is_listed != bool(traceback):
            found[name] = traceback or f"It passes: remove it from {EXPECTED.name}."
    return found


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.releases.replay", description=__doc__)
    parser.add_argument("parts", nargs="*")
    parts = dict.fromkeys(parser.parse_args(arguments).parts, inf) or PARTS
    version, commit = [*RELEASES.items()][-1]
    expected = expected_failures(EXPECTED.read_text())
    results = replay(commit, parts)
    found = surprises(results, expected)
    for name, text in found.items():
        print(f"== {name}\n{text}")
    for name in found:
        print(f"UNEXPECTED {name}")
    failed = sum(map(bool, results.values()))
    print(f"{len(results)} tests of {version}: {failed} failed, {len(found)} unexpected results")
    return 1 if found or not results else 0


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM):  # a background job ignores SIGINT
        signal.signal(number, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
