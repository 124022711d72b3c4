"""What no node could accept is refused before it is sent, and what is accepted stays usable."""

from kvtwist.client import Put
from kvtwist.client.queues.model.layout import ID_BYTES_MAX
from kvtwist.client.queues.scheduling.cron import checked_cron
from kvtwist.client.recipes.arguments import NAME_BYTES_MAX
from kvtwist.errors import ManyFailed, TooLarge
from kvtwist.wire.connection.limits import VALUE_BYTES_MAX_MAX
from tests.client.recipes.case import RecipeCase, simulated, start

LONG_KEY = "k" * (1 << 21)


class EarlyLimitTests(RecipeCase):
    def test_no_node_is_asked(self):
        """No virtual time passes, so nothing can have been sent."""
        value, piece = bytes(VALUE_BYTES_MAX_MAX + 1), bytes(16 << 20)
        for setting, call in (
            ("value_bytes_max", self.kv.put("k", value)),
            ("value_bytes_max", self.kv.compare_and_set("k", value, 1)),
            ("key_bytes_max", self.kv.get(LONG_KEY)),
            ("key_bytes_max", self.kv.delete(LONG_KEY)),
            ("box_bytes_max", self.kv.batch(*[Put(f"{{k}}{at}", piece) for at in range(128)])),
        ):
            error = self.failureResultOf(call, TooLarge).value
            self.assertEqual(error.setting, setting)
            self.assertLess(len(str(error)), 300)

    def test_a_bulk_call_quotes_no_whole_key(self):
        for call in (self.kv.put_many({LONG_KEY: "", "a": ""}), self.kv.get_many([LONG_KEY, "a"])):
            error = self.assertRaises(ManyFailed, self.result, call)
            self.assertEqual(([*error.results], [*error.errors]), (["a"], [LONG_KEY]))
            self.assertLess(len(str(error)), 400)

    def test_cron_expressions(self):
        for text in ("0 3 * * * " + "a/" * 2000, "0 3 * * * " + "a/" * 240, "1," * 10**6):
            self.assertLess(len(str(self.assertRaises(ValueError, checked_cron, text))), 700)
        lists = [",".join(map(str, each)) for each in (range(60), range(24), range(1, 32))]
        checked_cron(
            " ".join([*lists, "jan,feb,mar,apr,may,jun", "0,1,2,3,4,5,6", "Europe/Berlin"])
        )

    @simulated
    async def test_the_longest_name_of_a_queue(self):
        self.assertRaises(ValueError, self.kv.queue, "q" * (NAME_BYTES_MAX + 1))
        queue = self.kv.with_prefix("p" * 1024).queue("q" * NAME_BYTES_MAX)
        id = await queue.put("job", id="i" * ID_BYTES_MAX, delay_seconds=1)
        async with queue.take() as job:
            await job.done(result="result")
        self.assertEqual(await queue.wait(id), b"result")

    @simulated
    async def test_the_longest_key_of_a_lock(self):
        key = "k" * 4096

        async def wait():
            async with self.other.lock(key):
                pass

        async with self.kv.lock(key):
            waiting = start(wait())
            await self.sleep(8)
        await waiting
