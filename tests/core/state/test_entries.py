"""An entry of a shared log finds its partition, or is refused."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.ring import partition_of
from kvtwist.core.state.commands import Advance, SetGeneration, SinglePut, encode
from kvtwist.core.state.entries import encode_shared, route
from kvtwist.core.state.fields import MalformedBytes

PUT = SinglePut(1, 1, 1, 1, 1, b"key", b"value", 0)
OWN = partition_of(b"key", 4)


def addressed(command, number):
    return encode_shared(Advance(1), number)[:4] + encode(command)


class RouteTests(SynchronousTestCase):
    def test_found(self):
        for data in (encode_shared(PUT, OWN), addressed(PUT, OWN), addressed(Advance(1), OWN)):
            self.assertEqual(route(data, 4)[1], OWN)

    def test_refused(self):
        for data in (
            addressed(PUT, (OWN + 1) % 4),
            addressed(SetGeneration(1, 1, 2), 1),
            addressed(Advance(1), 4),
            encode(Advance(1)),
        ):
            self.assertRaises(MalformedBytes, route, data, 4)
