"""The etcd engine against real members: restores, watches, limits, TLS and logins."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import time
from functools import wraps
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from unittest import mock
from urllib.request import urlopen

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.client import Client, Put
from kvtwist.client.loops.reactor import LoopReactor
from kvtwist.core.state.changes import DELETED, EXPIRED, PUT
from kvtwist.errors import (
    ConfigurationError,
    DiskFull,
    EngineUnavailable,
    OutcomeUnknown,
    TooLarge,
)
from kvtwist.gateway.engines import DATA, EntryScan, Forgotten, NewEntry, Transaction, open_engine
from kvtwist.gateway.engines.etcd import watch_page
from kvtwist.gateway.engines.etcd.connection import Response
from kvtwist.gateway.engines.etcd.engine import Etcd
from kvtwist.gateway.engines.etcd.epochs import FRESH_SECONDS
from kvtwist.gateway.engines.etcd.members import Members
from kvtwist.gateway.engines.etcd.messages import text
from tests.processes.databases import EtcdMembers, Gateways, until
from tests.processes.nodes import SECONDS_MAX, Processes, free_ports
from tests.releases.stored import Stored

FIG, KIWI, END = DATA + b"fig", DATA + b"kiwi", b"kvtwist/data0"
QUICK = ("--heartbeat-interval=20", "--election-timeout=100")
SECRET = "open sesame \N{KIWIFRUIT}"


def with_reactor(test):
    """Run a coroutine in real time."""

    @wraps(test)
    def run(self):
        async def main():
            loop = asyncio.get_running_loop()
            self.reactor, self.opened = LoopReactor(loop), []
            try:
                await Deferred.fromCoroutine(test(self)).asFuture(loop)
            finally:
                for each in self.opened:
                    each.close()
                await asyncio.sleep(0.01)

        asyncio.run(main())

    return run


def put(engine, key, data=b"", lease=0, revisions=None):
    return engine.write(Transaction(revisions or {}, {key: NewEntry(data, lease)}))


class EtcdCase(SynchronousTestCase):
    def setUp(self):
        if why := EtcdMembers.missing():
            raise SkipTest(why)
        self.processes = Processes(nodes=0)
        self.addCleanup(self.processes.close)

    def start(self, *options):
        self.etcd = EtcdMembers(self.processes, 1, (*QUICK, *options))

    def engine(self, url=None, clock=time.time):
        self.opened.append(Etcd(self.reactor, url or self.etcd.url, clock))
        return self.opened[-1]

    def client(self, gateways):
        self.opened.append(Client(self.reactor, gateways.peers, timeout_seconds=30))
        return self.opened[-1]

    def sleep(self, seconds):
        return deferLater(self.reactor, seconds, lambda: None)

    def enable_auth(self, *options):
        for command in (
            ("user", "add", "root:root"),
            ("user", "grant-role", "root", "root"),
            ("user", "add", f"kv:{SECRET}"),
            ("role", "add", "kv"),
            ("role", "grant-permission", "--prefix", "kv", "readwrite", "kvtwist/"),
            ("user", "grant-role", "kv", "kv"),
            ("auth", "enable"),
        ):
            self.etcd.etcdctl(*options, *command)

    def epochs(self):
        return len(self.etcd.etcdctl("get", "--prefix", "kvtwist/etcd/epoch/").split())

    def raw_revision(self):
        return json.loads(self.etcd.etcdctl("get", "none", "-wjson"))["header"]["revision"]


class RestoreTests(EtcdCase):
    async def lose_writes(self, engine):
        """The revision of a write that survives a restore, and those of some that do not."""
        kept = await put(engine, KIWI)
        self.etcd.etcdctl("snapshot", "save", "saved")
        lost = [await put(engine, FIG) for _ in range(20)]
        self.etcd.restore("saved")
        await self.sleep(0.01)  # the reactor sees that the connections are closed
        return kept, lost

    @with_reactor
    async def test_running(self):
        """A gateway runs through a restore, which is so quick that the heartbeat is fresh."""
        self.start()
        now = time.time()
        engine = self.engine(clock=lambda: now)
        kept, lost = await self.lose_writes(engine)
        self.assertEqual(await engine.read([KIWI, FIG]), [(b"", kept), None])
        with self.assertRaises(Forgotten):
            await engine.changes(lost[5])
        for _ in lost:
            self.assertGreater(await put(engine, FIG), lost[-1])
            for each in lost:
                self.assertIsNone(await put(engine, FIG, revisions={FIG: each}))
        for each in lost:
            with self.assertRaises(Forgotten):
                await engine.changes(each)
        self.assertEqual((await engine.changes(kept)).revisions[0], (kept, [(PUT, KIWI, b"")]))
        self.assertIsNotNone(await put(engine, KIWI, revisions={KIWI: kept}))

    @with_reactor
    async def test_new_gateways(self):
        """No gateway has seen the lost writes. The snapshot is restored twice, and then one
        gateway's clock is an hour behind."""
        self.start()
        _, lost = await self.lose_writes(self.engine())
        first = await put(self.engine(), FIG)
        self.etcd.restore("saved")
        second = await put(self.engine(), FIG)
        self.assertTrue(lost[-1] < first < second)
        self.etcd.restore("saved")
        self.assertGreater(await put(self.engine(clock=lambda: time.time() - 3600), FIG), lost[-1])

    @with_reactor
    async def test_stale_heartbeat(self):
        """It begins an epoch, although no connection was closed. Other gateways learn of it."""
        self.start()
        clock = mock.Mock(return_value=time.time())
        other, engine = self.engine(clock=clock), self.engine(clock=clock)
        await other.heartbeat()
        await engine.heartbeat()
        clock.return_value += FRESH_SECONDS + 1
        revision = await put(engine, FIG)
        self.assertGreaterEqual(revision, clock() * 1e6)
        self.assertEqual(await other.read([FIG], is_stale=True), [(b"", revision)])
        self.assertEqual(await put(other, FIG, revisions={FIG: revision}), revision + 1)

    @with_reactor
    async def test_few_epochs(self):
        """Neither watches nor clocks that differ begin more and more of them."""
        self.start()
        engines = [self.engine(clock=lambda by=by: time.time() + by) for by in (0, 3600, -3600)]
        revisions = []
        for engine in engines * 4:
            await engine.heartbeat()
            revisions.append(await put(engine, FIG))
            await engine.changes(revisions[0])
        self.assertEqual(revisions, sorted({*revisions}))
        self.assertEqual(self.epochs(), 5)  # three starts, and the two that are ahead of the third

    @with_reactor
    async def test_proxy(self):
        """Nor does a proxy that closes the connection after each answer."""
        self.start()
        member = f"http://127.0.0.1:{self.etcd.ports[0]}"

        class Proxy(BaseHTTPRequestHandler):
            log_message = mock.Mock()

            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"]))
                with urlopen(member + self.path, body) as answer:
                    body = answer.read()
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.send_header("Connection", "close")
                self.end_headers()
                self.wfile.write(body)

        proxy = HTTPServer(("127.0.0.1", 0), Proxy)
        Thread(target=proxy.serve_forever).start()
        self.addCleanup(proxy.server_close)
        self.addCleanup(proxy.shutdown)
        engine = self.engine(f"etcd://127.0.0.1:{proxy.server_port}")
        self.assertEqual(await put(engine, FIG) + 1, await put(engine, FIG))

    @with_reactor
    async def test_keys_of_the_first_epoch(self):
        """Data that was stored before any epoch keeps its versions. Later ones are higher, also
        after a restore."""
        self.start()
        rows = sorted(Stored("0.1.0").entries("etcd", is_raw=True), key=lambda row: row[2])
        for key, data, _ in rows:
            body = json.dumps({"key": text(key), "value": text(data)}).encode()
            urlopen(f"http://127.0.0.1:{self.etcd.ports[0]}/v3/kv/put", body, SECONDS_MAX).close()
        self.etcd.etcdctl("snapshot", "save", "saved")
        after = self.client(Gateways(self.processes, self.etcd.url, 1))
        version = (await after.get("n")).version
        self.assertLessEqual(version, len(rows) + 1)
        self.assertGreater(await after.compare_and_set("n", "7", version=version), 10**15)
        async with after.lock("job") as held:
            lost = held.token
        self.etcd.restore("saved")
        self.assertEqual((await after.get("n")).version, version)
        async with after.lock("job") as held:
            self.assertGreater(held.token, lost)


