"""Every example in the documents for users works as it is printed."""

from __future__ import annotations

import shutil
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.manual import DOCS
from tests.processes.nodes import CHECKOUT, Processes
from tests.processes.reader import (
    NAMESPACES,
    ExampleError,
    Reader,
    blocks,
    examples,
    is_shown,
    ports_of,
    staging_of,
)

SECONDS_MAX = 300.0
"""Enough for a busy machine. On an idle one, each document takes half a minute at most."""

KEYS_AT_STAKE = """
kvcli put pay:1 10 && kvcli put pay:2 20 && kvcli backup night.backup && kvcli delete pay:2
kvcli put report holder
kvcli export > before.jsonl
"""


class ReaderCase(SynchronousTestCase):
    def assert_runs(self, name: str | Path, *programs: str) -> None:
        status, output = self.read(name, *programs)
        self.assertEqual((status, output), (0, ""), output)

    def read(self, name: str | Path, *programs: str, root: Path = CHECKOUT):
        """Run every example of the document *name*, which needs these *programs*. Return the
        reader's exit code and output."""
        for program in programs:
            if shutil.which(program) is None:
                raise SkipTest(f"needs {program}")
        document = root / name
        processes = Processes(nodes=0)
        self.addCleanup(processes.close)
        command = (sys.executable, "-m", "tests.processes.reader", str(document), str(root))
        reader = processes.run((*self.namespaces(document, root), *command), "reader")
        self.assertTrue(reader.ends_within(SECONDS_MAX), reader.output)
        return reader.status, reader.output

    def namespaces(self, document: Path, root: Path = CHECKOUT) -> tuple[str, ...]:
        """Return the command that runs a program on a network where the document's ports are free;
        empty if they are free here."""
        if subprocess.run((*NAMESPACES, "true"), check=False, capture_output=True).returncode == 0:
            return NAMESPACES
        for port in ports_of(document.read_text() + staging_of(document, root)):
            try:
                socket.create_server(("127.0.0.1", port)).close()
            except OSError as error:
                raise SkipTest(f"port {port} is taken, and there are no namespaces") from error
        return ()


class DocumentTests(ReaderCase):
    """Runs the examples of each document, from top to bottom."""

    def test_readme(self) -> None:
        """The examples for newcomers work."""
        self.assert_runs("README.md")

    def test_start_install(self):
        self.assert_runs("docs/start/install.md")

    def test_start_tutorial(self):
        self.assert_runs("docs/start/tutorial.md")

    def test_guides_keys(self):
        self.assert_runs("docs/guides/keys.md")

    def test_guides_transactions(self):
        self.assert_runs("docs/guides/transactions.md")

    def test_guides_watches(self):
        self.assert_runs("docs/guides/watches.md")

    def test_guides_locks(self):
        self.assert_runs("docs/guides/locks.md")

    def test_guides_queues(self):
        self.assert_runs("docs/guides/queues.md")

    def test_guides_schedules(self):
        self.assert_runs("docs/guides/schedules.md")

    def test_guides_workers(self):
        self.assert_runs("docs/guides/workers.md")

    def test_guides_typed(self):
        self.assert_runs("docs/guides/typed.md")

    def test_guides_common_tasks(self):
        self.assert_runs("docs/guides/common-tasks.md")

    def test_guides_django(self):
        """Its staging also runs the examples of "docs/reference/django.md"."""
        self.assert_runs("docs/guides/django.md")

    # `make test-django` runs "docs/guides/django-tasks.md", which needs Django 6.

    def test_guides_celery(self):
        self.assert_runs("docs/guides/celery.md")

    def test_guides_flask_fastapi(self):
        self.assert_runs("docs/guides/flask-fastapi.md")

    def test_guides_testing(self):
        self.assert_runs("docs/guides/testing.md")

    def test_guides_production(self):
        self.assert_runs("docs/guides/production.md")

    def test_guides_slow_calls(self):
        self.assert_runs("docs/guides/slow-calls.md")

    def test_guides_moving_in(self):
        self.assert_runs("docs/guides/moving-in.md", "redis-server", "redis-cli", "etcd", "etcdctl")

    def test_guides_import_export(self):
        self.assert_runs("docs/guides/import-export.md")

    def test_guides_redis(self):
        self.assert_runs("docs/guides/redis.md", "redis-cli")

    def test_guides_consul(self):
        self.assert_runs("docs/guides/consul.md")

    def test_guides_embedding(self):
        self.assert_runs("docs/guides/embedding.md")

    def test_operations_cluster(self):
        self.assert_runs("docs/operations/cluster.md")

    def test_operations_runbooks(self):
        self.assert_runs("docs/operations/runbooks.md")

    def test_operations_backup(self):
        self.assert_runs("docs/operations/backup.md")

    def test_operations_security(self):
        self.assert_runs("docs/operations/security.md")

    def test_reference_queues(self):
        self.assert_runs("docs/reference/queues.md")

    def test_reference_protocol(self):
        self.assert_runs("docs/reference/protocol.md")

    def test_no_page_with_a_program_is_left_out(self):
        """The API reference has only signatures."""
        pages = (each for each in DOCS.rglob("*.md") if "```python" in each.read_text())
        names = {str(each.relative_to(DOCS)) for each in pages} - {"reference/api.md"}
        source = Path(__file__).read_text()
        self.assertEqual({name for name in names if f'"docs/{name}"' not in source}, set())

    def test_pasting_all_runbooks_changes_nothing(self):
        """The names in the page's output are real here, but no shell variable is set."""
        page = (DOCS / "operations/runbooks.md").read_text()
        typed = [
            each.command
            for block in blocks(page)
            if block.kind != "text"
            for each in examples(block)
        ]
        pasted = "".join(f"(\n{each}\n) > /dev/null 2>&1 || true\n" for each in typed)
        script = Path(self.mktemp() + ".md").absolute()
        script.write_text(f"```sh\n{KEYS_AT_STAKE}{pasted}kvcli export | cmp - before.jsonl\n```\n")
        self.assert_runs(script)


