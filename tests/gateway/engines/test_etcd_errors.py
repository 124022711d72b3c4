"""What the errors of etcd mean."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import EngineUnavailable, Refused
from kvtwist.gateway.engines.etcd.errors import error_of


class ErrorTests(SynchronousTestCase):
    def test_another_member_may_serve_it(self):
        """A learner has code 14 up to etcd 3.5, and code 9 from 3.6 on. It has done nothing."""
        for code, text in (
            (9, "rpc not supported for learner"),
            (14, "rpc not supported for learner"),
            (9, "not leader"),
            (9, "not capable"),
        ):
            for is_write in (False, True):
                error = error_of({"code": code, "message": f"etcdserver: {text}"}, is_write)
                self.assertIsInstance(error, EngineUnavailable, text)

    def test_another_precondition(self):
        error = error_of({"code": 9, "message": "etcdserver: lease already exists"}, True)
        self.assertIsInstance(error, Refused)