class ChangesTests(EtcdCase):
    @with_reactor
    async def test_pages(self):
        """Large revisions come whole, a few at a time, until they are compacted."""
        self.patch(watch_page, "PAGE_BYTES_MAX", 3000)  # long values take no memory
        self.start()
        now = time.time()  # without heartbeats, slow writes would begin an epoch
        engine = self.engine(clock=lambda: now)
        keys = [DATA + b"%d" % number for number in range(4)]
        large = Transaction({}, dict.fromkeys(keys, NewEntry(bytes(250_000))))
        written = [await engine.write(large) for _ in range(10)]
        seen, first = [], written[0]
        while first != written[-1]:
            page = await engine.changes(first)
            self.assertTrue(1 < len(page.revisions) < 7)
            self.assertEqual(page.revisions[0][0], first)
            seen += page.revisions[1:]
            first = seen[-1][0]
            self.assertEqual(page.is_complete, first == written[-1])
        changes = [(PUT, key, None) for key in keys]
        self.assertEqual(seen, [(revision, changes) for revision in written[1:]])
        self.etcd.etcdctl("compact", str(self.raw_revision()))
        with self.assertRaises(Forgotten):
            await engine.changes(written[-2])

    @with_reactor
    async def test_sweep(self):
        """A lease ends in time, although a restart lets it begin again. A gateway whose clock is
        ahead does not end one early."""
        self.start()
        engine = self.engine()
        long_ago = self.engine(clock=lambda: time.time() - 600)  # etcd has 500 s left
        first = await put(engine, FIG, lease=await long_ago.lease(500, False))
        await put(engine, KIWI, lease=await engine.lease(500, False))
        ahead = self.engine(clock=lambda: time.time() + 3600)
        await ahead.prepare()
        self.assertFalse(await ahead.sweep())
        await engine.write(Transaction({}, {KIWI: None}))
        page = await engine.changes(first)
        self.assertEqual(
            [change[:2] for _, changes in page.revisions for change in changes],
            [(PUT, FIG), (PUT, KIWI), (EXPIRED, FIG), (DELETED, KIWI)],
        )

    @with_reactor
    async def test_failed_members(self):
        """A watch goes on at another member. Without a majority it fails, and stale reads work."""
        self.etcd = EtcdMembers(self.processes)
        engine = self.engine()
        first, second = await put(engine, FIG), await put(engine, KIWI)
        self.etcd.members[0].signal(signal.SIGSTOP)
        page = await engine.changes(first)
        self.assertEqual([revision for revision, _ in page.revisions], [first, second])
        for member in self.etcd.members[:2]:
            member.kill()
        with self.assertRaises(EngineUnavailable):
            await engine.changes(first)
        self.assertEqual(await engine.read([FIG], is_stale=True), [(b"", first)])

    async def fail_before_the_watch(self, fail):
        """A follower answers the read that precedes a watch, and then fails."""
        self.etcd = EtcdMembers(self.processes)
        status = json.loads(self.etcd.etcdctl("endpoint", "status", "-wjson"))[0]["Status"]
        follower = int(status["leader"] == status["header"]["member_id"])
        ports = self.etcd.ports[follower:]
        engine = self.engine("etcd://" + ",".join(f"127.0.0.1:{port}" for port in ports))
        first, second = await put(engine, FIG), await put(engine, KIWI)
        stream = Members.stream

        def fail_and_stream(*arguments):
            fail(self.etcd.members[follower])
            return stream(*arguments)

        self.patch(Members, "stream", fail_and_stream)
        page = await engine.changes(first)
        self.assertEqual(page.revisions, [(first, [(PUT, FIG, b"")]), (second, [(PUT, KIWI, b"")])])

    @with_reactor
    async def test_frozen_before_the_watch(self):
        await self.fail_before_the_watch(lambda member: member.signal(signal.SIGSTOP))

    @with_reactor
    async def test_killed_before_the_watch(self):
        await self.fail_before_the_watch(lambda member: member.kill())

    @with_reactor
    async def test_leader_changed(self):
        """An election fails the waiting reads of healthy members. Each is asked once more."""
        self.start()
        engine = self.engine()
        revision = await put(engine, FIG)
        changed = Response(503, {}, b'{"message": "etcdserver: leader changed", "code": 14}')
        post, answers = Members._post, [changed]

        async def answer(*arguments):
            return answers.pop() if answers else await post(*arguments)

        self.patch(Members, "_post", answer)
        self.assertEqual(await engine.read([FIG]), [(b"", revision)])
        answers += [changed] * 3
        with self.assertRaisesRegex(EngineUnavailable, "leader changed"):
            await engine.read([FIG])
        with self.assertRaises(OutcomeUnknown):
            await put(engine, FIG)


