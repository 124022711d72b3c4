"""The version, the changelog and the list of releases agree (``docs/internals/releasing.md``)."""

from __future__ import annotations

import re

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import __version__
from tests.releases import FIXTURES, LAST, RELEASES, REPOSITORY, changelog


class VersionTests(SynchronousTestCase):
    def test_the_version_heads_the_changelog(self):
        """The last release follows. So no later commit has a release's number."""
        self.assertEqual([*changelog()], [__version__, LAST, "Earlier releases"])
        self.assertNotIn(__version__, RELEASES)

    def test_each_version_leads_with_what_to_do(self):
        for version in (__version__, LAST):
            text = changelog()[version]
            self.assertEqual(
                re.findall(r"(?m)^### (.*)", text)[:1], ["Before you upgrade"], version
            )

    def test_the_manual_has_the_commit_of_the_last_release(self):
        formats = (
            (REPOSITORY / "docs/operations/upgrades.md").read_text().partition("\n## Formats\n")[2]
        )
        rows = dict(re.findall(r"(?m)^\| (\d[\d.]+) \| (.*?) \|", formats))
        self.assertEqual(rows, {LAST: RELEASES[LAST], __version__: "the version of this manual"})

    def test_each_release_is_stored(self):
        for commit in RELEASES.values():
            self.assertTrue((FIXTURES / commit / "directories.tar.xz").exists(), commit)
