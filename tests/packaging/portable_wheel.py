"""The portable wheel. It needs the package index.

``make test-wheel`` runs it, and so does CI's stage ``portable-wheel``.
"""

import os
import shutil
import sys
import tempfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.packaging.test_install import CHECKOUT, _run, copy_sources
from tests.processes import test_readme

BUILD_SECONDS_MAX = 3600


class PortableWheelTests(SynchronousTestCase):
    def test_it_installs_without_a_compiler_and_runs_the_readme(self):
        top = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="kvtwist-wheel-")))
        python, copy = os.path.realpath(sys.executable), copy_sources(top / "copy")
        for name in ("Makefile", ".python-version"):
            shutil.copy(CHECKOUT / name, copy)
        _run(["make", "portable-wheel", f"PYTHON={python}"], copy, BUILD_SECONDS_MAX)
        (wheel,) = copy.glob("dist/*.whl")
        self.assertIn("manylinux", wheel.name)
        self.assertFalse((copy / ".venv").exists())
        self.assert_works(wheel, python, top)

    def assert_works(self, wheel, python, top):
        _run([python, "-m", "venv", top / "venv"], top)
        scripts, readme = top / "venv/bin", CHECKOUT / "README.md"
        _run(["env", "CC=false", scripts / "pip", "install", "--only-binary=:all:", wheel], top)
        self.assertIn("(compiled)", _run([scripts / "kvcli", "--version"], top))

        # The reader's terminals begin in a copy of its checkout, which must lack the sources.
        shutil.copytree(CHECKOUT / "tests", top / "outside/tests")
        for name in ("Makefile", "setup.py", "pyproject.toml"):  # for ``make run``
            shutil.copy(CHECKOUT / name, top / "outside")
        apart = test_readme.DocumentTests().namespaces(readme)
        _run([*apart, scripts / "python", "-m", "tests.processes.reader", readme], top / "outside")
