"""Rules about the source itself that no linter in use can state.

Which package may import which, and that the core is pure, is `lint-imports`' part (its contracts
are in `pyproject.toml`). Each rule here is a function from a parsed module to what breaks it, so
that the rule is tested too: on the package, and on sources that break it.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

from hypothesis import HealthCheck, settings
from twisted.trial.unittest import SynchronousTestCase

from tests.references.docstrings import headings_in

CHECKOUT = Path(__file__).resolve().parents[1]
PACKAGE = CHECKOUT / "kvtwist"

REACTOR = "twisted.internet.reactor"

# What can make code out of data, by module and by built-in function.
EVALUATING_MODULES = {
    "_pickle",
    "code",
    "codeop",
    "copyreg",
    "dbm",
    "marshal",
    "pickle",
    "runpy",
    "shelve",
    "twisted.persisted",
    "twisted.spread",
}
EVALUATING_FUNCTIONS = {"__import__", "compile", "eval", "exec"}

STANDARD_STREAMS = {"__stderr__", "__stdin__", "__stdout__", "stderr", "stdin", "stdout"}

REAL_CLOCK = re.compile(
    r"(time\.)?(monotonic|perf_counter|process_time|thread_time|clock_gettime)(_ns)?\(.*\)"
    r"|time\.time(_ns)?\(\)"
)

Rule = Callable[[ast.Module], Iterator[tuple[int, str]]]


@cache
def sources() -> dict[str, ast.Module]:
    """Every module of the package, by its path in the checkout."""
    return {
        str(path.relative_to(CHECKOUT)): ast.parse(path.read_bytes(), str(path))
        for path in sorted(PACKAGE.rglob("*.py"))
    }


def run_at_import(node: ast.AST) -> Iterator[ast.AST]:
    """The nodes under *node* that run when its module is imported: not the bodies of functions."""
    for child in ast.iter_child_nodes(node):
        yield child
        if not isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            yield from run_at_import(child)


def imported(node: ast.AST) -> list[str]:
    """What an import statement may load, dotted; ``from a import b`` is both ``a`` and ``a.b``."""
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom) and node.module:
        return [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
    return []


def reactor_imports(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Imports of the reactor that run with the import of the module."""
    for node in run_at_import(tree):
        if REACTOR in imported(node):
            yield node.lineno, "imports the reactor"  # type: ignore[attr-defined]


