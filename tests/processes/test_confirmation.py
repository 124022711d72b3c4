"""Only a yes is a yes: the questions of ``kvcli``, on real pseudo-terminals and without one."""

import sys

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.processes.nodes import KVCLI, SECONDS_MAX, Processes, environment
from tests.processes.test_shell import CTRL_C, CTRL_D, Terminal

QUESTION = "? [y/N]: "
IMPORT = "kvcli import a.env"
DELETE = "kvcli delete --prefix=a"
BENCH = "kvcli bench --prefix=a --keys=1 --count=1 --workload=put"
WITHOUT_A_TERMINAL = ("echo n | {}", "echo y | {}", "set -m; {} & wait $!", "timeout 60 {}")


class ConfirmationTests(SynchronousTestCase):
    def setUp(self):
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        self.processes.found()
        self.home = self.processes.directory
        (self.home / "kvcli").write_text(f"#!{sys.executable}\n{KVCLI[-1]}")
        (self.home / "kvcli").chmod(0o700)
        (self.home / "a.env").write_text("a0=new\n")
        self.kv = self.enterContext(Client(self.processes.peers, timeout_seconds=SECONDS_MAX))
        self.kv.put("a0", "old")

    def script(self, text):
        """Afterwards it prints the exit code."""
        variables = f"PATH={self.home}:{environment()['PATH']} KVTWIST_PEERS={self.processes.peers}"
        script = f'cd; export {variables}; trap : INT; {text}\necho "status $?."'
        return Terminal(("bash", "-c", script), str(self.home))

    def finish(self, terminal, status=0, keys=""):
        """The old value is gone if and only if *status* is 0. Returns the output."""
        said = terminal.type(keys, f"status {status}.")
        terminal.close()
        record = self.kv.get("a0")
        self.assertEqual(record is not None and record.value == b"old", status != 0, said)
        self.kv.put("a0", "old")
        return said

    def assert_asks(self, text, status=1, keys="n\n"):
        terminal = self.script(text)
        self.assertTrue(terminal.wait_for(QUESTION).endswith(QUESTION))
        self.finish(terminal, status, keys)

    def test_answers(self):
        for keys, status in (("y\n", 0), ("YES\r", 0), ("n\n", 1), ("\n", 1), (CTRL_D, 1)):
            self.assert_asks(IMPORT, status, keys)
        self.assert_asks(IMPORT, 130, CTRL_C)

    def test_it_waits_for_an_answer(self):
        for text in (IMPORT, BENCH, f"{IMPORT} | cat", f"{DELETE} &>/dev/null"):
            terminal = self.script(text)
            self.assertTrue(terminal.wait_for(QUESTION).endswith(QUESTION))
            self.assertFalse(terminal.has_output())
            terminal.type("what\n", QUESTION)
            self.finish(terminal, 0, "y\n")

    def test_without_a_terminal_it_needs_yes(self):
        for command in (DELETE, BENCH):
            for form in WITHOUT_A_TERMINAL:
                self.assertIn("add --yes", self.finish(self.script(form.format(command)), 2))
            self.finish(self.script(f"echo n | {command} --yes"))

    def test_lines_of_a_shell_need_yes(self):
        said = self.finish(self.script(f"printf '{DELETE}\\ny\\n' | kvcli shell"), 2)
        self.assertRegex(said, "line 1: .* add --yes")
        self.finish(self.script(f"echo {DELETE} --yes | kvcli shell"))

    def test_a_bench_that_overwrites_nothing_needs_no_yes(self):
        self.finish(self.script(f"{BENCH} --prefix=new </dev/null && {DELETE} --yes"))

    def test_an_unattended_import(self):
        for form in (*WITHOUT_A_TERMINAL, "said=$({} 2>&1)"):
            self.assertNotIn(QUESTION, self.finish(self.script(form.format(IMPORT))))

    def test_the_variable(self):
        for command in (IMPORT, BENCH, f"{BENCH} </dev/null"):
            self.assertNotIn(QUESTION, self.finish(self.script(f"KVTWIST_CONFIRM=never {command}")))
        self.assert_asks(f"KVTWIST_CONFIRM=wait {IMPORT} &>/dev/null")
        self.assert_asks(f"KVTWIST_CONFIRM=never {DELETE}")
        said = self.finish(self.script(f"KVTWIST_CONFIRM=yes {IMPORT}"), 2)
        self.assertIn("KVTWIST_CONFIRM must be never, wait or empty", said)