class ReaderTests(SynchronousTestCase):
    """X2: `Reader` notices examples that fail."""

    def read(self, kind: str, *lines: str, before: str = "") -> None:
        """Read a document with one block."""
        text = "\n".join(["# Title", "", before, f"```{kind}", *lines, "```", ""])
        with closing(Reader(text)) as reader:
            reader.read()

    def assert_noticed(self, kind: str, *lines: str, says: str) -> None:
        """Check that reading fails, with the line and the reason."""
        with self.assertRaises(ExampleError) as caught:
            self.read(kind, *lines)
        self.assertIn("line 4: ", str(caught.exception))
        self.assertIn(says, str(caught.exception))

    def test_commands(self) -> None:
        """A command that fails is noticed, at any place."""
        self.read("sh", "export A=1  # a comment", "test $A = 1 \\", "  -a 2 = 2")
        self.assert_noticed("sh", "false", "true", says="ended with 1")

    def test_output(self) -> None:
        """Output that differs from the document, or that it does not show, is noticed."""
        self.read("console", "$ cd /", "$ export A=1", "$ echo $PWD $A", "/ 1")
        self.read("console", "$ ls /nowhere", "ls: ...", before="A failure that is shown.")
        self.assert_noticed("console", "$ echo alice", "bob", says="printed:\nalice")
        self.assert_noticed("console", "$ echo alice", says="printed:\nalice")
        self.assert_noticed("console", "$ false", says="ended with 1")
        self.assert_noticed("console", "alice", says="no command")

    def test_programs(self) -> None:
        """A program without output is noticed."""
        self.read("python", "print(__file__[-6:])", before="As `try.py`:")
        self.assert_noticed("python", "def main():", "    print(1)", says="ended with 0")
        self.assert_noticed("python", "print(undefined)", says="NameError")

    def test_staging(self):
        """It runs around the blocks of its heading, and is no use once that has been renamed."""
        page = "# Title\n\n## One\n\n```sh\nmv staged done\n```\n"
        staging = "## After One\n\n```sh\nrm done\n```\n\n## One\n\n```sh\ntouch staged\n```\n"
        with closing(Reader(page, staging)) as reader:
            reader.read()
        with closing(Reader(page, staging.replace("rm done", "false"))) as reader:
            self.assertIn("staging, line 3", str(self.assertRaises(ExampleError, reader.read)))
        self.assertRaises(ExampleError, Reader, page.replace("One", "Two"), staging)

    def test_servers(self) -> None:
        """A node that does not start is noticed."""
        self.assert_noticed("sh", "twistd -n kvnode --nope", says="does not serve")

    def test_a_local_cluster_that_listens_is_not_ready_yet(self) -> None:
        """Its later ports would pass for those of the next command."""
        self.patch(Reader, "_settle", lambda _: self.fail("it was taken for ready"))
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        program = f"import socket, time; s = socket.create_server(('127.0.0.1', {port}))"
        command = f'python -c "{program}; time.sleep(0.5)"  # as kvcli local on :{port}'
        self.assert_noticed("sh", command, says="does not serve")

    def test_blocks_that_do_not_say_what_they_are(self) -> None:
        """A block without a language is an error, because it would not be tried."""
        self.assert_noticed("", "kvcli status", says="write after ```")
        self.assertRaises(ExampleError, Reader, "# Title\n\n    kvcli status\n")

    def test_what_may_differ(self) -> None:
        """Numbers may differ from the document, and ``...`` stands for any text."""
        for expected, printed in (
            ("node-1  7.5 s, in term 1", "node-2   12 s, in term 31\n"),
            ("...\nleader", "a\nb\nleader\n"),
            ("a ... c", "a b c"),
            ("", "\n"),
        ):
            self.assertTrue(is_shown(expected, printed), expected)
        for expected, printed in (
            ("alice", "alice 1"),
            ("node", "nodes"),
            ("a...", "b"),
            ("", "a"),
        ):
            self.assertFalse(is_shown(expected, printed), expected)
