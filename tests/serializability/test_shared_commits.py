"""Histories in which concurrent calls of ``update`` and ``update_many`` share their commits."""

from functools import partial

from kvtwist.client.kv.updating import batches, updates
from kvtwist.testing.garbage import uncollected
from tests.serializability.runs import HistoryCase
from tests.serializability.teller import Teller, together
from tests.serializability.test_gateways import Run


class HotKeyTeller(Teller):
    """Sends three updates of the same keys at once."""

    async def act(self, place):
        bank = self._banks.at(place)
        await together(*(self._update_many(bank) for _ in range(3)))

    def _some(self, keys, least, most):
        return keys[:most]


class HotKeyRun(Run):
    new_teller = HotKeyTeller

    def _teller(self, seconds, *numbers):
        client = self.client(*numbers, timeout_seconds=seconds)
        return self.new_teller(f"via {numbers}", client, self.banks, self._random)


def exception_before_commit(patch):
    """A function's exception reaches its caller although the value that it saw may never exist."""

    def made(before):
        async def call_functions(batch, records):
            steps, versions = await before(batch, records)
            early = [each for each in steps if each.raised]
            batch.calls = [each for each in batch.calls if each not in [e.call for e in early]]
            for each in early:
                each.call.end(each.raised)
            return [each for each in steps if not each.raised], versions

        return call_functions

    patch.replace(batches._Batch, "call_functions", made)


class SharedCommitTests(HistoryCase):
    def banks_of(self, seed):
        with uncollected():
            run = HotKeyRun(seed)
            run.run(run.work())
            run.network.close()
        return run.banks

    def test_seeds(self):
        self.assert_serializable(2, {"update_many: done": 100, "update_many: shared": 20})

    def only(self, action):
        self.patch(HotKeyRun, "new_teller", staticmethod(partial(Teller, actions=[action])))

    def test_update(self):
        self.only("updates")
        least = {"update: done": 100, "update: shared": 20, "update: shared and raised": 10}
        self.assert_serializable(2, least)

    def test_an_early_exception_of_update_is_found(self):
        self.only("updates")
        self.assert_found(exception_before_commit)

    def test_an_early_exception_of_update_many_is_found(self):
        self.assert_found(exception_before_commit)

    def test_overlapping_keys(self):
        self.only("overlapping_updates")
        self.assert_serializable(2, {"update_many: done": 100, "update_many: shared": 20})

    def test_a_lost_update_is_found(self):
        """A shared commit keeps the first write of each key, and not the last."""

        def made(before):
            return lambda writes: before(writes[::-1])

        self.assert_found(lambda patch: patch.replace(updates, "_without_overwritten", made))
