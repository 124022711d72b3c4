"""A leader that is behind refuses writes. `tests.client.sending.test_overload` has the rates."""

from kvtwist.errors import Overloaded
from kvtwist.node.replication.log.backlog import WRITES_MIN
from kvtwist.wire.commands import Delete, OpenSession, Put, Touch
from kvtwist.wire.request_id import pack_request_id
from tests.durable import DurableCase


class SheddingTests(DurableCase):
    partitions = 1

    def send(self, command, key, **arguments):
        asked = self.client.ask(self.cluster.addresses[0], command, {"key": key, **arguments}, 5.0)
        self.cluster.run(0.001)
        return asked

    def fall_behind(self, count):
        self.put("lock", "held")
        self.cluster.disks[1].stalled_until = self.cluster.network.clock.now + 1.0
        waiting = [self.send(Put, b"early", value=b"") for _ in range(count)]
        self.cluster.run(0.4)
        return waiting

    def test_only_later_writes_are_refused(self):
        waiting = self.fall_behind(2 * WRITES_MIN)
        self.assertRaises(Overloaded, self.result, self.send(Put, b"late", value=b""))
        waiting += [self.send(Touch, b"lock", ttl_ms=9000), self.client.put("retried", "v")]
        waiting.append(self.send(Delete, b"lock"))
        for each in waiting:
            self.result(each)
        self.assertEqual((self.get("late"), self.get("retried")), (None, b"v"))

    def test_a_retry_gets_its_stored_answer(self):
        self.put("connected", "")
        opened = self.result(self.send(OpenSession, b"k", idle_ms=60_000))
        request_id = pack_request_id(opened["generation"], opened["session"], 0, 0)
        first = self.result(self.send(Put, b"k", value=b"", request_id=request_id))
        self.fall_behind(2 * WRITES_MIN)
        self.assertEqual(self.result(self.send(Put, b"k", value=b"", request_id=request_id)), first)

    def test_a_short_queue_is_no_overload(self):
        self.fall_behind(WRITES_MIN - 1)
        self.result(self.send(Put, b"late", value=b"v"))
        self.assertEqual(self.get("late"), b"v")
