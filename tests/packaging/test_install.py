"""Both ways to install kvtwist, in a new virtual environment, as a user does it (T3).

The environment gets its dependencies from the package index, so these tests need network access.
The first test creates it. Every test leaves it without kvtwist.
"""

from __future__ import annotations

import atexit
import functools
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Sequence
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.manual import block
from tests.processes.nodes import free_ports

CHECKOUT = Path(__file__).resolve().parents[2]
INGREDIENTS = ("setup.py", "pyproject.toml", "README.md", "LICENSE", "kvtwist", "twisted")

COMMAND_SECONDS_MAX = 300


class Environment:
    """A virtual environment, a copy of the package's sources, and a wheel.

    :ivar copy: the copy. Builds leave files in it, and not in the checkout.
    :ivar wheel: the wheel.
    :ivar elsewhere: an empty directory for commands. Python also looks for modules in the current
        directory, which must not hide a missing file.
    """

    def __init__(self, root: Path) -> None:
        self._venv = root / "venv"
        self.elsewhere = root / "elsewhere"
        self.elsewhere.mkdir()
        self.copy = copy_sources(root / "copy")
        _run([sys.executable, "-m", "venv", self._venv], self.elsewhere)
        self.run("python", "-m", "pip", "wheel", "--no-deps", "--wheel-dir", root, self.copy)
        (self.wheel,) = root.glob("*.whl")
        # The first install also installs the dependencies, and they stay.
        self.install("--no-compile", self.wheel)
        self.uninstall()

    def run(self, script: str, *arguments: str | Path) -> str:
        """Run the environment's *script*, and return its output. It must succeed."""
        return _run([self._venv / "bin" / script, *arguments], self.elsewhere)

    def shell(self, script: str, cwd: Path) -> None:
        """Run *script* in the activated environment. Each command must succeed."""
        _run(["bash", "-ec", f'. "$0"\n{script}', self._venv / "bin/activate"], cwd)

    def evaluate(self, imports: str, expression: str) -> str:
        """Import *imports*, and return *expression* as the environment's Python prints it."""
        return self.run("python", "-c", f"import {imports}\nprint({expression})").strip()

    def install(self, *arguments: str | Path) -> None:
        self.run("python", "-m", "pip", "install", *arguments)

    def uninstall(self) -> None:
        self.run("python", "-m", "pip", "uninstall", "--yes", "kvtwist")


def copy_sources(target: Path) -> Path:
    """Copy what a build needs into the new directory *target*, and return that."""
    target.mkdir()
    for name in INGREDIENTS:
        _copy(CHECKOUT / name, target / name)
    return target


def _copy(source: Path, target: Path) -> None:
    if source.is_dir():
        # Leave out caches: Twisted's plugin cache describes the checkout, and not the copy.
        ignore = shutil.ignore_patterns("__pycache__", "dropin.cache")
        shutil.copytree(source, target, ignore=ignore)
    else:
        shutil.copy(source, target)


def _run(command: Sequence[str | Path], cwd: Path, seconds: float = COMMAND_SECONDS_MAX) -> str:
    """Run *command* without the variables that point to another Python's modules."""
    outside = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("PYTHON") and name not in ("VIRTUAL_ENV", "PIP_TARGET", "PIP_USER")
    }
    done = subprocess.run(
        command,
        cwd=cwd,
        env={**outside, "PYTHONNOUSERSITE": "1", "PIP_DISABLE_PIP_VERSION_CHECK": "1"},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
        timeout=seconds,
    )
    if done.returncode:
        line = " ".join(map(str, command))
        raise AssertionError(f"{line}\nended with {done.returncode}:\n{done.stdout}")
    return done.stdout


# Not `setUpClass`: trial does not call it.
@functools.cache
def _environment_or_failure() -> Environment | AssertionError:
    root = tempfile.mkdtemp(prefix="kvtwist-install-")
    atexit.register(shutil.rmtree, root, ignore_errors=True)
    try:
        return Environment(Path(root).resolve())
    except AssertionError as failure:
        return failure


def environment() -> Environment:
    """Return the environment that all tests share. It is deleted at the end. After a failure it is
    not created again."""
    made = _environment_or_failure()
    if isinstance(made, AssertionError):
        raise made
    return made


