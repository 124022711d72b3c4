"""Revocations on sick nodes, what ``kvcli`` says of them, and their way through backups."""

import json
from io import BytesIO
from pathlib import Path

from twisted.internet.defer import CancelledError, Deferred, fail

from kvtwist.cli.cert.issued import Issued, append
from kvtwist.cli.cert.revocation import list_revoked, revoke
from kvtwist.cli.show import Printer
from kvtwist.core.cluster.policy import DEFAULT_POLICY, REVOKED_MAX, Policy
from kvtwist.core.rights import ALL_KEYS, Kind, Principal
from kvtwist.errors import Forbidden, Unavailable
from kvtwist.storage.backup import BackupReader
from kvtwist.storage.directory import RestoredFrom
from kvtwist.storage.offline.restore import fill, read_partitions
from kvtwist.storage.offline.salvage import Salvage, read_disk
from kvtwist.testing.disk import full
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.commands import Ping, Put
from kvtwist.wire.tls import Tls
from tests.cli.test_show import Console
from tests.cluster import ip_of
from tests.durable import DurableCluster
from tests.inside import controller_of
from tests.node.port.test_certificates import SecureCase
from tests.node.port.test_rights import Caller
from tests.node.requests.test_backup_server import BackupCase

WEB = Principal(Kind.CLIENT, "web", (), ALL_KEYS)


class RevocationCase(BackupCase, SecureCase):
    size = 3
    partitions = 2

    def setUp(self):
        super().setUp()
        self.web = self.certificates.file(WEB)
        self.serial = self.note(self.web)
        self.operator = self.admin()

    def note(self, cert):
        own = Tls(cert).own
        append(self.top, f"{own.serial:X}", "2030-01-01", own.principal)
        return f"{own.serial:X}"

    def revoke(self, *names):
        self.console = Console(self)
        client, issued = self.operator, Issued(self.top)
        work = revoke(client._kv.reactor, client, Printer(False), issued, names, 3)
        return self.result(Deferred.fromCoroutine(work))

    def listed(self):
        self.console = Console(self)
        work = list_revoked(self.operator, Printer(True), Issued(self.top))
        self.result(Deferred.fromCoroutine(work))
        return [*map(json.loads, self.console.out.splitlines())]

    def caller(self, cert, number):
        return Caller(self.cluster, cert, self.cluster.addresses[number - 1])

    def accepts(self, number, cert):
        client = self.cluster.client(number, cert=cert)
        try:
            self.result(client.ask(self.cluster.addresses[number - 1], Ping, {}))
        except Unavailable as error:
            self.assertIn("was revoked", str(error))
            return False
        finally:
            client.close()
        return True

    def fill_disk(self, number):
        self.cluster.disks[number].problem = full()
        self.put("fills", "it")
        self.cluster.run(2)


