"""Which changes need which virtual machine."""

import re
import tempfile
from contextlib import redirect_stdout
from io import StringIO
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.releases import REPOSITORY
from tests.vm import changes

GUIDE, MANIFEST = "docs/operations/compose.md", "contrib/kubernetes/kvtwist.yaml"


class ChangeTests(SynchronousTestCase):
    def parts(self, path, before, after):
        """The parts after this change of a file. With None, the file does not exist."""

        def write(root, text):
            (root / path).parent.mkdir(parents=True)
            if text is not None:
                (root / path).write_text(text)

        today = Path(self.enterContext(tempfile.TemporaryDirectory()))
        write(today, after)
        self.patch(changes, "REPOSITORY", today)
        self.patch(changes, "export", lambda _, root: write(root, before))
        with redirect_stdout(StringIO()) as said:
            parts = changes.choose_parts()
        self.assertEqual(said.getvalue().count(path), len(parts))
        return " ".join(parts)

    def test_changes(self):
        for *change, parts in (
            (MANIFEST, "image: kvtwist:0.9.0", "image: kvtwist:0.10.0", ""),
            (MANIFEST, "replicas: 3", "replicas: 5", "kubernetes"),
            (MANIFEST, None, "replicas: 3", "kubernetes"),
            (MANIFEST, "replicas: 3", None, "kubernetes"),
            (GUIDE, "Run:\n```sh\nup\n```\n", "Type:\n```sh\nup\n```\nDone.", ""),
            (GUIDE, "```sh\nup\n```", "```sh\ndown\n```", "compose"),
            ("contrib/systemd/kvtwist.service", "a", "b", "systemd"),
            ("docs/operations/upgrades.md", "```\na\n```", "```\nb\n```", "systemd"),
            ("kvtwist/tap.py", "a", "b", "systemd compose kubernetes"),
            ("kvtwist/tap.py", "def f():\n a = 1", "def f():\n 'x'\n a = 1 # y\n 'z'", ""),
            ("kvtwist/tap.py", "a = '# x'", "a = '# y'", "systemd compose kubernetes"),
            ("kvtwist/core/ring.py", "a", "b", ""),
        ):
            self.assertEqual(self.parts(*change), parts, change)

    def test_each_pattern_names_a_file(self):
        patterns = {each for of_part in changes.CONCERNS.values() for each in of_part}
        self.assertEqual([each for each in patterns if not any(REPOSITORY.glob(each))], [])

    def test_each_guide_that_a_part_runs_concerns_it(self):
        for part, patterns in changes.CONCERNS.items():
            source = (REPOSITORY / f"tests/vm/{part}.py").read_text()
            guides = re.findall(r'block\(\s*"(.*?)"', source)
            self.assertIn(f"operations/{part}.md", guides)
            covered = {path for each in patterns for path in REPOSITORY.glob(each)}
            self.assertEqual({REPOSITORY / "docs" / each for each in guides} - covered, set())