class WheelContentTests(SynchronousTestCase):
    """The files in the wheel."""

    def names(self) -> set[str]:
        with zipfile.ZipFile(environment().wheel) as wheel:
            return set(wheel.namelist())

    def test_plugin(self) -> None:
        """T3: the wheel has the Twisted plugin. Without it, ``twistd kvnode`` is an unknown
        command."""
        self.assertIn("twisted/plugins/kvtwist_plugin.py", self.names())

    def test_nothing_of_twisted(self) -> None:
        """T3: the wheel has no other file in Twisted's package. An ``__init__.py`` would replace
        Twisted's own, and an uninstall would delete it."""
        theirs = {name for name in self.names() if name.startswith("twisted/")}
        self.assertEqual(theirs, {"twisted/plugins/kvtwist_plugin.py"})

    def test_whole_package(self) -> None:
        """The wheel has every module of kvtwist, and the files of the page."""
        copy = environment().copy
        expected = {
            str(path.relative_to(copy))
            for path in (copy / "kvtwist").rglob("*.*")
            if path.is_file() and path.suffix != ".pyc"  # left by an editable installation
        }
        self.assertLessEqual({"kvtwist/py.typed", "kvtwist/web/page/page.html"}, expected)
        self.assertEqual({name for name in self.names() if name.startswith("kvtwist/")}, expected)

    def test_the_description_has_no_link_into_the_checkout(self) -> None:
        (name,) = (name for name in self.names() if name.endswith(".dist-info/METADATA"))
        with zipfile.ZipFile(environment().wheel) as wheel:
            metadata = wheel.read(name).decode()
        self.assertIn("Description-Content-Type: text/markdown", metadata)
        self.assertIn(
            "The manual leads in ten pages from the installation to production.", metadata
        )
        self.assertEqual(re.findall(r"\]\((?!https://).*|\n!.*", metadata), [])

    def test_nothing_else(self) -> None:
        """The wheel has no other packages, such as ``tests``."""
        tops = {name.split("/")[0] for name in self.names()}
        tops = {name for name in tops if not name.endswith(".dist-info")}
        self.assertEqual(tops, {"kvtwist", "twisted"})


class SourceDistributionTests(SynchronousTestCase):
    def test_it_has_the_manual_and_the_files_for_operators(self) -> None:
        """It has no tests, because they need the history of the repository."""
        folders = ("contrib", "docs", "examples")
        copy = copy_sources(Path(self.mktemp()).absolute())
        for name in ("MANIFEST.in", "tests", *folders):
            _copy(CHECKOUT / name, copy / name)
        files = (path for name in folders for path in (copy / name).rglob("*") if path.is_file())
        wanted = {str(path.relative_to(copy)) for path in files}
        _run([sys.executable, "-m", "build", "--sdist", copy], copy.parent)
        with tarfile.open(*copy.glob("dist/*.tar.gz")) as archive:
            names = {name.partition("/")[2] for name in archive.getnames()}
        self.assertEqual(wanted - names, set())
        self.assertNotIn("tests", names)


