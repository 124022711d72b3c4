"""Unchanged clients of Consul work through two proxies."""

import json
import shutil
from contextlib import closing
from itertools import accumulate
from pathlib import Path
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.programs import FROM_NPM, HANG_SECONDS, clean, need, output, python
from tests.interop.servers import call, eventually
from tests.interop.stores import proxy_ports
from tests.processes.nodes import Processes

HERE = Path(__file__).resolve().parent
JOB = "echo 1 >> log; while [ -e hold ]; do sleep 0.1; done; echo -1 >> log"
TERRAFORM = """
terraform {
  backend "consul" { path = "terraform/state" }
}
variable "text" {}
output "text" { value = var.text }
resource "terraform_data" "job" {
  provisioner "local-exec" { command = "%s" }
}
"""


class ClientTests(SynchronousTestCase):
    def setUp(self):
        self.ports = self.one, self.two = proxy_ports()
        self.processes = self.enterContext(closing(Processes(nodes=0)))
        self.directory = self.processes.directory
        for name in ("hold", "log"):
            (self.directory / name).touch()

    def output(self, *command, **options):
        return output(self.directory, *map(str, command), **options)

    def through(self, port, program, *arguments):
        return clean(f"CONSUL_HTTP_ADDR=127.0.0.1:{port}", need(program), *arguments)

    def running_jobs(self):
        """Their number after each start and end of a `JOB`."""
        return [*accumulate(map(int, (self.directory / "log").read_text().split()))]

    def finish_jobs(self, *programs):
        (self.directory / "hold").unlink()
        for program in programs:
            program.ends_within(HANG_SECONDS)
            self.assertEqual(program.status, 0, program.output)

    def test_curl(self):
        curl = clean(need("curl"), "-q", "--silent", "--show-error", "--fail")
        one, two = (f"http://127.0.0.1:{port}/v1/kv/curl" for port in self.ports)
        self.assertIs(json.loads(self.output(*curl, "-XPUT", "-d", "a=b c", one)), True)
        twice = self.output(*curl, "-w", " %{num_connects};", f"{two}?raw", f"{two}?raw")
        self.assertEqual(twice, "a=b c 1;a=b c 0;")
        # From a pipe, curl waits for "100 Continue", and then sends chunks.
        large = Random(0).randbytes(100_000).hex()
        self.output(*curl, "--expect100-timeout", 2 * HANG_SECONDS, "-T-", one, stdin=large)
        self.assertEqual(self.output(*curl, "--http1.0", f"{two}?raw"), large)
        self.output(*curl, "-XDELETE", one)
        self.assertIn("404", self.output(*curl, two, status=22))

    def test_py_consul(self):
        self.assertEqual(self.output(*python(), HERE / "py_consul.py", *self.ports), "done\n")

    def test_node_js(self):
        """This needs the npm registry."""
        self.output(
            need("npm"), "install", "--prefix=.", "--ignore-scripts", "--no-audit", FROM_NPM
        )
        program = shutil.copy(HERE / "npm_consul.js", self.directory)
        self.assertEqual(self.output(need("node"), program, *self.ports), "done\n")

    def test_consul_kv(self):
        one, two = (self.through(port, "consul", "kv") for port in self.ports)
        self.output(*one, "put", "-flags=42", "cli/a", "1")
        self.output(*one, "put", "cli/d/b", "-", stdin="2")
        fields = dict(map(str.split, self.output(*two, "get", "-detailed", "cli/a").splitlines()))
        self.assertEqual((fields["Flags"], fields["Value"]), ("42", "1"))
        cas = ("put", "-flags=7", "-cas", f"-modify-index={fields['ModifyIndex']}", "cli/a")
        self.output(*one, *cas, "3")
        self.assertIn("CAS failed", self.output(*two, *cas, "4", status=1))
        self.assertEqual(self.output(*two, "get", "-keys", "cli/"), "cli/a\ncli/d/\n")
        self.assertEqual(self.output(*two, "get", "cli//d/b"), "2\n")
        exported = self.output(*two, "export", "cli/")
        self.assertEqual([each["flags"] for each in json.loads(exported)], [7, 0])
        self.output(*one, "delete", "-recurse", "cli/")
        self.assertIn("No key exists", self.output(*two, "get", "cli/a", status=1))
        self.output(*one, "import", "-", stdin=exported)
        self.assertEqual(self.output(*two, "get", "-recurse", "cli/"), "cli/a:3\ncli/d/b:2\n")

    def test_consul_info(self):
        consul = self.through(self.one, "consul")
        self.assertIn("version = 1.7.3", self.output(*consul, "info"))
        self.assertEqual(self.output(*consul, "catalog", "datacenters"), "dc1\n")
        self.assertIn("does not serve", self.output(*consul, "catalog", "nodes", status=1))

    def contend(self, limit):
        """Four jobs all run, *limit* at a time."""
        lock, rest = ("consul", "lock", f"-n={limit}"), (f"lock-{limit}", JOB)
        programs = [
            self.processes.run(self.through(port, *lock, *rest), f"job-{number}")
            for number, port in enumerate(self.ports * 2)
        ]
        eventually("the first jobs", lambda: limit in self.running_jobs())
        impatient = self.through(self.one, *lock, "-timeout=1s", rest[0], "true")
        self.assertIn("timeout", self.output(*impatient, status=1))
        self.finish_jobs(*programs)
        self.assertEqual((len(self.running_jobs()), max(self.running_jobs())), (8, limit))

    def test_consul_lock(self):
        self.contend(1)

    def test_consul_semaphore(self):
        self.contend(2)

    def test_consul_lock_is_lost(self):
        holder = self.processes.run(self.through(self.one, "consul", "lock", "lost", JOB), "job")
        eventually("the job", self.running_jobs)
        (found,) = call(self.two, "GET", "kv/lost/.lock").json()
        call(self.two, "PUT", f"session/destroy/{found['Session']}")
        self.assertTrue(holder.ends_within(HANG_SECONDS))
        self.assertEqual(self.running_jobs(), [1])

    def test_terraform(self):
        """Its state is locked during a run, and split into chunks if it is too large."""
        one, two = (self.through(port, "terraform") for port in self.ports)
        apply = ("apply", "-auto-approve", "-no-color")
        (self.directory / "main.tf").write_text(TERRAFORM % JOB)
        self.output(*one, "init")
        first = self.processes.run((*one, *apply, "-var=text=first"), "terraform")
        eventually("the job", self.running_jobs)
        self.assertIn("Lock Info", self.output(*two, *apply, "-var=text=second", status=1))
        self.finish_jobs(first)
        self.assertEqual(self.output(*two, "output", "-raw", "text"), "first")
        large = Random(0).randbytes(300_000).hex()
        (self.directory / "terraform.tfvars.json").write_text(json.dumps({"text": large}))
        self.output(*two, *apply)
        self.assertIn("chunks", call(self.one, "GET", "kv/terraform/state?raw").json())
        self.assertEqual(self.output(*one, "output", "-raw", "text"), large)
