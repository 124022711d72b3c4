"""The pytest fixture `kvtwist_cluster`, as users have it."""

from __future__ import annotations

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import Processes, environment

CONFTEST = 'pytest_plugins = ["kvtwist.testing.pytest_plugin"]\n'

TESTS = '''
import pytest
from kvtwist.blocking import Client
from kvtwist.errors import Unavailable

seen = []
clients = []

@pytest.mark.parametrize("name", ["node-1", "node-2"])
def test_a_node_dies(kvtwist_cluster, name):
    """Nothing is lost. The next test has all nodes again, and other keys."""
    with Client(kvtwist_cluster.peers) as kv:
        key = f"{kvtwist_cluster.prefix}key"
        assert kv.get(key) is None
        kv.put(key, name)
        kvtwist_cluster.kill(name)
        assert kv.get(key).value == name.encode()
    seen.append(kvtwist_cluster.peers)

def test_a_node_returns(kvtwist_cluster):
    kvtwist_cluster.kill("node-3")
    kvtwist_cluster.start("node-3")
    with Client(kvtwist_cluster.peers.split(",")[2]) as kv:
        kv.put(kvtwist_cluster.prefix, "value")
    assert seen == [kvtwist_cluster.peers] * 2

@pytest.mark.parametrize("value", [b"first", b"second"])
def test_own_keys(kvtwist_cluster, kvtwist_client, value):
    assert kvtwist_client.count() == 0
    kvtwist_client.put("key", value)
    with Client(kvtwist_cluster.peers) as kv:
        assert kv.get(f"{kvtwist_cluster.prefix}key").value == value
    for earlier in clients:
        with pytest.raises(Unavailable, match="closed"):
            earlier.get("key")
    clients.append(kvtwist_client)

def test_wrong_name(kvtwist_cluster):
    with pytest.raises(ValueError, match="use node-1, node-2 or node-3"):
        kvtwist_cluster.kill("node-4")
'''


class FixtureTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.processes = Processes(nodes=0)
        self.addCleanup(self.processes.close)

    def run_pytest(self, tests: str) -> str:
        """Run pytest in a directory with these tests. Returns its output."""
        (self.processes.directory / "conftest.py").write_text(CONFTEST)
        (self.processes.directory / "test_user.py").write_text(tests)
        done = subprocess.run(
            [sys.executable, "-m", "pytest", "-q"],
            cwd=self.processes.directory,
            env=environment(),
            capture_output=True,
            text=True,
            check=False,
            timeout=200,
        )
        return done.stdout

    def test_cluster(self) -> None:
        """All tests share three nodes, which can be killed and started."""
        self.assertIn("\n6 passed in ", self.run_pytest(TESTS))
