"""kvtwist on a Python without rocksdict, named by ``NEWEST_PYTHON``. It needs the package index.

CI's stage ``newest-python`` runs it; ``make test-all`` does not, because it has no such Python.
"""

import os
import subprocess
import tempfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.chaos.cluster import Cluster
from tests.packaging.test_install import _run, copy_sources
from tests.processes.nodes import free_ports

PROGRAM = """
import asyncio, sys
from kvtwist import aio, blocking

with blocking.Client(sys.argv[1], timeout_seconds=60) as kv:
    kv.queue("q").put("job")
    with kv.queue("q").take() as job, kv.mirror("a") as mirror:
        print(job.value, mirror["a"])

async def main():
    async with aio.Client(sys.argv[1], timeout_seconds=60) as kv:
        async with kv.lock("l", ttl_seconds=60) as held:
            print(held.token > 0)

asyncio.run(main())
"""


class NewestPythonTests(SynchronousTestCase):
    def test_plain_install(self):
        directory = tempfile.TemporaryDirectory(prefix="kvtwist-newest-")
        self.addCleanup(directory.cleanup)
        top = Path(directory.name)
        scripts, work = top / "bin", top / "work"
        work.mkdir()
        _run([os.environ["NEWEST_PYTHON"], "-m", "venv", top], top)
        _run([scripts / "pip", "install", "--no-compile", copy_sources(top / "copy")], top)

        cluster = Cluster(1, None, ())  # of the tests' own Python
        self.addCleanup(cluster.close)
        cluster.found()
        kvcli = [scripts / "kvcli", f"--peers={cluster.peers[0]}", "--timeout=60"]
        _run([*kvcli, "put", "a", "1"], work)
        self.assertEqual(_run([*kvcli, "get", "a"], work), "1\n")
        program = [scripts / "python", "-Wdefault", "-c", PROGRAM, cluster.peers[0]]
        self.assertEqual(_run(program, work), "b'job' b'1'\nTrue\n")
        _run([*kvcli, "backup", top / "backup"], work)
        self.assertIn("is sound", _run([*kvcli, "check", top / "backup"], work))

        (port,) = free_ports(1)
        node = [scripts / "twistd", "-n", "kvnode", "--id=node-1", f"--addr=:{port}"]
        for command in (node, [*kvcli, "local"], [*kvcli, "restore", top / "backup", "--id=a"]):
            error = self.assertRaises(AssertionError, _run, command, work)
            self.assertRegex(str(error), r"with \d:\n.*needs rocksdict.*Python 3.14.*\n\Z")
        self.assertEqual([*work.iterdir()], [])

        with subprocess.Popen(
            [*node, "--memory"], cwd=work, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        ) as process:
            try:
                kvcli[1] = f"--peers=:{port}"
                _run([*kvcli, "put", "b", "2"], work)
                self.assertEqual(_run([*kvcli, "get", "b"], work), "2\n")
            finally:
                process.kill()
