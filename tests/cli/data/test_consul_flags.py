"""Consul's flags survive ``kvcli import`` and ``export``, as the HTTP proxy sees them."""

import json

from twisted.internet.defer import Deferred, fail, succeed

from kvtwist.cli.data import live_export
from kvtwist.client import Client
from kvtwist.errors import Forbidden, ManyFailed, Unavailable
from tests.cli.data.test_import import ClusterCommandTestCase
from tests.cli.data.test_undo import backup_of, state_of
from tests.cluster import CLIENT_IP
from tests.proxies.http.consul.case import Proxy

FLAGS = 2**64 - 1


def consul_export(key="v/lock", flags=FLAGS):
    return json.dumps([{"key": key, "flags": flags, "value": "eA=="}])


class FlagTests(ClusterCommandTestCase):
    def setUp(self):
        super().setUp()
        self.kv = Client(self.cluster.network.host(CLIENT_IP), "10.0.0.1:8001", insecure=True)

    def result(self, coroutine):
        return self.cluster.network.result_of(Deferred.fromCoroutine(coroutine))

    def import_(self, text, *options):
        return self.command("import", "--format=consul", *options, text=text)

    def backup(self):
        async def read():
            return [each async for each in self.kv.scan("")]

        state = state_of({})
        for each in self.result(read()):
            state.revision = max(state.revision, each.version)
            state.put(each.key, (each.value, each.version, 0))
        return backup_of(state)

    def test_import_and_undo(self):
        """A sidecar sorts before or after its key, and its place depends on the hash tag."""
        for prefix, key, meta in (
            ("", "v/lock", "kvhttp:"),
            ("a/", "lock", "z/"),
            ("{t}:", "lock", "kvhttp:"),
            ("", "b{u}", "kvhttp:"),
        ):
            proxy = Proxy(self.kv, prefix=prefix.encode(), meta_prefix=meta.encode())
            options = [f"--meta-prefix={meta}"] * (meta != "kvhttp:")
            said = self.import_(consul_export(key), f"--prefix={prefix}", *options)
            self.assertEqual(said[:2], (0, "1 key written\n"))
            self.assertRegex(said[2], "same hash tag" if "{" in prefix else r"\A\Z")
            self.assertEqual(self.result(proxy.entry(key, "Value", "Flags")), ("eA==", FLAGS))
            lines = self.kvcli("export", "--from=-", prefix + key, *options, stdin=self.backup())[1]
            self.command("delete", prefix + key)
            self.assertEqual(self.command("import", "--missing", *options, text=lines)[2], "")
            self.assertEqual(self.result(proxy.entry(key, "Value", "Flags")), ("eA==", FLAGS))

    def test_a_live_export_has_the_lines_of_a_backup(self):
        self.patch(live_export, "PAGE_KEYS", 2)
        for prefix, meta in (("a/", "kvhttp:"), ("b/", "z/"), ("{t}:", "kvhttp:"), ("c{u}", "z/")):
            own = prefix if prefix.startswith("{") else ""
            proxy = Proxy(self.kv, prefix=own.encode(), meta_prefix=meta.encode())
            for name, flags in (("lock", FLAGS), ("plain", 0), ("void", 7)):
                self.result(proxy.put(f"{prefix.removeprefix(own)}{name}?flags={flags}"))
            self.command("put", f"{prefix}void", "native")
            options = prefix, f"--meta-prefix={meta}"
            saved = self.kvcli("export", "--from=-", *options, stdin=self.backup())[1]
            for more in ([], ["--snapshot"]):
                code, out, err = self.command("export", *options, *more)
                self.assertEqual((code, out.splitlines(), err), (0, sorted(saved.splitlines()), ""))
            found = [json.loads(line).get("consul_flags") for line in out.splitlines()]
            self.assertEqual(found, [str(FLAGS), None, None])

    def test_an_export_that_fails_halfway_is_not_imported(self):
        self.result(Proxy(self.kv).put("a?flags=1"))
        self.command("put", "b", "1")
        self.patch(live_export, "PAGE_KEYS", 1)
        answers = [succeed({}), fail(ManyFailed(errors={b"b": Unavailable("no leader")}))]
        self.patch(Client, "get_many", lambda *_: answers.pop(0))
        code, lines, _ = self.command("export")
        self.assertEqual((code, lines.count("\n")), (3, 2))
        code, _, err = self.command("import", "--prefix=copy:", text=lines)
        self.assertEqual((code, self.command("count", "copy:")[1]), (2, "0\n"))
        self.assertIn("has failed", err)

    def test_an_export_without_the_right_to_read_flags(self):
        self.command("put", "a", "1")
        scan = Client.scan

        def restricted(client, prefix, **options):
            if prefix != b"a":
                raise Forbidden("no right")
            return scan(client, prefix, **options)

        self.patch(Client, "scan", restricted)
        code, out, err = self.command("export", "a")
        self.assertEqual((code, json.loads(out)["value"], err), (0, "1", ""))
        self.assertEqual(self.command("export", "a", "--meta-prefix=kvhttp:")[:2], (4, ""))

    def export_while_rewritten(self, *options):
        proxy, get_many = Proxy(self.kv), Client.get_many
        self.result(proxy.put("a?flags=1"))

        async def overtaken(*arguments):
            patch.restore()
            await proxy.put("a?flags=2")
            return await get_many(*arguments)

        patch = self.patch(Client, "get_many", overtaken)
        return self.command("export", "a", *options)

    def test_a_key_that_is_rewritten_during_its_page(self):
        said = self.export_while_rewritten()
        self.assertEqual(said, self.command("export", "a"))

    def test_a_snapshot_keeps_the_old_value_and_warns(self):
        code, out, err = self.export_while_rewritten("--snapshot")
        self.assertLess(json.loads(out)["version"], self.result(self.get("a")).version)
        self.assertEqual((code, err.count("flags may be newer")), (0, 1))

    async def get(self, key):
        return await self.kv.get(key)

    def test_locks_and_void_flags_in_a_backup(self):
        proxy = Proxy(self.kv, prefix=b"{t}")
        for behavior in ("release", "delete"):
            session = self.result(proxy.session(Behavior=behavior))
            self.result(proxy.put(f"v/{behavior}?flags=7&acquire={session}"))
        self.result(proxy.put("v/void?flags=7"))
        self.command("put", "{t}v/void", "native")

        def export(*options):
            _, out, err = self.kvcli("export", "--from=-", "{t}v/", *options, stdin=self.backup())
            return {x["key"]: x.get("consul_flags") for x in map(json.loads, out.splitlines())}, err

        found, err = export()
        self.assertEqual(found, {"{t}v/release": "7", "{t}v/void": None})
        self.assertRegex(err, r"2 keys from .*\n.*1 of locks")
        self.assertEqual(export("--helper-keys")[0], found | {"{t}v/delete": "7"})

    def test_missing_spares_a_key_that_is_written_meanwhile(self):
        proxy, batch = Proxy(self.kv), Client.batch

        async def overtaken(*arguments, **options):
            patch.restore()
            await proxy.put("v/lock?flags=1")
            return await batch(*arguments, **options)

        patch = self.patch(Client, "batch", overtaken)
        self.assertIn("1 skipped", self.import_(consul_export(), "--missing")[1])
        self.assertEqual(self.result(proxy.entry("v/lock", "Flags")), (1,))

    def test_flags_that_cannot_be_stored(self):
        self.patch(Client, "batch", lambda *_, **__: fail(Forbidden("no right")))
        for key, flags in (("a", 1), ("b{", 1), ("c", -1), ("d", 2**64), ("f", "²")):
            code, _, err = self.import_(consul_export(key, flags))
            self.assertEqual((code, self.command("get", key)[0]), (4 if key == "a" else 2, 1))
            self.assertIn("--allow=lost-flags", err)
            code, _, _ = self.import_(consul_export(key, flags), "--allow=lost-flags")
            self.assertEqual((code, self.command("get", key)[1]), (0, "x\n"))

    def test_bad_options(self):
        for words in (("import", "--meta-prefix="), ("export", "--meta-prefix={m}")):
            code, _, err = self.command(*words)
            self.assertEqual(code, 2)
            self.assertIn("--meta-prefix", err)
