"""Transfers, listings and locks through proxies that die at any step, as the node does."""

from base64 import b64decode
from collections import Counter
from random import Random

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.testing.garbage import uncollected
from kvtwist.testing.network import NetworkQuality
from tests.client.recipes.case import together
from tests.proxies.http.consul.case import Proxy, ProxyCase, op
from tests.seeds import ARE_FIXED, seeds

ACCOUNTS = [f"bank/{number}" for number in range(4)]
ROUNDS = 20


def balance(entry):
    return int(b64decode(entry["Value"]))


class Run(ProxyCase):
    size = 3

    def play(self, seed):
        self.setUp()
        self.random, self.counts, self.holder, self.states = Random(seed), Counter(), None, {}
        self.slow_network(NetworkQuality(0.002, late=0.1, late_seconds=0.03))
        self.proxies, self.unanswered, self.is_over = [self.a, self.b], [], False
        self.result(self.a.txn(*(op("set", key, "100", Flags=100) for key in ACCOUNTS)))
        tasks = [self.transfer, self.transfer, self.audit, self.audit, *[self.lock] * 3]
        self.cluster.network.result_of(together([self.harm(), *map(self.repeat, tasks)]), 600)
        return self.counts

    async def harm(self):
        node = self.random.choice((2, 3))
        for turn in range(ROUNDS):
            await self.sleep(self.random.random() * 0.4)
            victim = self.proxies.pop(self.random.randrange(2))
            self.kill(victim.client)
            self.proxies.append(Proxy(self.new_client()))
            for proxy, waiting in [*self.unanswered]:
                if proxy is victim and not waiting.called:
                    waiting.callback(None)
            if turn == ROUNDS // 2:
                self.cluster.crash(node)
        self.is_over = True

    async def repeat(self, task):
        while not self.is_over:
            await task()
            await self.sleep(self.random.random() * 0.05)

    def send(self, *request):
        """``None`` unless it succeeds."""
        proxy, waiting = self.random.choice(self.proxies), Deferred()
        self.unanswered.append((proxy, waiting))
        proxy.send(*request).addCallback(
            lambda reply: waiting.called or waiting.callback(reply if reply.status == 200 else None)
        )
        return waiting

    async def transfer(self):
        keys = self.random.sample(ACCOUNTS, 2)
        if read := await self.send("PUT", "txn", [op("get", key) for key in keys]):
            operations = []
            for each, delta in zip(read.json["Results"], (1, -1), strict=True):
                entry = each["KV"]
                new = balance(entry) + delta
                operations.append(
                    op("cas", entry["Key"], str(new), Flags=new, Index=entry["ModifyIndex"])
                )
            if await self.send("PUT", "txn", operations):
                self.counts["transfer"] += 1

    async def audit(self):
        if listing := await self.send("GET", "kv/bank/?recurse"):
            balances = [*map(balance, listing.json)]
            self.assertEqual(sum(balances), 400)
            self.assertEqual([each["Flags"] for each in listing.json], balances)
            self.assertEqual(self.states.setdefault(listing.index, listing.body), listing.body)
            self.counts["audit"] += 1

    async def lock(self):
        fields = {"LockDelay": "10ms", "Behavior": self.random.choice(("release", "delete"))}
        if not (created := await self.send("PUT", "session/create", fields)):
            return
        name = created.json["ID"]
        if (taken := await self.send("PUT", f"kv/lock?acquire={name}")) and taken.json:
            self.assertIsNone(self.holder)
            self.holder = name
            await self.send("PUT", "kv/lock")
            if read := await self.send("GET", "kv/lock"):
                self.assertEqual(read.json[0].get("Session"), name)
            self.holder = None
            self.counts["lock"] += 1
            if self.random.random() < 0.5:
                await self.send("PUT", f"kv/lock?release={name}")
        while not await self.send("PUT", f"session/destroy/{name}"):
            pass
        if read := await self.send("GET", "kv/lock"):
            self.assertNotEqual(read.json[0].get("Session"), name)


class FaultTests(SynchronousTestCase):
    def test_seeds(self):
        counts = Counter()
        for seed in seeds(2):
            with uncollected():
                try:
                    counts += Run().play(seed)
                except Exception as error:
                    raise AssertionError(f"seed {seed}: {error}") from error
        if ARE_FIXED:
            self.assertGreater(
                min(counts[each] for each in ("transfer", "audit", "lock")), 8, counts
            )
