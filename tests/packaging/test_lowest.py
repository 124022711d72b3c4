"""The lowest versions that ``pyproject.toml`` allows work. This needs the package index."""

from __future__ import annotations

import sys
import tempfile
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.cli.data.importing.env_rows import DOTENV_VERSION_MIN
from tests.packaging.test_install import CHECKOUT, _run, copy_sources
from tests.processes import test_readme

PROJECT = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]
EXTRA_TESTS = (
    "tests.celery",
    "tests.processes.test_engines.PostgresqlTests",
    "tests.client.typed.test_codecs",
    "tests.proxies.redis.test_scripts",
    "tests.cli.data.test_import_settings.EnvTests",
    "tests.cli.test_main",
    "tests.proxies.http.test_parser",
)


def lowest(allowed: SpecifierSet) -> str:
    (version,) = (each.version for each in allowed if each.operator == ">=")
    return version


def pins() -> list[str]:
    """Each runtime dependency at its lower bound."""
    extras = PROJECT["optional-dependencies"]
    texts = (
        *PROJECT["dependencies"],
        *extras["celery"],
        *extras["sql"],
        *extras["redis"],
        *extras["typed"],
        *extras["otel"],
    )
    requirements = [Requirement(text) for text in texts]
    for each in requirements:
        version = DOTENV_VERSION_MIN if each.name == "python-dotenv" else lowest(each.specifier)
        each.specifier = SpecifierSet(f"=={version}")
    return [str(each) for each in requirements]


class LowestVersionTests(SynchronousTestCase):
    def test_quick_start(self) -> None:
        """The README's examples work, and so do a usage error, PostgreSQL, Lua and ``.env``."""
        python = lowest(SpecifierSet(PROJECT["requires-python"]))
        if python != "{}.{}".format(*sys.version_info):
            raise SkipTest(f"the lowest versions have wheels for Python {python}")
        directory = tempfile.TemporaryDirectory(prefix="kvtwist-lowest-")
        self.addCleanup(directory.cleanup)
        top = Path(directory.name)
        scripts = top / "bin"
        _run([sys.executable, "-m", "venv", top], top)
        wanted = [*pins(), "hypothesis", copy_sources(top / "copy")]  # tests import hypothesis
        _run([scripts / "pip", "install", "--no-compile", *wanted], top)

        readme = CHECKOUT / "README.md"
        apart = test_readme.DocumentTests().namespaces(readme)
        _run([*apart, scripts / "python", "-m", "tests.processes.reader", readme], CHECKOUT)

        error = self.assertRaises(AssertionError, _run, [scripts / "kvcli", "gett"], top)
        self.assertIn("ended with 2:\nkvcli: No such command", str(error))

        _run(["env", f"PYTHONPATH={CHECKOUT}", scripts / "trial", *EXTRA_TESTS], top)