class LimitTests(EtcdCase):
    @with_reactor
    async def test_quota(self):
        """No write that was done ends with `DiskFull`. Reads go on, and there is a way out."""
        self.start("--quota-backend-bytes=3000000", "--backend-batch-limit=1")
        engine = self.engine()
        await engine.heartbeat()

        async def is_refused(key):
            try:
                await put(engine, key, bytes(60_000))
            except (DiskFull, OutcomeUnknown) as error:
                return isinstance(error, DiskFull)
            return False

        keys = [DATA + b"%d" % number for number in range(110)]
        refused = await gatherResults([Deferred.fromCoroutine(is_refused(k)) for k in keys[:100]])
        refused += [await is_refused(key) for key in keys[100:]]
        self.assertTrue(refused[-1])
        found = await engine.read(keys)
        self.assertFalse(any(was and entry for was, entry in zip(refused, found, strict=True)))
        until(lambda: "NOSPACE" in self.etcd.etcdctl("alarm", "list"))
        for each in (engine, self.engine()):
            with self.assertRaisesRegex(DiskFull, "database space exceeded"):
                await each.heartbeat()
            self.assertEqual(await each.read(keys[:1]), found[:1])
        self.etcd.etcdctl("del", "--prefix", DATA.decode())
        self.etcd.etcdctl("compact", "--physical", str(self.raw_revision()))
        self.etcd.etcdctl("defrag")
        self.etcd.etcdctl("alarm", "disarm")
        await engine.heartbeat()
        self.assertIsNotNone(await put(engine, FIG))

    @with_reactor
    async def test_sizes(self):
        """Keys count, too. A scan gets past large values that follow small ones."""
        self.start()
        engine = self.engine()
        for value_bytes in (12_000, 30_000):
            keys = (DATA + b"%4000d" % number for number in range(120))
            with self.assertRaisesRegex(TooLarge, "--max-request-bytes"):
                await engine.write(
                    Transaction({}, dict.fromkeys(keys, NewEntry(bytes(value_bytes))))
                )
        keys = [DATA + b"%03d" % number for number in range(300)]
        for number, key in enumerate(keys):
            await put(engine, key, bytes(100_000 if number >= 170 else 1))
        found, is_complete = [], False
        with mock.patch("json.loads", wraps=json.loads) as loads:
            while not is_complete:
                start = found[-1] + b"\0" if found else DATA
                entries, is_complete, _ = await engine.scan(
                    EntryScan([(start, END)], 1000, 1 << 20)
                )
                self.assertLess(sum(len(entry.data) for _, entry in entries[:-1]), 1 << 20)
                found += [key for key, _ in entries]
        self.assertEqual(found, keys)
        self.assertEqual(await engine.count(DATA, END), len(keys))
        self.assertLess(max(len(call.args[0]) for call in loads.call_args_list), 9_000_000)

    @with_reactor
    async def test_whole_page_with_large_values(self):
        """They follow so many small ones that the page asks for all of them at once."""
        self.start()
        engine, keys = self.engine(), [DATA + b"%03d" % number for number in range(500)]
        for number, key in enumerate(keys):
            await put(engine, key, bytes(100_000 if number >= 360 else 1))
        wanted = EntryScan([(DATA, END)], 1000, 1 << 20, tail_bytes=2, is_whole=True)
        with mock.patch("json.loads", wraps=json.loads) as loads:
            entries, is_complete, _ = await engine.scan(wanted)
        self.assertEqual(([key for key, _ in entries], is_complete), (keys, True))
        self.assertLess(max(len(call.args[0]) for call in loads.call_args_list), 9_000_000)

    @with_reactor
    async def test_largest_batch(self):
        """126 keys take all of etcd's conditions. Keys with one TTL share a lease."""
        self.start()
        client = self.client(Gateways(self.processes, self.etcd.url, 1))
        for count in (125, 126):
            versions = await client.batch(*[Put(f"{{a}}{n}", "") for n in range(count)])
            self.assertEqual([*versions], [(await client.get("{a}0")).version] * count)
        await client.put_many({f"{number}": "" for number in range(1000)}, ttl_seconds=86_400)
        self.assertLess(int(self.etcd.etcdctl("lease", "list").split()[1]), 5)

    @with_reactor
    async def test_other_limits(self):
        """The limits are those of this etcd."""
        self.start("--max-request-bytes=8000000", "--max-txn-ops=64")
        client = self.client(Gateways(self.processes, self.etcd.url, 1))
        values = {f"{number}": b"x" for number in range(300)} | {"large": bytes(6_000_000)}
        await client.put_many(values)
        found = await client.get_many(values)
        self.assertTrue([each.value for each in found.values()] == [*values.values()])

    @with_reactor
    async def test_no_json_gateway(self):
        """etcd 3.4 has none if it starts with a configuration file."""
        client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        settings = {
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "enable-grpc-gateway": False,
        }
        (self.processes.directory / "etcd.yml").write_text(json.dumps(settings))
        self.processes.run(("etcd", "--config-file=etcd.yml"), "etcd").wait_for("ready to serve")
        with self.assertRaisesRegex(EngineUnavailable, "enable-grpc-gateway: true"):
            await self.engine(client.replace("http", "etcd")).prepare()


