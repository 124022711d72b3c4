"""The version, the changelog and the list of releases agree (``docs/internals/releasing.md``)."""

from __future__ import annotations

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import __version__
from tests.releases import FIXTURES, RELEASES
from tests.releases.promises import programs

CHECKOUT = Path(__file__).resolve().parents[2]


def changelog():
    """The text of each version, in the order of the file."""
    _, *parts = re.split(r"(?m)^## (.*)\n", (CHECKOUT / "CHANGELOG.md").read_text())
    return [*zip(parts[::2], parts[1::2], strict=True)]


class VersionTests(SynchronousTestCase):
    def test_the_version_heads_the_changelog(self):
        """Each release follows, except for the first. So no later commit has a release's number."""
        released = [*RELEASES][:0:-1]
        self.assertEqual([version for version, _ in changelog()], [__version__, *released])
        self.assertNotIn(__version__, RELEASES)

    def test_each_version_leads_with_what_to_do(self):
        for version, text in changelog():
            self.assertEqual(
                re.findall(r"(?m)^### (.*)", text)[:1], ["Before you upgrade"], version
            )

    def test_the_manual_has_each_commit(self):
        formats = (
            (CHECKOUT / "docs/operations/upgrades.md").read_text().partition("\n## Formats\n")[2]
        )
        rows = dict(re.findall(r"(?m)^\| (\d[\d.]+) \| (.*?) \|", formats))
        self.assertEqual(rows, {**RELEASES, __version__: "the version of this manual"})

    def test_the_last_release_has_programs(self):
        self.assertIn([*RELEASES.values()][-1], {name.split("/")[0] for name in programs()})

    def test_each_release_is_stored(self):
        for commit in RELEASES.values():
            self.assertTrue((FIXTURES / commit / "directories.tar.xz").exists(), commit)
            self.assertTrue(
                FIXTURES.with_name("surfaces").joinpath(f"{commit}.txt").exists(), commit
            )