class EnforcementTests(RevocationCase):
    def test_success_means_in_force(self):
        callers = [self.caller(self.web, number) for number in (1, 2, 3)]
        self.assertEqual(self.revoke("web"), 0)
        self.assertEqual([each.ask(Ping, {}) for each in callers], [{}] * 3)
        self.assertEqual(self.listed(), [{"name": "web", "serial": self.serial, "unconfirmed": {}}])
        self.assertEqual(Issued(self.top).revoked, {self.serial})

    def test_full_disk_and_a_restart_alone(self):
        certs = [self.certificates.file(Principal(kind, kind.name.lower())) for kind in Kind]
        self.fill_disk(3)
        callers = [self.caller(each, 3) for each in certs]
        self.assertEqual(self.revoke(*map(self.note, certs)), 0)
        self.assertEqual([each.ask(Ping, {}) for each in callers], [{}] * 3)
        self.assertFalse(any(self.accepts(3, each) for each in certs))
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.disks[3].problem = None
        self.assertEqual(self.cluster.start_node(3).cluster.saved.revoked, ())
        self.assertFalse(any(self.accepts(3, each) for each in certs))
        self.assertTrue(self.accepts(3, self.web))

    def test_hung_sync(self):
        """The node is still saving an earlier map."""
        self.cluster.disks[3].stalled_until = self.cluster.network.clock.now + 10
        self.result(self.operator.change_map("pause"))
        self.cluster.run(1)
        self.assertEqual(self.revoke("web"), 5)
        self.assertIn("not confirmed by node-3 (it has not saved it).", self.console.err)
        self.assertFalse(self.accepts(3, self.web))
        self.cluster.run(6)
        self.assertEqual(self.revoke("web"), 0)

    def assert_never_writes(self, then):
        """A put that waits at node-3 is not carried out when that reaches the others."""
        caller, key = self.caller(self.web, 3), self.cluster.key_of(1)
        caller.peer.say_bytes(codec_of(Put).request(b"1", {"key": key.encode(), "value": b"1"}))
        self.cluster.run(0.1)
        then()
        self.cluster.run(3)
        self.assertIsNotNone(caller.peer.lost)
        self.assertIsNone(self.get(key))

    def test_cut_off(self):
        """It learns from `Hello`: here it gets no map."""
        network = self.cluster.network
        pairs = [(ip_of(3), ip_of(number)) for number in (1, 2)]
        network.cuts = frozenset(pairs + [pair[::-1] for pair in pairs])
        self.cluster.run(3)
        self.assertEqual(self.revoke("web"), 5)
        self.assertEqual(self.console.out, "")
        self.assertEqual(self.listed()[0]["unconfirmed"], {"node-3": "it has an earlier map"})
        control = controller_of(self.cluster.nodes[3])
        control._gossip._follow = control._meta_group._follow = lambda _: None
        self.assert_never_writes(lambda: setattr(network, "cuts", frozenset()))
        self.assertEqual(self.listed()[0]["unconfirmed"], {})

    def test_an_empty_list_names_silent_members(self):
        self.assertEqual((self.listed(), self.console.err), ([], ""))
        self.cluster.crash(3)
        self.assertEqual(self.listed(), [])
        self.assertIn("node-3 cannot be asked, and may know revocations", self.console.err)

    def test_the_members_cannot_be_listed_again(self):
        answers = [fail(Unavailable("no map")), self.operator.topology()]
        self.patch(self.operator, "topology", answers.pop)
        self.revoke("web")
        self.assertIn("unknown whether a node has joined meanwhile", self.console.err)

    def test_restart_with_an_old_map(self):
        self.cluster.crash(3)
        self.assertEqual(self.revoke("web"), 5)
        self.assertIn("not confirmed by node-3 (connection refused).", self.console.err)
        network = self.cluster.network
        network.walls = frozenset((ip_of(a), ip_of(b)) for a in (1, 2, 3) for b in (1, 2, 3))
        self.cluster.start_node(3)
        self.assert_never_writes(lambda: setattr(network, "walls", frozenset()))

    def test_a_late_founder(self):
        """It gets `Hello` before its first map, with which it begins to forward requests."""
        cluster = self.cluster = DurableCluster(3, 2)
        cluster.certificates = self.certificates
        cluster.start_node(3).cluster.advance = lambda: None
        cluster.start(1, 2)
        cluster.run(3)
        self.assertIsNone(cluster.nodes[3].cluster.saved)
        cluster.crash(3)
        self.result(self.admin().change_map("revoke", self.serial))
        cluster.run(1)
        node, known = cluster.start_node(3), []
        revocations = controller_of(node)._revocations
        node.cluster.when_founded(lambda _: known.append(revocations.serials))
        cluster.run(3)
        self.assertEqual(known, [{self.serial}])

    def test_a_member(self):
        """It is the controller."""
        self.note(self.certificates.directory / "node-1.pem")
        self.assertEqual(self.revoke("node-1"), 0)
        self.assertEqual(
            self.console.out, "no other node accepts node-1 any more (1 certificate)\n"
        )
        for number in (2, 3):
            self.assertIn("revoked", " ".join(self.cluster.nodes[number].peers.unreachable()))

    def test_the_own_certificate(self):
        self.note(self.certificates.directory / "anna.pem")
        self.assertEqual(self.revoke("anna"), 0)
        self.assertFalse(self.accepts(3, self.certificates.directory / "anna.pem"))

    def test_a_name_includes_the_successor(self):
        self.revoke("web")
        successor = self.certificates.file(WEB, "successor")
        serial = self.note(successor)
        self.assertEqual((self.revoke(self.serial), self.console.err), (0, ""))
        self.assertTrue(self.accepts(1, successor))
        self.assertEqual(self.revoke("web"), 0)
        self.assertIn(f"newer certificate {serial}", self.console.err)
        self.assertFalse(self.accepts(1, successor))

    def test_a_frozen_member_does_not_delay_the_others(self):
        self.result(self.operator.topology())
        self.cluster.network.host(ip_of(3)).freeze()
        node, seen = self.cluster.nodes[1], []
        self.operator._kv.reactor.callLater(0.5, lambda: seen.extend(node.cluster.saved.revoked))
        self.assertEqual((self.revoke("web"), seen), (5, [self.serial]))

    def test_a_backup_is_cancelled_while_it_asks_a_frozen_member(self):
        self.result(self.client.topology())
        self.cluster.network.host(ip_of(3)).freeze()
        work = self.begin_backup()
        self.cluster.run(0.3)
        work.cancel()
        self.failureResultOf(work, CancelledError)

    def test_a_serial_number_is_shown_with_its_name(self):
        self.revoke(self.serial)
        self.assertIn(f"accepts {self.serial} of web any more", self.console.out)

    def test_a_client_is_told_that_it_needs_an_admin(self):
        self.operator = self.cluster.client(cert=self.certificates.client((b"a",), ()))
        self.assertIn("admin", str(self.assertRaises(Forbidden, self.revoke, "web")))

    def test_a_mark_that_the_cluster_lacks(self):
        Issued(self.top).mark([self.serial])
        self.assertEqual(len(self.listed()[0]["unconfirmed"]), 3)
        self.assertIn("lacks 1 revocation of issued.txt", self.console.err)


