"""A program that abandons writes behind a relay that stalls, and then writes their keys again.

Only it writes its keys, and it numbers the values. So no read may find a lower number than that of
the key's last acknowledged write.
"""

from itertools import count
from random import Random

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionLost
from twisted.internet.task import deferLater

from kvtwist.client import Client, Put
from kvtwist.errors import KvtwistError
from tests.simulation.relay import StalledRelay

KEYS = (b"impatient:1", b"impatient:2")


class ImpatientWriter:
    def __init__(self, seed, network, history, peers):
        self._network = network
        self._history = history
        self._peers = [*map(str, peers)]
        self._random = Random(f"impatient {seed}")
        self._numbers = count(1)
        self._acknowledged = dict.fromkeys(KEYS, 0)
        self._host = None

    def start(self):
        self._host = self._network.boot("10.0.21.1")
        options = {"timeout_seconds": 1.0, "random": self._random.random}
        self._client = Client(self._host, self._peers, insecure=True, **options)
        Deferred.fromCoroutine(self._run()).addErrback(self._history.is_bug)

    def stop(self):
        if self._host is not None:
            self._host.die("reset")

    async def _run(self):
        random = self._random
        while True:
            await self._write()
            relay, writing = StalledRelay(self._host), self._write()
            if random.random() < 0.7:
                self._host.callLater(random.uniform(0, 0.1), writing.cancel)
            await writing
            for end in [*self._host.transports] if random.random() < 0.7 else ():
                end.close(ConnectionLost())
            await self._write()
            relay.deliver()
            await deferLater(self._host, 0.2)
            for key in KEYS:
                await self._client.get(key).addCallback(self._check, key).addErrback(_expected)

    def _write(self):
        client, number, key = self._client, next(self._numbers), self._random.choice(KEYS)
        keys, call = self._random.choice(
            (
                ([key], lambda value: client.put(key, value)),
                ([key], lambda value: client.delete(key)),
                ([key], lambda value: client.batch(Put(key, value))),
                (KEYS, lambda value: client.put_many(dict.fromkeys(KEYS, value))),
            )
        )
        writing = call(str(number))
        writing.addCallback(lambda _: self._acknowledged.update(dict.fromkeys(keys, number)))
        return writing.addErrback(_expected)

    def _check(self, record, key):
        latest = self._acknowledged[key]
        assert record is None or int(record.value) >= latest, (
            f"the abandoned write {int(record.value)} of {key!r} has undone write {latest}"
        )


def _expected(failure):
    failure.trap(KvtwistError, CancelledError)
