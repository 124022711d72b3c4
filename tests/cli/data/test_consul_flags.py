"""Consul's flags survive ``kvcli import`` and ``export --from``, as the HTTP proxy sees them."""

import json

from twisted.internet.defer import Deferred, fail

from kvtwist.client import Client
from kvtwist.errors import Forbidden
from tests.cli.data.test_import import ClusterCommandTestCase
from tests.cli.data.test_undo import backup_of, state_of
from tests.cluster import CLIENT_IP
from tests.http.consul.case import Proxy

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
            self.assertRegex(said[2], "warning: .*same hash tag" if "{" in prefix else r"\A\Z")
            self.assertEqual(self.result(proxy.entry(key, "Value", "Flags")), ("eA==", FLAGS))
            lines = self.kvcli("export", "--from=-", prefix + key, *options, stdin=self.backup())[1]
            self.command("delete", prefix + key)
            self.assertEqual(self.command("import", "--missing", *options, text=lines)[2], "")
            self.assertEqual(self.result(proxy.entry(key, "Value", "Flags")), ("eA==", FLAGS))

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
        """The value is written, and the warning names the key."""
        self.patch(Client, "batch", lambda *_, **__: fail(Forbidden("no right")))
        for key, flags in (("a", 1), ("b{", 1), ("c", -1), ("d", 2**64), ("e", None), ("f", "²")):
            code, _, err = self.import_(consul_export(key, flags))
            self.assertEqual((code, self.command("get", key)[1].strip()), (0, "x"))
            self.assertIn(f"flags of key '{key}'", err)

    def test_bad_options(self):
        for words in (("import", "--meta-prefix="), ("export", "--meta-prefix=m/")):
            code, _, err = self.command(*words)
            self.assertEqual(code, 2)
            self.assertIn("--meta-prefix", err)
