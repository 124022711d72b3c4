"""The proxy answers as Redis does."""

from contextlib import closing

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.processes.redis.differential import compare
from tests.processes.redis.servers import Caller, started


class DifferentialTests(SynchronousTestCase):
    def test_some_seeds(self):
        servers = started(self)
        ports = servers.proxy()[0], servers.redis()
        with closing(Caller(ports[1])) as redis:
            if b"redis_version:7.0." not in redis("INFO server"):
                raise SkipTest("needs Redis 7.0: other releases word some errors differently")
        for seed in (1, 2, 3):
            self.assertGreater(compare(ports, seed, 500), 1000)
        compare(ports, 44, 60)  # a script sets and renames a watched key
