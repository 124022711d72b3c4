"""A program whose process is frozen between its calls, and copied from memory snapshots.

All instances increment one counter, so two equal results mean that a write got another's answer.
"""

from random import Random

from kvtwist.client import Client
from kvtwist.errors import NotDone, OutcomeUnknown
from tests.simulation.memory_snapshots import Busy, copy_process

KEY = b"serverless"
INSTANCES_MAX = 4
TIMEOUT_SECONDS = 2.0


class Serverless:
    def __init__(self, seed, network, history, peers):
        self._network = network
        self._history = history
        self._peers = peers
        self._random = Random(f"serverless {seed}")
        self._hosts = []
        self._numbers = set()

    def start(self):
        host, peers = self._network.boot(self._next_ip()), [*map(str, self._peers)]
        options = {"timeout_seconds": TIMEOUT_SECONDS, "random": self._random.random}
        self._begin(host, Client(host, peers, insecure=True, **options))

    def stop(self):
        for host in self._hosts:
            host.die("reset")

    def _next_ip(self):
        return f"10.0.20.{len(self._hosts) + 1}"

    def _begin(self, host, client):
        self._hosts.append(host)
        self._invoke(host, client)

    def _invoke(self, host, client):
        call = client.increment(KEY)
        call.addCallbacks(self._check, lambda failure: failure.trap(NotDone, OutcomeUnknown))
        call.addErrback(self._history.is_bug)
        call.addCallback(lambda _: self._idle(host, client))
        host.thaw()

    def _check(self, counted):
        assert counted.number not in self._numbers, f"two increments have returned {counted}"
        self._numbers.add(counted.number)

    def _idle(self, host, client):
        seconds = self._random.uniform(0.05, 0.5)
        if self._random.random() < 0.1:
            self._network.counts["frozen instances"] += 1
            host.freeze()
            seconds = self._random.uniform(0.5, 7.0)
        self._network.clock.after(seconds, lambda _: self._resume(host, client))

    def _resume(self, host, client):
        if host.is_alive:
            if len(self._hosts) < INSTANCES_MAX and self._numbers and not host.is_frozen:
                self._copy(host, client)
            self._invoke(host, client)

    def _copy(self, host, client):
        random = self._random
        step, is_told = random.choice((0.0, 60.0)), random.random() < 0.3
        try:
            copied = copy_process(host, client, self._next_ip(), [random], step, is_told)
        except Busy:
            return
        self._network.counts["copied instances"] += 1
        self._begin(*copied)
