"""Hostile clients against a real node: its memory stays limited, and it serves others (T5)."""

from __future__ import annotations

import contextlib
import re
import socket
import threading
import time
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.wire.amp.boxes import ASK, COMMAND, pair, write_box
from kvtwist.wire.codecs.fragments import cut
from kvtwist.wire.commands import Hello, Put
from kvtwist.wire.handshake import Handshake
from tests.processes.nodes import TWISTD, Processes

GROWTH_BYTES_MAX = 64 << 20
ATTACK_BYTES = 256 << 20
ATTACK_SECONDS_MAX = 15.0
CONNECTIONS = 100
UNFINISHED_BYTES = 8 << 20
CROWD = 1024
HELD_BYTES_MAX = 64 << 20
"""Without a common limit, 100 connections of 8 MiB each would take eleven times as much."""


class AttackTests(SynchronousTestCase):
    """One node, an attacker, and another client."""

    def setUp(self) -> None:
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        self.port = self.processes.ports[0]
        options = (f"--addr=:{self.port}", f"--held-bytes-max={HELD_BYTES_MAX}")
        self.node = self.processes.run((*TWISTD, "-n", "kvnode", *options), "node")
        self.node.wait_for("bootstrapped cluster")
        self.serve()
        self.before_bytes = self.resident_bytes()

    def resident_bytes(self) -> int:
        """Return the node's memory."""
        status = Path(f"/proc/{self.node.pid}/status").read_text()
        found = re.search(r"VmRSS:\s+(\d+) kB", status)
        assert found is not None
        return int(found.group(1)) << 10

    def serve(self) -> None:
        """Put and get as another client."""
        self.assertEqual(self.processes.kvcli("put", "k", "v").returncode, 0)
        self.assertEqual(self.processes.kvcli("get", "k").stdout, b"v\n")

    def attack(self, *attackers: Callable[[socket.socket], object]) -> int:
        """Run each of *attackers* on its own connection, while another client is served. Return how
        much the node's memory grew at most."""
        threads = [threading.Thread(target=self.run_attacker, args=(one,)) for one in attackers]
        for thread in threads:
            thread.start()
        most = 0
        end = time.monotonic() + ATTACK_SECONDS_MAX
        while any(thread.is_alive() for thread in threads) and time.monotonic() < end:
            most = max(most, self.resident_bytes())
            self.serve()
        for thread in threads:
            thread.join()
        self.serve()
        return max(most, self.resident_bytes()) - self.before_bytes

    def run_attacker(self, attacker: Callable[[socket.socket], object]) -> None:
        with (
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", self.port), timeout=5) as peer,
        ):
            attacker(peer)

    def test_one_endless_box(self) -> None:
        """A box without an end does not fill the memory."""
        sent = []

        def endless(peer: socket.socket) -> None:
            for at in range(ATTACK_BYTES // 65_000):
                peer.sendall(pair(b"%d" % at, b"x" * 65_000))
                sent.append(65_000)

        self.assertLess(self.attack(endless), GROWTH_BYTES_MAX)
        self.assertGreater(sum(sent), ATTACK_BYTES // 2)

    def test_answers_that_are_not_read(self) -> None:
        """A client that requests large values and reads no answers does not fill the memory."""
        self.assertEqual(
            self.processes.kvcli("put", "large", "-", stdin=b"x" * (4 << 20)).returncode, 0
        )
        self.before_bytes = self.resident_bytes()
        asked: list[int] = []

        def deaf(peer: socket.socket) -> None:
            peer.settimeout(3)
            for request in requests(b"large"):
                peer.sendall(request)
                asked.append(1)
                if len(asked) > 100_000:
                    break

        growth = self.attack(deaf)
        self.assertLess(growth, GROWTH_BYTES_MAX)
        self.assertGreater(len(asked), ATTACK_BYTES // (4 << 20))

    def test_many_boxes_in_flight(self) -> None:
        """Endless small requests without reading do not fill the memory."""
        asked: list[int] = []

        def flood(peer: socket.socket) -> None:
            peer.settimeout(3)
            batch = b"".join(islice(requests(b"k"), 1000))
            while len(asked) < 2000:
                peer.sendall(batch)
                asked.append(1000)

        self.assertLess(self.attack(flood), GROWTH_BYTES_MAX)
        self.assertGreater(sum(asked), 10_000)

    def test_large_greetings(self) -> None:
        """A node stores little of a peer's handshake, however large it is."""
        arguments = Hello.makeArguments(Handshake().arguments(), None)
        padding = b"".join(pair(b"auth.%d" % at, b"x" * 65_535) for at in range(2, 60))
        head = {ASK: b"1", COMMAND: b"Hello", **arguments, b"auth": b"x" * 65_535}
        greeting = write_box(head)[:-2] + padding + b"\0\0"
        with contextlib.ExitStack() as stack:
            for _ in range(CONNECTIONS):
                address = ("127.0.0.1", self.port)
                peer = stack.enter_context(socket.create_connection(address, timeout=5))
                peer.sendall(greeting)
                self.assertEqual(peer.recv(9), b"\0\7_answer")
            self.assertLess(self.resident_bytes() - self.before_bytes, GROWTH_BYTES_MAX)

    def test_many_connections_with_unfinished_boxes(self) -> None:
        """Many connections with unfinished boxes do not fill the memory together, although each
        stays within its limits."""
        sent: list[int] = []
        all_have_begun = threading.Barrier(CONNECTIONS)

        def begin(box: bytes) -> Callable[[socket.socket], None]:
            def unfinished(peer: socket.socket) -> None:
                try:
                    for at in range(0, len(box), 1 << 16):
                        peer.sendall(box[at : at + (1 << 16)])
                        sent.append(1 << 16)
                finally:
                    all_have_begun.wait(ATTACK_SECONDS_MAX)

            return unfinished

        box = write_box({ASK: b"1", COMMAND: b"Put", b"key": b"k"})[:-2]
        box += b"".join(pair(b"%d" % at, b"x" * 65_000) for at in range(UNFINISHED_BYTES // 65_000))
        fragments = b"".join(list(cut(box))[:-1])
        attackers = [begin(fragments if at % 2 else box) for at in range(CONNECTIONS)]
        growth_bytes = self.attack(*attackers)
        self.assertGreater(sum(sent), HELD_BYTES_MAX + GROWTH_BYTES_MAX)
        self.assertLess(growth_bytes, HELD_BYTES_MAX + GROWTH_BYTES_MAX)
        self.assertGreater(growth_bytes, HELD_BYTES_MAX // 2)
        lines = re.findall(".*connection dropped: over held_bytes_max=.*", self.node.output)
        self.assertGreater(len(lines), 0)
        self.assertLess(len(lines), ATTACK_SECONDS_MAX + 5)


class FilesTests(SynchronousTestCase):
    """One node that may open few files."""

    def start(self, ulimit: str) -> int:
        """Start the node with the limit that the shell command *ulimit* sets. Return its id."""
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        command = (*TWISTD, "-n", "kvnode", f"--addr=:{self.processes.ports[0]}")
        shell = ("/bin/sh", "-c", f'{ulimit}; exec "$0" "$@"')
        self.node = self.processes.run((*shell, *command), "node")
        self.node.wait_for("bootstrapped cluster")
        return self.node.pid

    def test_idle_connections(self) -> None:
        """With many idle connections, a node can still open the files of its store."""
        self.start(f"ulimit -n {CROWD}")
        address = ("127.0.0.1", self.processes.ports[0])
        with contextlib.ExitStack() as stack:
            writer = stack.enter_context(socket.create_connection(address, timeout=20))
            for _ in range(CROWD):
                # The node resets those that are too many, at times before `connect` returns.
                with contextlib.suppress(ConnectionResetError):
                    stack.enter_context(socket.create_connection(address, timeout=5))
            for number in range(9):  # the store opens a new log after 32 MiB
                value = Put.makeArguments({"key": b"%d" % number, "value": bytes(8 << 20)}, None)
                writer.sendall(write_box({ASK: b"1", COMMAND: b"Put", **value}))
                self.assertEqual(writer.recv(1000)[:9], b"\0\7_answer")
        self.assertIsNone(self.node.status)

    def test_as_many_as_allowed(self) -> None:
        """A node raises a low limit of open files as far as the system allows."""
        pid = self.start("ulimit -S -n 300")
        found = re.search(r"Max open files +(\d+) +(\d+)", Path(f"/proc/{pid}/limits").read_text())
        assert found is not None
        self.assertEqual(found.group(1), found.group(2))


def requests(key: bytes) -> Iterator[bytes]:
    """Yield endless requests for *key*."""
    number = 0
    while True:
        number += 1
        yield write_box({ASK: b"%x" % number, COMMAND: b"Get", b"key": key})
