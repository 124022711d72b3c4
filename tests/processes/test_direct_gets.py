"""Recent gets on the caller's thread, at real nodes."""

import subprocess
import sys
from shutil import rmtree
from signal import SIGCONT, SIGSTOP

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import blocking
from kvtwist.blocking import direct_gets
from kvtwist.errors import Forbidden, Unavailable
from kvtwist.testing.processes import TWISTD, Processes
from tests.certificates import Certificates
from tests.client.test_direct_gets import FORKS, HASTE, PLACES, WARM, DirectHelpers, sockets
from tests.client.test_lifetime import START
from tests.releases import RELEASES, command


class SecureNodeTests(DirectHelpers, SynchronousTestCase):
    def setUp(self):
        self.processes, certificates = Processes(1), Certificates()
        certificates.directory = certificates.directory.resolve()  # the node runs elsewhere
        self.addCleanup(rmtree, certificates.directory)
        self.addCleanup(self.processes.close)
        self.processes.options = (f"--cert={certificates.node('node-1')}",)
        self.processes.found()
        self.cert = certificates.client(write=(b"k", b"large"))
        options = {"cert": self.cert, "timeout_seconds": 20}
        self.direct = blocking.Client(self.processes.peers, consistency="recent", **options)
        self.addCleanup(self.direct.close)
        self.direct.put("key", "value")
        self.warm()

    def test_a_value_of_many_tls_records_and_a_forbidden_key(self):
        self.patch(direct_gets, "ANSWER_SECONDS", 5.0)  # for a busy machine
        self.direct.put("key", large := bytes(range(256)) * 4000)
        record, was_handed_over = self.handed_over(lambda: self.direct.get("key"))
        self.assertEqual((record.value == large, was_handed_over), (True, False))
        self.assertRaises(Forbidden, self.direct.get, "other")

    def test_a_fork_at_any_line(self):
        warm = WARM % f"{HASTE}os.environ['KVTWIST_CERT'] = {str(self.cert)!r}"
        program = START + warm + PLACES + FORKS % "os.fork()"
        command = sys.executable, "-c", program, self.processes.peers
        ended = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
        self.assertEqual((ended.stdout, ended.stderr), ("True\n", ""))

    def test_a_frozen_node(self):
        self.processes.nodes[1].signal(SIGSTOP)
        self.assertRaises(Unavailable, self.direct.with_timeout(2).get, "key")
        self.assertEqual(sockets(), [])
        self.processes.nodes[1].signal(SIGCONT)
        self.assertEqual(self.direct.get("key").value, b"value")


class ReleasedNodeTests(DirectHelpers, SynchronousTestCase):
    def test_a_node_without_recent_reads_answers(self):
        self.patch(direct_gets, "ANSWER_SECONDS", 5.0)  # for a busy machine
        processes = Processes(1)
        self.addCleanup(processes.close)
        options = processes.command(1)[len(TWISTD) :]
        processes.run((*command(RELEASES["0.9.0"], "twistd"), *options), "old").wait_for(
            "cluster version is"
        )
        self.direct = blocking.Client(processes.peers, consistency="recent", timeout_seconds=20)
        self.addCleanup(self.direct.close)
        self.direct.put("key", "value")
        self.assertIn(b'"0.9.0"', processes.kvcli("--json", "status").stdout)
        self.warm()
        record, was_handed_over = self.handed_over(lambda: self.direct.get("key"))
        self.assertEqual((record.value, was_handed_over), (b"value", False))
        self.assertEqual(self.direct.get_many(["key"]), {"key": record})
