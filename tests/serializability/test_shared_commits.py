"""Histories in which concurrent calls of ``update_many`` share their commits."""

from functools import partial

from kvtwist.client.updating import updates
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


class SharedCommitTests(HistoryCase):
    def banks_of(self, seed):
        with uncollected():
            run = HotKeyRun(seed)
            run.run(run.work())
            run.network.close()
        return run.banks

    def test_seeds(self):
        self.assert_serializable(2, {"update_many: done": 100, "update_many: shared": 20})

    def test_overlapping_keys(self):
        teller = partial(Teller, actions=["overlapping_updates"])
        self.patch(HotKeyRun, "new_teller", staticmethod(teller))
        self.assert_serializable(2, {"update_many: done": 100, "update_many: shared": 20})

    def test_a_lost_update_is_found(self):
        """A shared commit keeps the first write of each key, and not the last."""

        def made(before):
            return lambda writes: before(writes[::-1])

        self.assert_found(lambda patch: patch.replace(updates, "_without_overwritten", made))
