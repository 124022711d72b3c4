"""``kvcli queue metrics`` as a process."""

import signal
from urllib.request import ProxyHandler, build_opener

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import KVCLI, Processes, free_ports


class MetricsTests(SynchronousTestCase):
    def test_it_serves_until_a_signal(self):
        processes = Processes(nodes=1)
        self.addCleanup(processes.close)
        processes.found()
        processes.kvcli("queue", "put", "mail", "hello")
        for number, port in zip((signal.SIGINT, signal.SIGTERM), free_ports(2), strict=True):
            words = (f"--peers={processes.peers}", "queue", "metrics", f"--listen=:{port}")
            server = processes.run((*KVCLI, *words), number.name)
            url = server.wait_for("http://127.0.0.1.*").split()[-1]
            with build_opener(ProxyHandler({})).open(url, timeout=60) as reply:
                self.assertIn(b'{queue="mail",prefix="",state="waiting"} 1\n', reply.read())
            second = processes.run((*KVCLI, *words), f"second-{number.name}")
            self.assertEqual((second.wait(), "another --listen" in second.output), (2, True))
            server.signal(number)
            self.assertEqual((server.wait(), server.output.count("\n")), (-number, 1))