class BackupTests(RevocationCase):
    def change_everything(self):
        """No node has saved the last change when this returns."""
        self.result(self.operator.change_map("pause"))
        self.revoke("web")
        settings = {"replicas": 5, "rate": 1 << 21, "leaders": "node:node-2", "replace-after": 77}
        for name, value in settings.items():
            self.result(self.operator.change_map("set", name, str(value)))
        return Policy((self.serial,), 5, 77, 1 << 21, "node:node-2", True)

    def salvaged(self, number):
        disk, stream = self.cluster.disks[number], BytesIO()
        left = read_disk(Path(), disk.synced, disk.marks)._replace(revoked=disk.revoked)
        Salvage([left], self.fail, lambda *_: None).write(stream, 0, without_missing=False)
        return stream.getvalue()

    def assert_restores(self, data, policy, partitions):
        cluster = self.cluster = DurableCluster(3, partitions)
        cluster.certificates = self.certificates
        for number, disk in cluster.disks.items():
            directory = disk.open_directory(f"node-{number}", f"{number:032x}")
            fill(directory, BytesIO(data), None, partitions)
        cluster.start(1)
        self.assertFalse(self.accepts(1, self.web))
        cluster.start(2, 3)
        cluster.run(3)
        self.result(cluster.client().put("k", "v"))
        self.assertEqual(
            {Policy.of(each.cluster.saved) for each in cluster.nodes.values()}, {policy}
        )

    def test_backup(self):
        """With a certificate that only reads."""
        self.client = self.cluster.client(cert=self.certificates.client(ALL_KEYS, ()))
        policy = self.change_everything()
        self.result(self.begin_backup())
        for partitions in (2, 4):
            self.assert_restores(self.file.read_bytes(), policy, partitions)

    def test_salvage(self):
        policy = self.change_everything()
        self.assert_restores(self.salvaged(1), policy, 1)

    def test_salvage_of_a_full_disk(self):
        self.fill_disk(3)
        self.revoke("web")
        self.assert_restores(self.salvaged(3), Policy((self.serial,)), 2)

    def test_fewer_replicas(self):
        self.revoke("web")
        self.result(self.operator.change_map("set", "replicas", "1"))
        self.result(self.begin_backup())
        self.assert_restores(self.file.read_bytes(), Policy((self.serial,), 1), 2)
        self.cluster.run(15)
        self.assertEqual({*map(len, self.cluster.nodes[1].cluster.saved.placement.replicas)}, {1})

    def test_the_earlier_format_while_it_has_room(self):
        for count, format in ((0, 2), (75, 2), (REVOKED_MAX, 3)):
            serials = [self.serial, *(f"F{at:039X}" for at in range(count))][:count]
            if serials:
                self.result(self.operator.change_map("revoke", *serials))
            console, policy = Console(self), DEFAULT_POLICY.revoking(serials)
            self.file = self.top / str(count)
            self.result(self.begin_backup())
            reader = BackupReader(BytesIO(self.file.read_bytes()))
            self.assertEqual((reader.format, reader.header.policy), (format, policy))
            self.assertEqual(console.err, "")
        self.assert_restores(self.file.read_bytes(), policy, 2)

    def test_a_founder_that_an_earlier_release_restored(self):
        """It would begin with another map."""
        self.revoke("web")
        data, cluster = self.salvaged(1), DurableCluster(3, 2)
        for number, disk in cluster.disks.items():
            directory = disk.open_directory(f"node-{number}", f"{number:032x}")
            contents = read_partitions(BytesIO(data), directory.engine, None)
            earlier = RestoredFrom(contents.digest, 2)
            directory.save_restored(earlier if number == 3 else contents.restored_from)
            cluster.start_node(number)
        cluster.run(3)
        for node in cluster.nodes.values():
            self.assertIsNone(node.cluster.topology)
            self.assertIn("with the same kvcli", " ".join(node.cluster.waiting_for()))
