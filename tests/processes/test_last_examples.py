"""The last release's documented examples run on today's package.

Other tests run today's examples, so only those run here that have changed since.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.processes.nodes import CHECKOUT
from tests.processes.reader import check_out, staged, staging_of
from tests.processes.test_readme import SECONDS_MAX, ReaderCase
from tests.releases import LAST, RELEASES, breaks, checkout

DJANGO_6_PAGE = "docs/guides/django-tasks.md"
"""``make test-django`` runs it."""
TESTS = {
    "celery_report.py": "test_examples.ExampleTests.test_celery",
    "django_login.py": "test_examples.ExampleTests.test_django",
    "embedded.tac": "processes.test_quick_start.ExampleTests.test_embedded",
    "fastapi_sessions.py": "test_examples.ExampleTests.test_fastapi",
    "orders.py": "test_examples.ExampleTests.test_orders",
    "service": "processes.test_service_example",
    "stock_amp.py": "processes.test_quick_start.ExampleTests.test_ten_lines_of_stock_amp",
    "test_shop.py": "testing.test_cluster.ProgramTests.test_example",
}
"""The test that runs each entry of ``examples/``."""


def pages_of(root):
    """The programs that each page with examples needs, as ``test_readme.py`` has them."""
    source = (root / "tests/processes/test_readme.py").read_text()
    calls = (re.findall(r'"(.*?)"', each) for each in re.findall(r'assert_runs\((".*")\)', source))
    return {page: programs for page, *programs in calls}


def contents(path):
    """Of a file, or of the files in a directory."""
    return {each.name: each.read_bytes() for each in (path, *path.glob("*")) if each.is_file()}


def script(root, page):
    """All that decides what the examples of *page* do. Prose and shown text do not."""
    if not (root / page).exists():
        return None
    blocks = staged((root / page).read_text(), staging_of(root / page, root))
    steps = [(e.kind, e.code, e.file) for e in blocks if e.kind not in ("text", "yaml")]
    used = sorted({*re.findall(r"\b(?:docs|examples)/[\w/-]+(?:\.\w+)?", repr(steps))})
    return steps, [contents(root / each) for each in used]


def has_changed(root, page):
    return script(root, page) != script(CHECKOUT, page)


class ExampleTests(ReaderCase):
    maxDiff = None

    def setUp(self):
        self.release = checkout(RELEASES[LAST])
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def broken_pages(self, root):
        """The reader's output for each."""
        todays = pages_of(CHECKOUT)
        ends = {
            page: self.read(page, *programs, root=root)
            for page, programs in pages_of(root).items()
            if page not in todays or has_changed(root, page)
        }
        return {page: output for page, (status, output) in ends.items() if status or output}

    def broken_files(self, root):
        """The output of today's test for each."""
        broken, copy = {}, self.folder / "checkout"
        for path in sorted((root / "examples").iterdir()):
            name, test = f"examples/{path.name}", f"tests.{TESTS[path.name]}"
            if contents(path) == contents(CHECKOUT / name):
                continue
            if not copy.exists():
                check_out(copy, root)
            command = (sys.executable, "-m", "twisted.trial", test)
            done = subprocess.run(
                command, cwd=copy, capture_output=True, text=True, timeout=SECONDS_MAX
            )
            if done.returncode:
                broken[name] = done.stdout + done.stderr
        return broken

    def test_all_run(self):
        """Fix the package. If users gain from the break, list it in ``breaks.py``."""
        # The scaffolding of that page, not the page, has mail settings that Django 6.1 refuses.
        staging = self.release / (name := "tests/processes/staging/django.md")
        (mailers,) = re.findall(r"(?m)^MAILERS = .*\n", (CHECKOUT / name).read_text())
        staging.write_text(re.sub(r"(?m)(^EMAIL_.*\n)+", mailers, staging.read_text()))
        broken = self.broken_pages(self.release) | self.broken_files(self.release)
        listed = [each for each in breaks.EXAMPLES if each != DJANGO_6_PAGE]
        self.assertEqual(breaks.complaints(broken, listed), [], "\n".join(broken.values()))

    def test_only_changed_examples_run_and_a_broken_one_is_noticed(self):
        root = self.folder / "release"
        for name in ("docs", "examples", "tests/processes/staging"):
            ignored = shutil.ignore_patterns("__pycache__")
            shutil.copytree(CHECKOUT / name, root / name, ignore=ignored)
        for name in ("README.md", "tests/processes/test_readme.py"):
            shutil.copy(CHECKOUT / name, root / name)
        for name, text in {
            "docs/guides/keys.md": "Other prose.\n",
            "docs/guides/typed.md": "```python\nfrom kvtwist.typed import Gone\n```\n",
            "tests/processes/staging/locks.md": "```sh\nkvcli gone\n```\n",
            "examples/test_shop.py": "from kvtwist.testing import Gone\n",
            "examples/celery_report.py": "# another comment\n",
        }.items():
            path = root / name
            path.write_text(text + (path.read_text() if path.exists() else ""))
        changed = [page for page in pages_of(root) if has_changed(root, page)]
        self.assertEqual(changed, ["docs/guides/locks.md", "docs/guides/typed.md"])
        broken = self.broken_pages(root) | self.broken_files(root)
        self.assertEqual([*broken], [*changed, "examples/test_shop.py"])
        for output in broken.values():
            self.assertRegex(output, "(?i)gone")
