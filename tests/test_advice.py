"""The advice after an unknown outcome is true, and the same everywhere."""

import re
from pathlib import Path
from random import Random

from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

import kvtwist
from kvtwist.cli.run import explain
from kvtwist.client import Client, Condition, Increment, Put
from kvtwist.errors import OutcomeUnknown
from kvtwist.proxies.http.consul import replies
from kvtwist.proxies.redis import error_replies
from kvtwist.testing import SimulatedCluster
from kvtwist.wire.codecs.error_codec import read_error


def increment(client):
    return client.increment("balance", 30)


def compare_and_set(client):
    return client.compare_and_set("balance", "30", 0)


def deposit(client):
    marker = Put("payment:1", "")
    return client.transaction(Increment("balance", 30), marker, when=[Condition("payment:1", 0)])


class LateWriteTests(SynchronousTestCase):
    """The network holds a write back until its caller has given up, and the key has been read."""

    def balances(self, write, then):
        """The final values of several runs."""
        return {self.balance(seed, write, then) for seed in range(6)}

    def balance(self, seed, write, then):
        with SimulatedCluster(nodes=3, seed=seed, groups="each") as cluster:
            # The reader has its own machine, which the cut does not reach.
            later = Client(
                cluster._network.boot("127.0.1.2"), cluster.addresses, random=Random(seed).random
            )
            client = cluster.client()
            for key in ("balance", "payment:1"):  # opens the sessions
                cluster.run(client.increment(key))
                cluster.run(client.delete(key))
            writing = write(client)
            cluster.cut("client")
            error = self.assertRaises(OutcomeUnknown, cluster.run, writing)
            self.assertIn("may still be applied after you have read the key", error.advice)
            self.assertIsNone(cluster.run(later.get("balance")))
            if then is not None:
                cluster.run(then(later))
            cluster.mend()
            cluster.advance(10)
            record = cluster.run(later.get("balance"))
            return record.value if record else b"never applied"

    def test_it_is_applied_after_the_read(self):
        for write in (increment, compare_and_set, deposit):
            self.assertEqual(self.balances(write, None), {b"30"})

    def test_a_repetition_without_a_condition_counts_twice(self):
        self.assertEqual(self.balances(increment, increment), {b"60"})

    def test_a_condition_lets_one_attempt_succeed(self):
        self.assertEqual(self.balances(deposit, deposit), {b"30"})

    def test_a_plain_put_overwrites_a_newer_value(self):
        late = self.balances(
            lambda client: client.put("balance", "30"), lambda client: client.put("balance", "31")
        )
        self.assertEqual(late, {b"30"})


class TextTests(SynchronousTestCase):
    def test_kvcli_and_the_proxies_add_the_advice(self):
        fact = "a majority did not confirm the write in time"
        error = read_error(b"OUTCOME_UNKNOWN", fact.encode())
        self.assertEqual(str(error), fact)
        for shown in (
            explain(error),
            str(error_replies.error_of(Failure(error), lambda text: None)),
            replies.of_error(error).body.decode(),
        ):
            self.assertIn(f"{fact}: {OutcomeUnknown().advice}", shown)

    def test_no_message_advises_a_read(self):
        advising = re.compile(r"read the key to\b|unknown: see ")
        files = Path(kvtwist.__file__).parent.rglob("*.py")
        found = [file.name for file in files if advising.search(file.read_text())]
        self.assertEqual(found, [])