def console_uses(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """``print``, and the standard streams by any name."""
    for node in ast.walk(tree):
        match node:
            case ast.Name(id="print"):
                yield node.lineno, "prints"
            case ast.Attribute(value=ast.Name(id="sys"), attr=attr) if attr in STANDARD_STREAMS:
                yield node.lineno, f"uses sys.{attr}"
            case ast.ImportFrom(module="sys", names=names):
                for alias in names:
                    if alias.name in STANDARD_STREAMS:
                        yield node.lineno, f"uses sys.{alias.name}"


def evaluations(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Whatever can make code out of data."""
    for node in ast.walk(tree):
        for name in imported(node):
            if any(f"{name}.".startswith(f"{module}.") for module in EVALUATING_MODULES):
                yield node.lineno, f"imports {name}"  # type: ignore[attr-defined]
        if isinstance(node, ast.Name) and node.id in EVALUATING_FUNCTIONS:
            yield node.lineno, f"uses {node.id}"


def undocumented(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """The module and its public classes, where they have no docstring."""
    if not ast.get_docstring(tree):
        yield 1, "the module has no docstring"
    classes = (node for node in tree.body if isinstance(node, ast.ClassDef))
    for node in classes:
        if not (node.name.startswith("_") or ast.get_docstring(node)):
            yield node.lineno, f"{node.name} has no docstring"


def unset_fields(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Dataclasses with an ``__init__`` of their own that does something else than the one that
    would have been made: one parameter for each field, set as it comes, which then stays."""
    for node in ast.walk(tree):
        if not isinstance(node, ast.ClassDef) or not any(map(_is_dataclass, node.decorator_list)):
            continue
        fields = {
            ast.unparse(each.target): ast.unparse(each.annotation)
            for each in node.body
            if isinstance(each, ast.AnnAssign)
        }
        for made in node.body:
            if isinstance(made, ast.FunctionDef) and made.name == "__init__":
                taken = {
                    each.arg: f"Final[{ast.unparse(each.annotation)}]"
                    for each in made.args.args[1:]
                    if each.annotation is not None
                }
                does = [ast.unparse(each) for each in made.body]
                is_plain = does == [f"self.{name} = {name}" for name in fields]
                if list(taken.items()) != list(fields.items()) or not is_plain:
                    yield made.lineno, f"{node.name}.__init__ does not just set its Final fields"


def _is_dataclass(decorator: ast.expr) -> bool:
    return ast.unparse(decorator).partition("(")[0] == "dataclass"


def stopwatches(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Differences between two readings of a real clock. A deadline is none: it is a sum."""
    nodes = [*ast.walk(tree)]
    readings = {
        ast.unparse(node.targets[0])
        for node in nodes
        if isinstance(node, ast.Assign) and _is_reading(node.value)
    }
    for node in nodes:
        match node:
            case ast.BinOp(op=ast.Sub(), right=ast.Name() | ast.Attribute() | ast.Call() as right):
                if _is_reading(node.left) or ast.unparse(right) in readings:
                    yield node.lineno, "measures a duration"


def _is_reading(node: ast.expr) -> bool:
    return isinstance(node, ast.Call) and bool(REAL_CLOCK.fullmatch(ast.unparse(node)))


def texts(*folders: str) -> dict[str, str]:
    """Every source and document under *folders* and in the checkout itself, by its path."""
    found = [path for folder in folders for path in (CHECKOUT / folder).rglob("*")]
    return {
        str(path.relative_to(CHECKOUT)): path.read_text()
        for path in sorted([*found, *CHECKOUT.glob("*.md")])
        if path.suffix in (".md", ".py") and path.is_file()
    }


def pages_and_anchors():
    """The text of each page, and each page with the anchor of each of its headings."""
    pages = {CHECKOUT / path: text for path, text in texts("docs").items() if ".md" in path}
    return pages, {(page, anchor) for page, text in pages.items() for anchor in headings_in(text)}


class DocumentTests(SynchronousTestCase):
    """What the documents say of the code, and the code of the documents."""

    def test_pitfalls_are_explained(self) -> None:
        """A comment that names a trap, such as R13, helps only if the reader can look it up."""
        explained = re.findall(
            r"^### (\S+)$", (CHECKOUT / "docs/internals/pitfalls.md").read_text(), re.M
        )
        self.assertTrue(explained)
        unknown = {
            f"{path} names {code}"
            for path, text in texts("kvtwist", "tests", "docs").items()
            for code in re.findall(r"\b[CMRSTWX][1-9]\d?\b", text)
            if code not in explained
        }
        self.assertEqual(unknown, set(), "explain it in docs/internals/pitfalls.md")

    def test_links_lead_somewhere(self) -> None:
        """A document that was renamed leaves readers in front of an error page."""
        broken = {
            f"{path} links to {link}"
            for path, text in texts("docs", "benchmarks").items()
            for link in re.findall(r"\]\(([^)#:]+)[^):]*\)", text)
            if path.endswith(".md") and not (CHECKOUT / path).parent.joinpath(link).exists()
        }
        self.assertEqual(broken, set())

    def test_anchors_lead_to_headings(self) -> None:
        """A heading that was reworded leaves readers at the top of a long page."""
        pages, anchors = pages_and_anchors()
        broken = {
            f"{page.name} links to {link}#{anchor}"
            for page, text in pages.items()
            for link, anchor in re.findall(r"\]\(([^)#:]*)#([^)]*)\)", text)
            if ((page.parent / link).resolve() if link else page, anchor) not in anchors
        }
        self.assertEqual(broken, set())

    def test_messages_alerts_and_dashboards_name_pages_that_exist(self) -> None:
        pages, anchors = pages_and_anchors()
        named = {
            (str(path.relative_to(CHECKOUT)), page, anchor)
            for folder in ("kvtwist", "contrib", "examples", "benchmarks")
            for path in (CHECKOUT / folder).rglob("*")
            if path.is_file() and path.suffix not in (".pyc", ".md")
            for page, anchor in re.findall(r"([\w/-]+\.md)(?:#([\w-]+))?", path.read_text())
        }
        self.assertIn("contrib/prometheus/alerts.yml", {path for path, _, _ in named})
        broken = {
            (path, page, anchor)
            for path, page, anchor in named
            if CHECKOUT / page not in pages or (anchor and (CHECKOUT / page, anchor) not in anchors)
        }
        self.assertEqual(broken, set())

    def test_modules_are_where_documents_say(self) -> None:
        """A map with a module that has moved sends newcomers the wrong way."""
        missing = {
            f"{path} names {module}"
            for path, text in texts("docs").items()
            for module in re.findall(r"(?<!\.)\b\w[\w/]*/\w+\.py\b", text)
            if path.endswith(".md")
            and not module.startswith("shop/")  # the reader's own project
            and not any((folder / module).exists() for folder in (CHECKOUT, PACKAGE))
        }
        self.assertEqual(missing, set())

    def test_the_internals_name_folders_and_files_that_exist(self) -> None:
        """There a name can be the end of a path, because its folder follows from the sentence."""
        folders = ("kvtwist", "tests", "benchmarks", "docs", "contrib", "examples", ".ci")
        found = [*CHECKOUT.iterdir(), *(p for f in folders for p in (CHECKOUT / f).rglob("*"))]
        listing = "".join(f"/{p.relative_to(CHECKOUT)}{'/' * p.is_dir()}\n" for p in found)
        named = {
            (path, name)
            for path, text in texts("docs/internals").items()
            for name in re.findall(r"`([a-z_][a-z\d_/]*(?:/|\.(?:py|js|toml|yml)))`", text)
            if path != "CHANGELOG.md"
        }
        self.assertIn(("ARCHITECTURE.md", "core/raft/"), named)
        self.assertEqual({each for each in named if f"/{each[1]}\n" not in listing}, set())


class PackageTests(SynchronousTestCase):
    """The rules, on the package."""

    maxDiff = None

    def assert_holds(self, rule: Rule, *exempt: str) -> None:
        """No module breaks *rule*, apart from those under a path in *exempt*."""
        breaches = [
            f"{path}:{line}: {what}"
            for path, tree in sources().items()
            if not path.startswith(exempt)
            for line, what in rule(tree)
        ]
        self.assertEqual(breaches, [], "\n" + "\n".join(breaches))

    def test_sources_are_found(self) -> None:
        """Without this, all the rules would hold in a checkout where the package has moved."""
        self.assertIn("kvtwist/__init__.py", sources())
        self.assertIn("kvtwist/core/__init__.py", sources())

    def test_plugins_are_no_package(self) -> None:
        """T3: an ``__init__.py`` here would replace Twisted's own in site-packages, and with it
        uninstalling kvtwist would break every ``twistd`` command in that environment."""
        self.assertEqual(list((CHECKOUT / "twisted").rglob("__init__.py*")), [])

    def test_plugin_file_has_only_literals(self) -> None:
        """T3: Twisted swallows what a plugin file raises, so that ``twistd`` would have no
        ``kvnode`` and nobody would learn why. One import and literals cannot raise."""
        plugin = CHECKOUT / "twisted" / "plugins" / "kvtwist_plugin.py"
        tree = ast.parse(plugin.read_bytes())
        docstring, import_, *assignments = tree.body
        self.assertEqual(imported(import_)[0], "twisted.application.service")
        assert isinstance(docstring, ast.Expr)
        for assignment in assignments:
            assert isinstance(assignment, ast.Assign)
            assert isinstance(assignment.value, ast.Call)
            for argument in assignment.value.args:
                ast.literal_eval(argument)

    def test_reactor_is_given(self) -> None:
        """A module that imports the reactor installs one: the host program of an embedded node, or
        ``twistd --reactor=...``, could no longer choose its own."""
        self.assert_holds(reactor_imports)

    def test_importing_everything_installs_no_reactor(self) -> None:
        """The same, for what the imported modules import in their turn."""
        modules = [
            path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
            for path in sources()
        ]
        program = (
            "import django.conf, importlib, sys\n"
            f"for name in {modules!r}:\n"
            "    if name == 'kvtwist.django.models':  # only a project can import models\n"
            "        django.conf.settings.configure(INSTALLED_APPS=['kvtwist.django'])\n"
            "        django.setup()\n"
            "    importlib.import_module(name)\n"
            f"    assert {REACTOR!r} not in sys.modules, name\n"
        )
        done = subprocess.run(
            [sys.executable, "-c", program],
            cwd=CHECKOUT,
            capture_output=True,
            text=True,
            check=False,
            timeout=600,
        )
        self.assertEqual((done.returncode, done.stderr), (0, ""))

    def test_only_the_command_line_prints(self) -> None:
        """A node inside another program must leave that program's output alone; what a node has to
        say goes to its log. ``tap`` says why a node cannot start, before there is a log."""
        self.assert_holds(
            console_uses,
            "kvtwist/cli/",
            "kvtwist/tap.py",
            "kvtwist/daemon/exits.py",
            "kvtwist/daemon/options.py",
            "kvtwist/daemon/program.py",
            "kvtwist/daemon/log.py",
            "kvtwist/workers/process.py",  # flushes the handlers' output before it forces an exit
        )

    def test_nothing_makes_code_out_of_data(self) -> None:
        """T6: bytes from the network or the disk must never become code: whoever reaches the port
        of such a node owns the machine."""
        self.assert_holds(
            evaluations,
            "kvtwist/cli/queues/application.py",  # imports the module that the command line names
            "kvtwist/runtime/twisted_services.py",  # only undoes Twisted's changes to ``copyreg``
        )

    def test_modules_and_classes_are_documented(self) -> None:
        """A newcomer learns from the docstrings what each module and each class is for."""
        self.assert_holds(undocumented)

    def test_fields_are_what_was_given(self) -> None:
        """A message or an entry is compared, shown and copied by its fields: what its own
        ``__init__`` made of them, or forgot, would be lost on the way."""
        self.assert_holds(unset_fields)


class DurationTests(SynchronousTestCase):
    """A busy machine must not fail a test. Assert the work done, or use virtual time."""

    def test_no_stopwatches(self) -> None:
        """Only programs that report their times have one."""
        reporting = (
            "tests/chaos/",
            "tests/run.py",
            "tests/campaign.py",
            "tests/simulation/campaign.py",
        )
        found = [
            f"{path}:{line}: {what}"
            for path, text in texts("tests").items()
            if path.endswith(".py") and not path.startswith(reporting) and REAL_CLOCK.search(text)
            for line, what in stopwatches(ast.parse(text))
        ]
        self.assertEqual(found, [])

    def test_hypothesis_has_no_limits(self) -> None:
        self.assertIsNone(settings().deadline)
        self.assertIn(HealthCheck.too_slow, settings().suppress_health_check)


class RuleTests(SynchronousTestCase):
    """The rules find what they are for: one that finds nothing would let everything pass."""

    def assert_found(self, rule: Rule, source: str, *expected: tuple[int, str]) -> None:
        """*rule* finds exactly *expected* in *source*."""
        self.assertEqual(list(rule(ast.parse(source))), list(expected))

    def test_reactor_imports(self) -> None:
        """In each spelling, at the top, in a condition, in a class."""
        found = (1, "imports the reactor")
        for source in (
            "from twisted.internet import defer, reactor",
            "from twisted.internet import reactor as clock",
            "import twisted.internet.reactor",
            "from twisted.internet.reactor import callLater",
        ):
            self.assert_found(reactor_imports, source, found)
        self.assert_found(
            reactor_imports, "if x:\n from twisted.internet import reactor", (2, found[1])
        )
        self.assert_found(
            reactor_imports, "class A:\n from twisted.internet import reactor", (2, found[1])
        )

    def test_reactor_imports_in_functions(self) -> None:
        """``makeService`` may: by then whoever starts the process has chosen."""
        self.assert_found(reactor_imports, "def f():\n from twisted.internet import reactor")
        self.assert_found(reactor_imports, "from twisted.internet import defer")

    def test_console_uses(self) -> None:
        """The streams by attribute and by name, and ``print`` handed on."""
        self.assert_found(console_uses, "print(1)", (1, "prints"))
        self.assert_found(console_uses, "f(report=print)", (1, "prints"))
        self.assert_found(console_uses, "sys.stderr.write(x)", (1, "uses sys.stderr"))
        self.assert_found(
            console_uses, "from sys import argv, stdout as out", (1, "uses sys.stdout")
        )
        self.assert_found(console_uses, "sys.exit(1)\nself.print(2)")

    def test_evaluations(self) -> None:
        """Modules, their submodules, names from them, and the built-in functions."""
        self.assert_found(evaluations, "import pickle", (1, "imports pickle"))
        self.assert_found(
            evaluations, "from twisted.spread import jelly",
            (1, "imports twisted.spread"), (1, "imports twisted.spread.jelly"),
        )  # fmt: skip
        self.assert_found(evaluations, "from twisted import spread", (1, "imports twisted.spread"))
        self.assert_found(evaluations, "eval(x)", (1, "uses eval"))
        self.assert_found(evaluations, "import codecs\nre.compile(x)\nast.literal_eval(x)")

    def test_stopwatches(self) -> None:
        """With any real clock, and through names. Deadlines and virtual time are fine."""
        for source in (
            "time.process_time() - began",
            "perf_counter_ns() - self.began",
            "a = time.time(); b = time.time(); b - a",
        ):
            self.assert_found(stopwatches, source, (1, "measures a duration"))
        self.assert_found(stopwatches, "end = time.monotonic() + 9; end - time.monotonic()")
        self.assert_found(stopwatches, "time.time() - 600; a = clock.seconds(); b - a")

    def test_undocumented(self) -> None:
        """Modules and public classes: functions explain themselves where name and types do."""
        self.assert_found(
            undocumented,
            "def f(): ...\nclass A:\n    def m(self): ...\nclass _B: ...\n",
            (1, "the module has no docstring"),
            (2, "A has no docstring"),
        )

    def test_unset_fields(self) -> None:
        """A field that may change, that is not set, that is no parameter, in another order."""
        start = "@dataclass(slots=True)\nclass A:\n    a: Final[int]\n    b: Final[int]\n"
        good = (
            "    def __init__(self, a: int, b: int = 0):\n        self.a = a\n        self.b = b\n"
        )
        self.assert_found(unset_fields, start + good)
        self.assert_found(unset_fields, start)
        self.assert_found(unset_fields, (start + good).replace("@dataclass(slots=True)", ""))
        for was, is_now in (
            ("b: Final[int]", "b: int"),
            ("        self.b = b\n", ""),
            ("self.b = b", "self.b = a"),
            (", b: int = 0", ""),
            ("a: int, b: int = 0", "b: int, a: int"),
            ("b: int = 0", "b: str = 0"),
        ):
            self.assert_found(
                unset_fields,
                (start + good).replace(was, is_now),
                (5, "A.__init__ does not just set its Final fields"),
            )
