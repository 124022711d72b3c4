"""Vault keeps its data through a failover, a move from Consul, an undone deletion and a stall."""

import contextlib
import json
import signal
import threading
from http.client import HTTPConnection

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.programs import HANG_SECONDS, clean, need, output
from tests.interop.servers import call, eventually, proxy, receive
from tests.interop.stores import consul_port, proxy_ports
from tests.processes.nodes import KVCLI, Processes, free_ports
from tests.processes.redis.servers import started

SECRETS = {f"team-{number % 3}/key-{number}": {"number": number} for number in range(12)}
LEASES = "auth/token/create"
ACTIVE, STANDBY, UNINITIALIZED, SEALED = 200, 429, 501, 503


class Vault:
    """It has no ``api_addr``, no telemetry sink and no service registration."""

    def __init__(self, processes, proxy_port):
        self.port, cluster_port = free_ports(2)
        self.token, name = "", f"vault-{self.port}"
        listener = {
            "address": f"127.0.0.1:{self.port}",
            "cluster_address": f"127.0.0.1:{cluster_port}",
            "tls_disable": True,
        }
        storage = {
            "address": f"127.0.0.1:{proxy_port}",
            "disable_registration": "true",
            "session_ttl": "10s",
        }
        settings = {
            "listener": [{"tcp": listener}],
            "storage": [{"consul": storage}],
            "cluster_addr": f"https://127.0.0.1:{cluster_port}",
            "disable_mlock": True,
        }
        (processes.directory / f"{name}.json").write_text(json.dumps(settings))
        command = clean(need("vault"), "server", f"-config={name}.json")
        self.program = processes.run(command, name)

    def send(self, method, path, **fields):
        connection = HTTPConnection("127.0.0.1", self.port, timeout=HANG_SECONDS)
        body = json.dumps(fields) if fields else None
        connection.request(method, f"/v1/{path}", body, {"X-Vault-Token": self.token})
        return receive(connection)

    def __call__(self, method, path, **fields):
        reply = self.send(method, path, **fields)
        assert reply.status in (200, 204), f"{method} {path}: {reply.status} {reply.body}"
        return reply.body and reply.json()

    def wait_until(self, status):
        def has_it():
            assert self.program.status is None, "Vault has ended"
            with contextlib.suppress(ConnectionRefusedError):
                return self.send("GET", "sys/health").status == status

        eventually(f"Vault's health to be {status}", has_it)

    def unseal(self, made, status):
        """:param made: the reply of ``sys/init``."""
        self.token = made["root_token"]
        self("PUT", "sys/unseal", key=made["keys"][0])
        self.wait_until(status)

    def names(self, folder):
        return self("LIST", folder)["data"]["keys"]

    def leases(self):
        return {*self.names(f"sys/leases/lookup/{LEASES}")}


class VaultTests(SynchronousTestCase):
    def test_failover(self):
        """Each of two Vaults has a proxy of its own."""
        with self.vaults_in(self.enterContext(contextlib.closing(Processes(nodes=0)))):
            self.fail_over(*self.bootstrap())

    def test_move_in_undo_and_stall(self):
        with self.vaults_in(started(self, 1)):
            vault = self.start(consul_port(), UNINITIALIZED)
            made = vault("PUT", "sys/init", secret_shares=1, secret_threshold=1)
            vault.unseal(made, ACTIVE)
            vault("POST", "sys/mounts/secret", type="kv")
            vault("PUT", "secret/a", number=1)
            vault.program.kill()
            export = need("consul"), "kv", "export", f"-http-addr=127.0.0.1:{consul_port()}"
            keys = output(self.processes.directory, *clean(*export, "vault/"))
            self.kvcli("import", "--format=consul", stdin=keys)
            port = proxy(self.processes).port
            (vault := self.start(port, SEALED)).unseal(made, ACTIVE)

            self.kvcli("backup", "night.backup")
            vault.program.kill()
            self.kvcli("delete", "--prefix=vault/", "--yes")
            keys = self.kvcli("export", "--from=night.backup", "vault/")
            self.kvcli("import", "--missing", stdin=keys)
            (vault := self.start(port, SEALED)).unseal(made, ACTIVE)

            node = self.processes.nodes[1]
            node.signal(signal.SIGSTOP)
            (stall := threading.Timer(4, node.signal, [signal.SIGCONT])).start()
            self.addCleanup(stall.join)
            self.assertEqual(vault("GET", "secret/a")["data"], {"number": 1})

    def kvcli(self, *words, stdin=""):
        peers = f"--peers={self.processes.peers}"
        return output(self.processes.directory, *KVCLI, peers, *words, stdin=stdin)

    @contextlib.contextmanager
    def vaults_in(self, processes):
        """A failure in the block shows the logs of the Vaults."""
        self.processes, self.vaults = processes, []
        try:
            yield
        except AssertionError as error:
            logs = (f"== {each.port}\n{each.program.output[-6000:]}" for each in self.vaults)
            raise self.failureException("\n".join([str(error), *logs])) from error

    def start(self, proxy_port, status):
        self.vaults.append(vault := Vault(self.processes, proxy_port))
        vault.wait_until(status)
        return vault

    def bootstrap(self):
        one = self.start(proxy_ports()[0], UNINITIALIZED)
        made = one("PUT", "sys/init", secret_shares=1, secret_threshold=1)
        two = self.start(proxy_ports()[1], SEALED)
        one.unseal(made, ACTIVE)
        two.unseal(made, STANDBY)
        return one, two

    def assert_leader(self, asked, leader):
        address = asked("GET", "sys/leader")["leader_address"]
        self.assertEqual(address, f"http://127.0.0.1:{leader.port}")

    def fail_over(self, one, two):
        self.assert_leader(two, one)
        one("POST", "sys/mounts/secret", type="kv")
        for name, secret in (SECRETS | {"team-0/gone": {"number": -1}}).items():
            two("PUT", f"secret/{name}", **secret)  # the standby forwards it
        one("DELETE", "secret/team-0/gone")
        tokens = [one("POST", LEASES, ttl="1h")["auth"]["client_token"] for _ in range(30)]
        one("POST", "auth/token/revoke", token=(revoked := tokens.pop()))
        leases = one.leases()
        self.assertEqual(len(leases), len(tokens))
        # It ends while no Vault is active, so the next one must find it and revoke it.
        one("POST", LEASES, ttl="15s")
        one.program.kill()

        two.wait_until(ACTIVE)
        self.assert_leader(two, two)
        names = [
            folder + name
            for folder in two.names("secret")
            for name in two.names(f"secret/{folder}")
        ]
        self.assertEqual({name: two("GET", f"secret/{name}")["data"] for name in names}, SECRETS)
        eventually("the end of the short lease", lambda: two.leases() == leases)
        for token in tokens:
            renewed = two("POST", "auth/token/renew", token=token, increment="2h")
            self.assertEqual(renewed["auth"]["lease_duration"], 7200)
        self.assertEqual(two.send("POST", "auth/token/lookup", token=revoked).status, 403)
        two("PUT", f"sys/leases/revoke-prefix/{LEASES}", sync=True)
        stored = call(proxy_ports()[0], "GET", f"kv/vault/sys/expire/id/{LEASES}/?keys")
        self.assertEqual(stored.status, 404)
