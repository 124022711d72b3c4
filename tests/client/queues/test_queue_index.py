"""``delete_prefix`` removes its queues from the index, unless they are still in use."""

from twisted.internet.defer import fail

from kvtwist.client.kv.kv import KV
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.errors import ManyFailed, OutcomeUnknown, Unavailable
from tests.certificates import Certificates
from tests.cli.data.test_import import ClusterCommandTestCase
from tests.client.recipes.case import RecipeCase, simulated
from tests.durable import DurableCluster


class IndexTests(RecipeCase):
    @simulated
    async def test_nothing_of_a_tenant_stays(self):
        await self.kv.queue("tenant:8:mail").put("")
        await self.kv.put(INDEX_PREFIX + b"tenant:7:no queue", "")
        before = await self.kv.count()
        for view, prefix in ((self.kv, "tenant:7:"), (self.kv.with_prefix("tenant:"), "7:")):
            await self.kv.with_prefix("tenant:7:").queue("mail").put("")
            count = await view.count(prefix)
            self.assertEqual(await view.delete_prefix(prefix, helper_keys=True), count)
            self.assertEqual(await self.kv.count(), before)

    @simulated
    async def test_a_queue_that_keeps_jobs_stays(self):
        await self.kv.queue("q").put("")
        for prefix, helper_keys in (
            ("q", False),
            ("q:kvtwist-queue{q}:~", True),
            ("q" * 4096, True),
        ):
            self.assertEqual(await self.kv.delete_prefix(prefix, helper_keys=helper_keys), 0)
            self.assertEqual(await self.kv.count(INDEX_PREFIX), 1)

    @simulated
    async def test_a_job_at_any_time_is_listed(self):
        for jobs in (self.kv.queue("q"), self.other.queue("q")):
            for seconds in (0.05, 0.09, 0.11, 1):
                await self.sleep(1)
                await jobs.put("old")
                deleting = self.kv.delete_prefix("q", helper_keys=True)
                await self.sleep(seconds)
                await jobs.put("new")
                await deleting
                self.assertEqual((await jobs.count(), await self.kv.count(INDEX_PREFIX)), (1, 1))

    @simulated
    async def test_a_second_call_finishes_it(self):
        def fails(client, keys):
            if keys[0].startswith(INDEX_PREFIX):
                return fail(ManyFailed(errors={keys[0]: Unavailable("down")}))
            return delete_many(client, keys)

        await self.kv.queue("q").put("")
        delete_many, patch = KV.delete_many, self.patch(KV, "delete_many", fails)
        with self.assertRaises(OutcomeUnknown):
            await self.kv.delete_prefix("q", helper_keys=True)
        patch.restore()
        self.assertEqual(
            (await self.kv.delete_prefix("q", helper_keys=True), await self.kv.count()), (0, 0)
        )

    def test_limited_certificates(self):
        cluster = DurableCluster(1, 4)
        certificates = cluster.certificates = Certificates()
        cluster.start_node(1)
        cluster.run(2)
        admin, wait = cluster.client(), cluster.network.result_of

        def left_by(name, reading, writing):
            jobs = admin.queue(name)
            wait(jobs.put(""))
            wait(wait(jobs.take().take()).done())
            limited = cluster.client(cert=certificates.client(reading, writing))
            wait(limited.delete_prefix(name, helper_keys=True))
            return wait(admin.count(INDEX_PREFIX + name))

        self.assertEqual(left_by(b"own", (), (b"own",)), 0)
        self.assertEqual(left_by(b"read", (b"read",), ()), 1)


class CommandTests(ClusterCommandTestCase):
    def test_kvcli_delete(self):
        client, wait = self.cluster.client(), self.cluster.network.result_of
        wait(client.queue("q").put(""))
        count = wait(client.count("q:"))
        for flag in ("--yes", "--dry-run"):
            self.assertIn(
                "--no-helper-keys to spare", self.command("delete", "--prefix=q:", flag)[2]
            )
        self.assertEqual(
            self.command("delete", "--prefix=q:", "--helper-keys", "--yes")[1],
            f"{count} keys deleted\n",
        )
        self.assertEqual(wait(client.count()), 0)