class SecurityTests(EtcdCase):
    def certificate(self, name, subject, ca="ca"):
        """Make NAME.pem and NAME.key, and return the parameters of a URL that uses them."""
        command = (
            f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj {subject} "
        )
        command += f"-keyout {name}.key -out {name}.pem"
        if ca:
            command += f" -CA {ca}.pem -CAkey {ca}.key -addext subjectAltName=IP:127.0.0.1"
            command += " -addext basicConstraints=CA:FALSE"
        directory = self.processes.directory
        subprocess.run(command.split(), cwd=directory, capture_output=True, check=True)
        return f"cacert={directory}/ca.pem&cert={directory}/{name}.pem&key={directory}/{name}.key"

    def start_secure(self):
        self.certificate("ca", "/CN=ca", ca="")
        self.certificate("etcd", "/CN=etcd")
        files = "--cert-file=etcd.pem", "--key-file=etcd.key", "--trusted-ca-file=ca.pem"
        self.start(*files, "--client-cert-auth")

    async def use(self, engine):
        """Each kind of request."""
        await engine.prepare()
        await engine.heartbeat()
        lease = await engine.lease(60, True)
        await engine.renew(lease)
        first = await put(engine, FIG, bytes(300_000), lease)
        self.assertEqual(await engine.read([FIG]), [(bytes(300_000), first)])
        await engine.lease(-5, False)
        await engine.sweep()
        await engine.delete(FIG, KIWI)
        self.assertEqual((await engine.changes(first)).revisions[-1][1], [(DELETED, FIG, b"")])
        self.assertEqual(await engine.count(DATA, END), 0)

    @with_reactor
    async def test_certificates(self):
        """Both ends check each other. With authentication, a common name is refused."""
        self.start_secure()
        url, named = self.etcd.url, self.certificate("named", "/CN=kv")
        await self.use(self.engine(f"{url}?{named}"))
        self.certificate("other", "/CN=other", ca="")
        for wrong, why in (
            (url, "its certificate is refused"),
            (f"{url}?{named.split('&')[0]}", "wants a client certificate"),
            (f"{url}?{self.certificate('strange', '/CN=kv', 'other')}", "wants a client cert"),
            (url.replace("etcds", "etcd"), "etcds://"),
        ):
            with self.assertRaisesRegex(EngineUnavailable, why, msg=wrong):
                await self.engine(wrong).prepare()
        self.enable_auth("--cacert=ca.pem", "--cert=named.pem", "--key=named.key")
        url = url.replace("://", "://kv@")
        with mock.patch.dict(os.environ, ETCD_PASSWORD=SECRET):
            with self.assertRaisesRegex(ConfigurationError, "with a common name"):
                await self.engine(f"{url}?{named}").prepare()
            url += "?" + self.certificate("plain", "/O=kv")
            await self.use(self.engine(url))
            gateways = Gateways(self.processes, url, 1)
        await self.client(gateways).put("fig", "green")
        status = self.processes.kvcli("status", peers=gateways.peers[0]).stdout.decode()
        self.assertIn("etcd at", status)
        self.assertNotIn("sesame", status + gateways.nodes[0].output)

    @with_reactor
    async def test_restore_with_a_login(self):
        """The token is from the future of the restored etcd."""
        self.start()
        self.enable_auth()
        with mock.patch.dict(os.environ, ETCD_PASSWORD=SECRET):
            engine = self.engine(self.etcd.url.replace("://", "://kv@"))
            lost = [await put(engine, FIG) for _ in range(20)]
            self.etcd.etcdctl("--user=root:root", "snapshot", "save", "saved")
            engine = self.engine(self.etcd.url.replace("://", "://kv@"))
            lost.append(await put(engine, FIG))
            self.etcd.restore("saved")
            with self.assertRaises(EngineUnavailable):
                await engine.read([FIG])
            self.assertGreater(await put(engine, FIG), max(lost))

    @with_reactor
    async def test_wrong_name(self):
        """The certificate of a member must be for its address."""
        self.certificate("ca", "/CN=ca", ca="")
        self.start("--cert-file=ca.pem", "--key-file=ca.key")
        with self.assertRaisesRegex(EngineUnavailable, "IP address mismatch"):
            await self.engine(f"{self.etcd.url}?cacert={self.processes.directory}/ca.pem").prepare()

    @with_reactor
    async def test_password(self):
        """The engine logs in when it has to, with what the file has then."""
        self.start("--auth-token-ttl=1")
        path = self.processes.directory / "password"
        path.write_text(f"{SECRET}\r\n \r\n", "utf-8-sig")
        url = self.etcd.url.replace("://", "://kv@") + f"?password-file={path}"
        engine = self.engine(url)
        await engine.heartbeat()
        self.enable_auth()
        await self.use(engine)
        await self.sleep(2.5)  # the token expires
        self.assertIsNotNone(await put(engine, KIWI + b"2"))
        await engine.delete(KIWI, END)
        with self.assertRaisesRegex(ConfigurationError, "wants a user and a password"):
            await self.engine().prepare()
        self.etcd.etcdctl("--user=root:root", "user", "delete", "kv")  # its token ends
        self.etcd.etcdctl("--user=root:root", "user", "add", "kv:another")
        self.etcd.etcdctl("--user=root:root", "user", "grant-role", "kv", "kv")
        with self.assertRaisesRegex(EngineUnavailable, "authentication failed"):
            await put(engine, FIG)
        with self.assertRaisesRegex(ConfigurationError, "authentication failed") as caught:
            await self.engine(url).prepare()
        self.assertNotIn("sesame", f"{caught.exception} {engine.name}")
        path.write_text("another")
        await self.use(engine)

    def test_wrong_urls(self):
        """Each gets one line, without the secret."""
        text = self.processes.directory / "text"
        text.write_text("sesame")
        for url, why in (
            ("etcd://kv:sesame@x", "has a password"),
            ("etcds://kv@x?password=sesame", "has a password"),
            ("etcd://kv@x?pass=sesame", "the parameters for etcd are"),
            ("etcd://x/sesame", "takes no path"),
            ("etcd://kv@x", "set ETCD_PASSWORD"),
            (f"etcd://x?password-file={text}", "but no user"),
            (f"etcd://kv@x?password-file={text}.none", "cannot read"),
            (f"etcd://x?cacert={text}", "begin it with etcds://"),
            (f"etcds://x?cacert={text}", "has no certificate"),
            (f"etcds://x?cert={text}", "cannot use"),
            (f"etcds://x?key={text}", "add cert=PATH"),
        ):
            with self.assertRaisesRegex(ConfigurationError, why) as caught:
                open_engine(mock.Mock(), url)
            self.assertNotIn("sesame", str(caught.exception))
