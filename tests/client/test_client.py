"""The public client, against whole nodes over the simulated network."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client, Record
from kvtwist.client.connections.links import Links
from kvtwist.core.address import Address
from kvtwist.errors import (
    ConfigurationError,
    ManyFailed,
    NotDone,
    NotSent,
    OutcomeUnknown,
    TooLarge,
    Unavailable,
    VersionMismatch,
)
from kvtwist.node.limits import Limits
from kvtwist.testing.connections import SimulatedTransport
from kvtwist.wire.connection.timeouts import Timeouts
from tests.cluster import CLIENT_IP, PORT, MemoryCluster, ip_of


def client_status(cluster: MemoryCluster, address: Address) -> Deferred[Any]:
    """The status of the node at *address*, from a client that knows no other node."""
    host = cluster.network.host("10.0.1.9")
    return Client(host, str(address), insecure=True).status(address)


class ClientTests(SynchronousTestCase):
    """What programs can rely on."""

    def setUp(self) -> None:
        self.cluster = MemoryCluster(limits=Limits(value_bytes_max=200_000))
        self.cluster.found()
        self.client = self.cluster.client()

    def result(self, deferred: Deferred[Any], seconds: float = 30.0) -> Any:
        return self.cluster.network.result_of(deferred, seconds)

    def error(self, kind: type[Exception], deferred: Deferred[Any], seconds: float = 30.0) -> Any:
        return self.assertRaises(kind, self.result, deferred, seconds)

    def test_put_get_delete(self) -> None:
        """A put is read, deleted and written again."""
        version = self.result(self.client.put("user:42", "alice"))
        self.assertEqual(self.result(self.client.get(b"user:42")), Record(b"alice", version))
        self.assertIs(self.result(self.client.delete("user:42")), True)
        self.assertIs(self.result(self.client.delete("user:42")), False)
        self.assertIsNone(self.result(self.client.get("user:42")))
        self.assertGreater(self.result(self.client.put("user:42", "bob")), version)

    def test_compare_and_set(self) -> None:
        """C4: a failed comparison returns the current version and value."""
        first = self.result(self.client.compare_and_set("k", "a", 0))
        error = self.error(VersionMismatch, self.client.compare_and_set("k", "b", 0))
        self.assertEqual((error.version, error.value), (first, b"a"))
        second = self.result(self.client.compare_and_set("k", "b", first))
        self.assertGreater(second, first)
        error = self.error(VersionMismatch, self.client.compare_and_set("other", "b", 7))
        self.assertEqual((error.version, error.value), (0, None))

    def test_delete_at_a_version(self) -> None:
        """A delete with a version does not remove a newer value."""
        version = self.result(self.client.put("k", "a"))
        error = self.error(VersionMismatch, self.client.delete("k", version=version + 1))
        self.assertEqual((error.version, error.value), (version, b"a"))
        self.assertIs(self.result(self.client.delete("k", version=version)), True)
        self.assertIs(self.result(self.client.delete("k", version=version)), False)

    def test_values_of_every_size(self) -> None:
        """AMP limits its values to 65,535 bytes. kvtwist has no such limit."""
        for size in (0, 1, 65_534, 65_535, 65_536, 131_070, 131_071, 200_000):
            value = bytes(at % 251 for at in range(size))
            self.result(self.client.put("k", value))
            self.assertEqual(self.result(self.client.get("k")).value, value)

    def test_binary_keys(self) -> None:
        """A key can have any bytes."""
        for key in (b"", b"\0", bytes(range(256)), "schlüssel", b"{tag}\n"):
            self.result(self.client.put(key, b"v"))
            self.assertEqual(self.result(self.client.get(key)).value, b"v")

    def test_keys_of_every_size(self) -> None:
        """A key that is too long is refused, and the error names the limit."""
        for size in (4096, 4097, 65_535, 65_536):
            key = b"k" * size
            for asked in (self.client.get(key), self.client.put(key, "v")):
                if size <= 4096:
                    self.result(asked)
                else:
                    self.assertEqual(self.error(TooLarge, asked).setting, "key_bytes_max")

    def test_many(self) -> None:
        """Each key has its own result, under the key that the caller has passed."""
        versions = self.result(self.client.put_many({f"k{at}": str(at) for at in range(300)}))
        self.assertEqual(list(versions), [f"k{at}" for at in range(300)])
        records = self.result(self.client.get_many([b"k7", b"none", b"k299"]))
        self.assertEqual(
            records,
            {
                b"k7": Record(b"7", versions["k7"]),
                b"none": None,
                b"k299": Record(b"299", versions["k299"]),
            },
        )
        self.assertEqual(self.result(self.client.get_many([])), {})

    def test_many_with_some_that_fail(self) -> None:
        """If some keys fail, the others still have their results."""
        wanted = {"good": "v", "bad": "v" * 200_001, "fine": "v"}
        error = self.error(ManyFailed, self.client.put_many(wanted))
        self.assertEqual(set(error.results), {"good", "fine"})
        self.assertIsInstance(error.errors["bad"], TooLarge)
        self.assertIn("1 of 3 keys failed", str(error))

    def test_any_timeout(self) -> None:
        """A timeout can be infinite. With a timeout of 0, a request fails with `Unavailable`."""
        patient = self.cluster.client(timeout_seconds=float("inf"))
        for _ in range(2):
            version = self.result(patient.put("k", "v"))
            self.assertEqual(self.result(patient.get("k")), Record(b"v", version))
        for seconds in (0.0, -1.0):
            hasty = self.cluster.client(timeout_seconds=seconds)
            for _ in range(2):
                self.error(Unavailable, hasty.get("k"), 2.0)
                self.result(hasty.topology())

    def test_wrong_types(self) -> None:
        """An argument of a wrong type raises an exception at once."""
        for call in (
            lambda: self.client.get(42),  # type: ignore[arg-type]
            lambda: self.client.put("k", None),  # type: ignore[arg-type]
            lambda: self.client.put("k", bytearray(b"v")),  # type: ignore[arg-type]
        ):
            self.assertRaises(TypeError, call)

    def test_peers_that_cannot_be_read(self) -> None:
        """An invalid list of peers raises an exception at once, too."""
        host = self.cluster.network.host(CLIENT_IP)
        for peers in ("", "nonsense", ":1,:1"):
            self.assertRaises(ConfigurationError, Client, host, peers)

    def test_any_subset_of_peers(self) -> None:
        """A client that knows one node can reach every key."""
        for number in (1, 2, 3):
            client = self.cluster.client(number)
            for owner in (1, 2, 3):
                key = self.cluster.key_of(owner, prefix=f"from-{number}")
                self.result(client.put(key, "v"))
                self.assertEqual(self.result(client.get(key)).value, b"v")

    def test_sends_directly_to_the_owner(self) -> None:
        """The client sends a request directly to the owner, so no node forwards it."""
        client = self.cluster.client(1)
        self.result(client.get("anything"))
        self.result(client.get(self.cluster.key_of(2)))
        between = 0

        def overhear(transport: SimulatedTransport, data: bytes) -> None:
            nonlocal between
            if {transport.host.ip, transport.other.host.ip} == {ip_of(1), ip_of(2)}:
                between += len(data)

        self.cluster.network.overhear = overhear
        for _ in range(50):
            self.result(client.get(self.cluster.key_of(2)))
        pings = 400
        self.assertLess(between, 50 * 20 + pings)

    def test_fails_over_to_a_node_that_forwards(self) -> None:
        """If the client cannot reach an owner, it asks another node, which forwards."""
        key = self.cluster.key_of(2)
        client = self.cluster.client(1)
        with self.cluster.network.cut(CLIENT_IP, ip_of(2)):
            self.result(client.put(key, "v"))
            self.assertEqual(self.result(client.get(key)).value, b"v")

    def test_first_peers_dead(self) -> None:
        """The client works if only the last of its peers is alive."""
        self.cluster.crash(1)
        self.cluster.crash(2)
        client = self.cluster.client(1, 2, 3)
        self.result(client.put(self.cluster.key_of(3), "v"), 1.0)

    def test_owner_dead(self) -> None:
        """If the owner is down, the request fails by its deadline. The error names the owner."""
        self.cluster.crash(2)
        key = self.cluster.key_of(2)
        for call in (self.client.get(key), self.client.put(key, "v")):
            error = self.error(Unavailable, call, 5.6)
            self.assertEqual(error.waiting_for, ("node-2",))

    def test_owner_restarted(self) -> None:
        """A client continues to work after a node has restarted."""
        key = self.cluster.key_of(2)
        self.result(self.client.put(key, "v"))
        self.cluster.crash(2)
        self.cluster.run(0.1)
        writing = self.client.put(key, "w")
        self.cluster.run(2)
        self.cluster.start(2)
        self.result(writing, 6)
        self.assertEqual(self.result(self.client.get(key)).value, b"w")

    def test_all_dead(self) -> None:
        """If all nodes are down, the error says for each address what is wrong."""
        for number in (1, 2, 3):
            self.cluster.crash(number)
        client = self.cluster.client(1, 3, timeout_seconds=2.0)
        error = self.error(Unavailable, client.get("k"), 3.0)
        self.assertIn("10.0.0.1:8001 (connection refused)", str(error))
        self.assertIn("10.0.0.3:8001 (connection refused)", str(error))

    def test_a_members_changed_anew(self) -> None:
        """A client belongs to one cluster. It refuses a new cluster at the same addresses, because
        versions of the two must not mix. A new client accepts it."""
        self.result(self.client.put("k", "v"))
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.start()
        self.cluster.run(2)
        error = self.error(Unavailable, self.client.put("k", "w"), 5.6)
        self.assertIn("check --peers", str(error))
        self.assertIsNone(self.result(self.cluster.client().get("k")))

    def test_nodes_of_two_clusters(self) -> None:
        """A client whose peers belong to two clusters uses only that of the majority."""
        alone = MemoryCluster.__new__(MemoryCluster)
        alone.__dict__.update(self.cluster.__dict__)
        unknown_address = Address("10.0.5.1", PORT)
        alone.start_node(7, listen=unknown_address, founders=(unknown_address,))
        self.cluster.run(1)
        host = self.cluster.network.host(CLIENT_IP)
        peers = f"10.0.5.1:{PORT},10.0.0.1:{PORT},10.0.0.2:{PORT}"
        client = Client(host, peers, insecure=True, random=lambda: 0.0)
        key = self.cluster.key_of(2)
        self.result(client.put(key, "v"))
        self.cluster.run(2)
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.run(0.1)
        self.error(Unavailable, client.put(key, "w"), 5.6)
        held = self.result(client_status(self.cluster, unknown_address))
        self.assertEqual(held["key_count"], 0)

    def test_two_clusters_answer_at_the_same_moment(self) -> None:
        """If two clusters answer at the same moment, the first answer counts."""
        host = self.cluster.network.host(CLIENT_IP)
        links = Links(host, [], lambda: 0.5, Timeouts(host))
        links.set_cluster_id("aa" * 16)
        links.set_cluster_id("aa" * 16)
        self.assertRaises(NotSent, links.set_cluster_id, "bb" * 16)
        self.assertEqual(links.cluster_id, "aa" * 16)

    def test_a_cancelled_write_is_over(self) -> None:
        """A cancelled write is never sent later."""
        for number in (1, 2, 3):
            self.cluster.crash(number)
        client = self.cluster.client()
        writing = client.put("k", "v")
        writing.addErrback(lambda failure: failure.trap(CancelledError))
        self.cluster.run(0.2)
        writing.cancel()
        self.result(writing, 0.1)
        self.cluster.start()
        self.cluster.run(10)
        self.assertIsNone(self.result(self.cluster.client().get("k")))

    def test_a_cancelled_request_is_over(self) -> None:
        """A cancelled request leaves nothing behind, whether it was sent already or waits for its
        next attempt."""
        key = self.cluster.key_of(2)
        self.result(self.client.get(key))
        for seconds in (0.1, 1.5):  # its first attempt takes 1.25 s
            self.cluster.network.host(ip_of(2)).freeze()
            reading = self.client.get(key)
            self.cluster.run(seconds)
            reading.cancel()
            self.failureResultOf(reading, CancelledError)
            self.cluster.network.host(ip_of(2)).thaw()
            self.cluster.run(1)
        self.assertIsNone(self.result(self.client.get(key)))

    def test_a_read_is_asked_again_in_time(self) -> None:
        """If a node is slow, the client asks another one before the read's time is up."""
        key = self.cluster.key_of(2)
        version = self.result(self.client.put(key, "v"))
        host = self.cluster.network.host(ip_of(2))
        host.freeze()
        reading = self.client.get(key)
        self.cluster.run(2.0)
        self.assertNoResult(reading)
        host.thaw()
        self.assertEqual(self.result(reading, 2.0), Record(b"v", version))

    def test_nothing_leaves_after_the_deadline(self) -> None:
        """After its deadline a write is not sent any more."""
        client = self.cluster.client(1, timeout_seconds=1.0)
        key = self.cluster.key_of(2)
        with self.cluster.network.cut(CLIENT_IP, ip_of(1)):
            self.error(Unavailable, client.put(key, "v"), 1.3)
        self.cluster.run(10)
        self.assertIsNone(self.result(self.client.get(key)))

    def test_node_hangs_before_it_sends_the_partition_map(self) -> None:
        """If a node hangs before it sends the partition map, the client asks another one, and the
        write succeeds."""
        self.cluster.run(1)
        host = self.cluster.network.host(CLIENT_IP)
        client = Client(host, f"10.0.0.1:{PORT},10.0.0.2:{PORT}", insecure=True, random=lambda: 0.0)
        first = client.status(self.cluster.addresses[0])
        self.result(first)
        self.cluster.network.host(ip_of(1)).freeze()
        key = self.cluster.key_of(3)
        self.result(client.put(key, "v"), 5.6)

    def test_put_after_close(self) -> None:
        """A closed client refuses requests."""
        key = self.cluster.key_of(1)
        self.result(self.client.get(key))
        closing, late = self.client.close(), self.client.put(key, "late")
        self.error(Unavailable, late, 0.1)
        self.result(closing)
        self.assertIsNone(self.result(self.cluster.client().get(key)))

    def test_nothing_is_left_in_the_reactor(self) -> None:
        """After `close` the client has no timers and connections in the reactor."""
        network = self.cluster.network
        self.result(self.client.get("k"))
        calls = [self.client.get(f"k{at}") for at in range(10)]
        self.result(self.client.close())
        for call in calls:
            call.addErrback(lambda _: None)
        for number in (1, 2, 3):
            self.cluster.network.result_of(self.cluster.nodes[number].stopService())
        self.assertEqual(network.timers(), [])

    def test_close_between_two_attempts(self) -> None:
        """`close` ends a request that waits for its next attempt, at once."""
        client = self.cluster.client(9)
        write = client.put("k", "v")
        self.cluster.run(3.0)
        client.close()
        self.error(Unavailable, write, 0.01)

    def test_a_frozen_owner(self) -> None:
        """If the owner hangs, a write has an unknown outcome, and a read is unavailable. Both end
        by their deadline (promise 5)."""
        key = self.cluster.key_of(2)
        self.result(self.client.get(key))
        self.cluster.network.host(ip_of(2)).freeze()
        reading, writing = self.client.get(key), self.client.put(key, "v")
        self.error(Unavailable, reading, 5.6)
        self.error(OutcomeUnknown, writing, 5.6)

    def test_more_at_once_than_may_be_in_flight(self) -> None:
        """Requests beyond the limit of a connection wait until there is room. None is lost."""
        key = self.cluster.key_of(1)
        self.result(self.client.get(key))
        started = self.cluster.network.clock.now
        calls = [self.client.put(key, str(at)) for at in range(5000)]
        versions = self.result(gatherResults(calls))
        self.assertEqual(len(set(versions)), 5000)
        self.assertLess(self.cluster.network.clock.now - started, 0.5)

    def test_close(self) -> None:
        """After `close` nothing is left, and requests fail."""
        self.result(self.client.get("k"))
        self.result(self.client.close())
        error = self.error(NotDone, self.client.get("k"), 0.1)
        self.assertIn("client is closed", str(error))
        ours = [t for t in self.cluster.network.open_transports() if t.host.ip == CLIENT_IP]
        self.assertEqual(ours, [])