class InstallTests(SynchronousTestCase):
    """Installs and removes kvtwist. The commands run in an unrelated directory."""

    def installed(self, *arguments: str | Path) -> None:
        """Install kvtwist with ``pip install`` and *arguments* until the test ends."""
        environment().install(*arguments)
        # If the test has uninstalled it already, pip accepts that.
        self.addCleanup(environment().uninstall)

    def assert_usable(self, directory: str) -> None:
        """Check that all commands work, with the kvtwist in *directory*."""
        run, evaluate = environment().run, environment().evaluate
        where = Path(evaluate("kvtwist", "kvtwist.__file__"))
        self.assertEqual(str(where.parents[1]), directory)
        plugin = evaluate("twisted.plugins.kvtwist_plugin as it", "it.__file__")
        self.assertEqual(plugin, str(where.parents[1] / "twisted/plugins/kvtwist_plugin.py"))
        self.assertIn("kvnode", run("twistd", "--help"))
        self.assertIn("--peers", run("twistd", "kvnode", "--help"))
        self.assertIn("--peers", run("python", "-m", "kvtwist", "--help"))
        self.assertIn("--peers", run("kvnode", "--help"))
        self.assertIn("Usage: kvcli", run("kvcli", "--help"))

    def assert_twisted_whole_without_it(self) -> None:
        """Uninstall kvtwist. Check that only its files are gone, and that ``twistd`` works."""
        environment().uninstall()
        plugins = Path(self.site_packages(), "twisted/plugins/__init__.py")
        self.assertTrue(plugins.exists(), f"{plugins} is gone")
        usage = environment().run("twistd", "--help")
        self.assertIn("Commands:", usage)
        self.assertNotIn("kvnode", usage)
        self.assertNotIn("Traceback", usage)

    def site_packages(self) -> str:
        """Return the directory of the installed packages."""
        return environment().evaluate("sysconfig", "sysconfig.get_path('purelib')")

    def test_wheel(self) -> None:
        """T3: with the wheel, ``twistd kvnode`` works in any directory. After an uninstall, Twisted
        still works."""
        self.installed("--no-deps", environment().wheel)
        self.assert_usable(self.site_packages())
        self.assert_twisted_whole_without_it()

    def test_git_url(self) -> None:
        copy = copy_sources(Path(self.mktemp()).absolute())
        git = ("git", "-c", "user.name=test", "-c", "user.email=test@example.org")
        for command in (("init",), ("add", "."), ("commit", "--message=test")):
            _run([*git, *command], copy)
        self.installed("--no-deps", f"kvtwist @ git+file://localhost{copy}")
        self.assert_usable(self.site_packages())

    def test_an_application_keeps_its_old_python_dotenv(self) -> None:
        self.addCleanup(environment().install, "--upgrade", "python-dotenv")
        self.installed("--no-compile", environment().wheel, "python-dotenv==0.10.5")
        (file := environment().elsewhere / "old.env").write_text("A=1\n")
        self.addCleanup(file.unlink)
        command = "kvcli", "--peers=:1", "import", "--dry-run", file
        error = self.assertRaises(AssertionError, environment().run, *command)
        self.assertRegex(str(error), r"with 2:\n.*need python-dotenv 1.2.4 or later.*\n\Z")

    def test_beside_pyopenssl(self) -> None:
        """Twisted then imports its TLS modules, which need more than pyOpenSSL."""
        self.addCleanup(environment().run, "pip", "uninstall", "--yes", "pyopenssl")
        self.installed("--no-compile", environment().wheel, "pyopenssl")
        clients = "kvtwist.aio, kvtwist.blocking, kvtwist.client, OpenSSL"
        self.assertEqual(environment().evaluate(clients, "'imported'"), "imported")
        self.assert_usable(self.site_packages())
        command = "kvcli", f"--peers=:{free_ports(1)[0]}", "--timeout=0.2", "get", "key"
        error = self.assertRaises(AssertionError, environment().run, *command)
        self.assertRegex(str(error), r"with 3:\nkvcli: .*\n\Z")

    def test_editable(self) -> None:
        """T3: with an editable install, ``twistd kvnode`` also works outside of the checkout. This
        needs ``package_dir`` in ``setup.py``."""
        self.installed("--no-deps", "--editable", environment().copy)
        self.assert_usable(str(environment().copy))
        self.assert_twisted_whole_without_it()


class ManualTests(SynchronousTestCase):
    """The manual's commands replace another build of the same version. They install a missing
    dependency, and keep an old one."""

    def assert_replaces(self, script: str) -> None:
        venv, directory = environment(), Path(self.mktemp()).absolute()
        self.addCleanup(venv.uninstall)
        self.addCleanup(venv.install, "--upgrade", "python-dotenv", "cronsim")
        venv.install("--no-compile", venv.wheel, "python-dotenv==1.0.0")
        venv.run("pip", "uninstall", "--yes", "cronsim")
        directory.mkdir()
        (directory / "dist").symlink_to(".")
        with zipfile.ZipFile(shutil.copy(venv.wheel, directory), "a") as wheel:
            wheel.writestr("kvtwist/other_build.py", "")
        commands = re.findall(r"pip install [^&\n]*", script)
        venv.shell("\n".join([f"wheel={venv.wheel.name}", *commands]), directory)
        imports = "kvtwist.other_build, cronsim, importlib.metadata as installed"
        self.assertEqual(venv.evaluate(imports, "installed.version('python-dotenv')"), "1.0.0")

    def test_install(self) -> None:
        self.assert_replaces(block("start/install.md", "make wheel"))

    def test_deployment(self) -> None:
        """The scripts for an installation and an upgrade share this function."""
        script = (CHECKOUT / "contrib/systemd/host.sh").read_text()
        function = re.search(r"^install_release.*?^}", script, re.S | re.M)[0]
        function = re.sub(r'"\$(incoming/\$1|wanted)"', "$wheel", function)
        self.assert_replaces(function.replace("pip_", "pip "))
