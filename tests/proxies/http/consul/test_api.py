"""Paths, scopes, and what the proxy says about itself."""

import socket

from twisted.logger import capturedLogs, formatEvent

from tests.client.recipes.case import simulated
from tests.proxies.http.consul.case import Proxy, ProxyCase, op


class PathTests(ProxyCase):
    @simulated
    async def test_redirects(self):
        proxy = Proxy(self.kv, clean_paths=True)
        for target, location in (
            ("kv/a//b?flags=1", "/v1/kv/a/b?flags=1"),
            ("kv//a/./b//?keys&separator=%26", "/v1/kv/a/b/?keys&separator=%26"),
            ("kv/a/../b/.", "/v1/kv/b"),
            ("kv/a/..", "/v1/kv/"),
            ("kv?keys", "/v1/kv/?keys"),
            ("kv/%2F%3F%0D%0A%ff?%0A=%0A", "/v1/kv/%3F%0D%0A%FF?%0A=%0A"),
            ("../..//other.example/", "/other.example/"),
            ("../", "/"),
        ):
            for method in ("GET", "PUT", "DELETE"):
                reply = await proxy.send(method, target)
                self.assertEqual((reply.status, reply.location), (301, location.encode()))
        self.assertEqual(await self.contents(), {})
        self.assertTrue(await proxy.put(".a/..b/c./", "1"))
        await proxy.txn(op("set", "a//b", "2"))
        self.assertEqual(await self.contents(), {".a/..b/c./": "1", "a//b": "2"})

    @simulated
    async def test_without_the_option_the_log_names_it_once(self):
        with capturedLogs() as events:
            await self.a.put("a/.b/", "0")
            self.assertNotIn("--clean-paths", "".join(map(formatEvent, events)))
            for key in ("a//b", "a/./b"):
                await self.a.put(key, "1")
                await self.sleep(2)
        self.assertEqual("".join(map(formatEvent, events)).count("--clean-paths"), 1)
        self.assertEqual(await self.contents(), {"a/.b/": "0", "a//b": "1", "a/./b": "1"})


class InputTests(ProxyCase):
    @simulated
    async def test_only_the_default_namespace_and_partition(self):
        for name, status in (("team", 400), ("default", 200), ("", 200)):
            for scope, parameter in (("Namespace", "ns"), ("Partition", "partition")):
                header = {f"x-consul-{scope.lower()}".encode(): name.encode()}
                replies = (
                    await self.a.send("PUT", "kv/k", headers=header),
                    await self.a.send("PUT", f"kv/k?{parameter}={name}"),
                    await self.a.txn(op("set", "k", **{scope: name})),
                    await self.a.send("PUT", "session/create", {scope: name}),
                )
                self.assertEqual([each.status for each in replies], [status] * 4)

    @simulated
    async def test_other_spellings(self):
        await self.a.put("a/b")
        self.assertEqual((await self.a.get("?keys&seperator=/&leader")).json, ["a/"])
        for given, nanoseconds in ((1.5, 10**9), (1.5e10, 15 * 10**9)):
            info = await self.a.send("GET", f"session/info/{await self.a.session(LockDelay=given)}")
            self.assertEqual(info.json[0]["LockDelay"], nanoseconds)

    @simulated
    async def test_missing_session(self):
        errors = (await self.a.txn(op("lock", "k"), op("unlock", "k"))).json["Errors"]
        self.assertEqual([each["What"] for each in errors], ["missing session"] * 2)
        self.assertIn(b"missing session", (await self.a.send("PUT", "kv/k?acquire=")).body)


class AgentTests(ProxyCase):
    @simulated
    async def test_itself(self):
        proxy = Proxy(self.kv, address="[::1]:8600", datacenter="prod")
        itself = (await proxy.send("GET", "agent/self")).json
        self.assertEqual((itself["Member"]["Name"], itself["Member"]["Addr"]), ("kvtwist", "::1"))
        self.assertEqual(itself["Config"]["Datacenter"], "prod")
        self.assertEqual((await proxy.send("GET", "status/peers")).json, ["[::1]:8600"])
        self.assertEqual((await proxy.send("GET", "catalog/datacenters")).json, ["prod"])

    @simulated
    async def test_a_wildcard_is_no_address_to_advertise(self):
        itself = (await Proxy(self.kv, address="0.0.0.0:8500").send("GET", "agent/self")).json
        self.assertEqual(itself["Member"]["Addr"], socket.gethostname())

    @simulated
    async def test_datacenter(self):
        proxy = Proxy(self.kv, datacenter="prod")
        self.assertTrue(await proxy.put("k?dc=prod"))
        self.assertIn(b"--datacenter=prod", (await proxy.get("k?dc=dc1")).body)
