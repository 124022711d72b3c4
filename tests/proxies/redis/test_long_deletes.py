"""A ``DEL`` of more keys than a transaction holds is split, and no other is."""

from unittest import mock

from twisted.logger import capturedLogs

from kvtwist.proxies.redis import keyspace
from tests.proxies.redis.replies import NULL_ARRAY
from tests.proxies.redis.simulated import ProxyTestCase

NAMES = [f"k{number}" for number in range(1025)]
TOO_MANY = "-ERR nothing was changed: a command, transaction or script has at most 1,024 keys"


class LongDeleteTests(ProxyTestCase):
    def setUp(self):
        super().setUp()
        self.patch(keyspace, "PIECE_KEYS", 400)
        self.assert_dialogue(("MSET k0 v k500 v k1024 v other v", "+OK"))

    def test_each_key_counts_once(self):
        self.assert_dialogue((["DEL", *NAMES, "k0"], 3), ("KEYS *", [b"other"]))
        self.assert_dialogue((["UNLINK", "other", *NAMES, "other"], 1), ("DBSIZE", 0))

    def test_repeated_keys_do_not_split_it(self):
        """A key that is too long fails all others."""
        self.assert_dialogue(
            (["DEL", *NAMES[:1023], *NAMES[:5], "k" * 5000], "-ERR nothing was changed"),
            ("DBSIZE", 4),
        )

    def test_in_a_pipeline(self):
        commands = *["INCR k1"] * 8, ["DEL", *NAMES], "INCR k1"
        self.assertEqual(self.wait(self.caller.pipeline(*commands)), [*range(1, 9), 4, 1])

    def test_not_in_a_transaction_or_script(self):
        script = "return redis.call('del', unpack(KEYS))"
        self.assert_dialogue(("MULTI", "+OK"), (["DEL", *NAMES], "+QUEUED"), ("EXEC", TOO_MANY))
        self.assert_dialogue((["EVAL", script, len(NAMES), *NAMES], TOO_MANY), ("DBSIZE", 4))

    def test_a_watch_notices_only_what_was_deleted(self):
        for watched, deleted, reply in ("k500", 3, NULL_ARRAY), ("k500 other", 0, []):
            commands = f"WATCH {watched}", ["DEL", *NAMES], "MULTI", "EXEC"
            self.assertEqual(self.wait(self.caller.pipeline(*commands))[1::2], [deleted, reply])

    def test_a_refused_key_ends_it_after_its_piece(self):
        with capturedLogs():
            self.assertRegex(self.ask(["DEL", "k" * 5000, *NAMES]), "^-UNKNOWN .*only some keys")
        self.assert_dialogue(("KEYS *", [b"k1024", b"k500", b"other"]))

    def test_an_outage_after_the_first_piece(self):
        client = self.proxy._client
        delete_many = client.delete_many

        async def delete_and_kill(keys):
            existed = await delete_many(keys)
            self.cluster.nodes[0].kill()
            return existed

        with capturedLogs(), mock.patch.object(client, "delete_many", delete_and_kill):
            self.assertRegex(self.ask(["DEL", *NAMES]), "^-UNKNOWN .*only some keys")
            self.assert_dialogue((["DEL", *NAMES], "-NOTDONE"))
