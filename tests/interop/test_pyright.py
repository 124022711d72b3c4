"""pyright infers the types of typed views as mypy does. This needs the npm registry."""

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.programs import need, output
from tests.processes.nodes import CHECKOUT


class PyrightTests(SynchronousTestCase):
    def test_typed_views(self):
        directory = Path(self.enterContext(TemporaryDirectory()))
        install = "install", "--prefix=.", "--ignore-scripts", "--no-audit", "pyright@1.1.414"
        output(directory, need("npm"), *install)
        pyright = f"{directory}/node_modules/.bin/pyright", f"--pythonpath={sys.executable}"
        report = output(CHECKOUT, *pyright, "tests/client/typed_views_program.py")
        self.assertIn("0 errors, 0 warnings", report)
