"""What a gateway does when its engine fails or is slow. In virtual time."""

from __future__ import annotations

from contextlib import redirect_stdout
from dataclasses import replace
from io import StringIO
from typing import Any

from twisted.internet.task import deferLater
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cluster.status import status
from kvtwist.cli.show import Printer
from kvtwist.core.address import parse_address
from kvtwist.core.state.answers import BelowWindow, UnknownSession, Written
from kvtwist.core.state.commands import NO_SESSION, OpenSession, Write
from kvtwist.core.state.operations import Delete, Increment
from kvtwist.core.status.dashboard_messages import ClusterView
from kvtwist.errors import (
    ConfigurationError,
    EngineUnavailable,
    OutcomeUnknown,
    Refused,
    Unavailable,
)
from kvtwist.gateway.sessions import FORGET_EVERY
from kvtwist.node.partitions.memory import GENERATION
from kvtwist.service import NodeConfig
from kvtwist.web.source import ClusterSource
from kvtwist.wire.commands import OpenBackup, ReadTopology
from tests.cluster import ip_of
from tests.gateway.gateways import Gateways
from tests.inside import asker_of, partitions_of


class LostAnswerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.gateways = Gateways(2)

    def test_exactly_once(self) -> None:
        """A write whose answer was lost is sent again, and done once."""

        async def test() -> None:
            client = self.gateways.client(1)
            await client.increment("hits", 1)
            self.gateways.engine.answers_lost = 3
            counted = await client.increment("hits", 1)
            self.assertEqual(counted.number, 2)
            counted = await client.increment("hits", 1)
            self.assertEqual(counted.number, 3)

        self.gateways.run(test())

    def test_a_stored_answer_needs_a_write(self) -> None:
        """A failover may still lose it. So may the deletion that a write without a session sees."""
        network, engine = self.gateways.network, self.gateways.engine
        records = partitions_of(self.gateways.nodes[1])._records
        session = self.gateways.run(records.sessions.open(OpenSession(0, GENERATION, 60_000)))
        write = Write(0, GENERATION, session.session, 0, 0, (Increment(b"hits", 1),))
        answer = network.result_of(records.writes.write(write))
        engine.is_read_only = True
        for node in self.gateways.nodes.values():
            retry = partitions_of(node)._records.writes.write(write)
            self.assertRaises(OutcomeUnknown, network.result_of, retry)
        delete = Write(0, GENERATION, NO_SESSION, 0, 0, (Delete(b"absent"),))
        self.assertRaises(EngineUnavailable, network.result_of, records.writes.write(delete))
        engine.is_read_only = False
        self.assertEqual(network.result_of(records.writes.write(write)), answer)

    def test_a_failover_loses_the_answer_that_a_retry_has_read(self) -> None:
        """The write is done again, in the database that remains."""
        network, engine = self.gateways.network, self.gateways.engine
        records = partitions_of(self.gateways.nodes[1])._records
        session = self.gateways.run(records.sessions.open(OpenSession(0, GENERATION, 60_000)))
        write = Write(0, GENERATION, session.session, 0, 0, (Increment(b"hits", 1),))
        standby = {**engine._entries}
        network.result_of(records.writes.write(write))

        async def after_failover(transaction):
            del engine.write
            engine._entries = standby
            return await engine.write(transaction)

        engine.write = after_failover
        (counted,) = network.result_of(records.writes.write(write)).results
        self.assertIs(engine._entries, standby)
        found = network.result_of(self.gateways.client(2).get("hits"))
        self.assertEqual((found.value, found.version), (b"1", counted.version))

    def test_many_keys(self) -> None:
        """More writes than a session has room for all succeed, although answers are lost."""

        async def test() -> None:
            client = self.gateways.client(1)
            await client.put("fig", "")
            self.gateways.engine.answers_lost = 10
            began = self.gateways.network.clock.now
            await client.put_many({f"fig:{number}": "" for number in range(1500)})
            self.assertLess(self.gateways.network.clock.now - began, 3)

        self.gateways.run(test())


class StatusTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.gateways = Gateways(2)

    def status(self) -> dict[str, Any]:
        status: dict[str, Any] = self.gateways.network.result_of(self.gateways.nodes[1].status())
        return status

    def page_summary(self) -> tuple[str, str, str] | None:
        """What the page says above all."""
        node, network = self.gateways.nodes[1], self.gateways.network
        reactor = network.host(ip_of(1))
        source = ClusterSource(reactor, asker_of(node).ask, lambda: [node.cluster.me.address])
        view: ClusterView = network.result_of(source.look())
        return view.summary

    def test_down_and_up(self) -> None:
        """Clients get `Unavailable` while the engine is down. The gateway is not ready, and its
        status says why."""

        engine, network = self.gateways.engine, self.gateways.network
        client = self.gateways.client(1, timeout_seconds=2)
        network.result_of(client.put("fig", "green"))
        network.run(2)
        summary = self.status()["summary"]
        self.assertEqual(summary["level"], "good")
        self.assertIn("the data is in a dictionary", summary["more"])
        self.assertEqual(self.status()["key_count"], 1)
        engine.is_down = True
        new = self.gateways.client(1, timeout_seconds=2)
        for call in (client.get("fig"), client.put("fig", ""), new.put("fig", "")):
            with self.assertRaisesRegex(
                Unavailable, r"^the dictionary is closed \(timeout: 2 s\) \[... 'fig', .*gate-1]$"
            ):
                network.result_of(call)
        self.assertEqual(self.gateways.nodes[1].trouble(), "the dictionary is closed")
        status = self.status()
        self.assertEqual((status["summary"]["level"], status["available"]), ("bad", 0))
        self.assertEqual(status["summary"]["more"], "the dictionary is closed.")
        self.assertEqual(self.page_summary(), tuple(status["summary"].values()))
        engine.is_down = False
        network.run(2)
        self.assertEqual(self.gateways.nodes[1].trouble(), "")
        self.assertEqual(network.result_of(client.get("fig")).value, b"green")

    def test_no_write_is_possible(self):
        """The gateway is not ready, although reads work."""
        network, client = self.gateways.network, self.gateways.client(1)
        network.result_of(client.put("fig", "green"))
        self.gateways.engine.is_read_only = True
        network.run(2)
        self.assertEqual(self.gateways.nodes[1].trouble(), "the dictionary is read-only")
        self.assertEqual(network.result_of(client.get("fig")).value, b"green")

    def test_sweep_fails(self):
        """The gateway stays ready, and says so once in its log, in its status and in a metric."""

        async def sweep():
            if is_failing:
                raise EngineUnavailable("the statement takes too long")
            return False

        def metric():
            return partitions_of(node).stats().is_sweep_failing

        network, node, is_failing = self.gateways.network, self.gateways.nodes[1], True
        self.patch(partitions_of(node)._engine, "sweep", sweep)
        with capturedLogs() as events:
            network.run(10)
            summary = self.status()["summary"]
            self.assertEqual((summary["level"], node.trouble(), metric()), ("warn", "", True))
            self.assertRegex(summary["text"], "expired keys are not deleted.*takes too long")
            self.assertEqual(self.page_summary(), tuple(summary.values()))
            is_failing = False
            network.run(2)
        self.assertEqual((self.status()["summary"]["level"], metric()), ("good", False))
        failing, working = (line for line in map(formatEvent, events) if "expired" in line)
        self.assertIn("takes too long", failing)
        self.assertIn("deleted again", working)

    def test_count_fails(self):
        async def count():
            raise EngineUnavailable("the statement takes too long")

        records = partitions_of(self.gateways.nodes[1])._upkeep._records
        patch = self.patch(records, "count", count)
        with capturedLogs() as events:
            self.gateways.network.run(15)
            patch.restore()
            self.gateways.network.run(15)
        failing, working = (line for line in map(formatEvent, events) if "count" in line)
        self.assertRegex(failing, "unknown.*takes too long")
        self.assertIn("counted again", working)

    def test_other_gateway(self) -> None:
        """`kvcli status` shows each gateway that it has asked."""
        self.gateways.network.run(2)
        console = StringIO()
        with redirect_stdout(console):
            peers = f"{ip_of(1)}:8001,{ip_of(2)}:8001"
            client = self.gateways.client(1, 2)
            self.gateways.run(status(client, Printer(as_json=False), peers, with_partitions=False))
        text = "10.0.0.2:8001 is another gateway to the same data, gate-2: it works"
        self.assertIn(text, console.getvalue())

    def test_start_without_engine(self) -> None:
        """A gateway waits for its engine, and says so."""
        self.gateways.engine.is_down = True
        node = self.gateways.start(3)
        self.gateways.network.run(3)
        self.assertIn("gate-3 waits for a dictionary", node.trouble())
        self.gateways.engine.is_down = False
        self.gateways.network.run(1)
        self.assertEqual(node.trouble(), "")
        first = self.gateways.nodes[1].cluster.founded()
        self.assertEqual(node.cluster.founded().cluster_id, first.cluster_id)

    def test_gateway_fails(self) -> None:
        """A client that knows two gateways goes on with the other one, in the same session."""

        async def count() -> int:
            return (await client.increment("hits", 1)).number

        client = self.gateways.client(1, 2)
        for number in (1, 2, 1):
            self.assertEqual(self.gateways.run(count()), self.expected + 1)
            self.expected += 1
            self.gateways.network.crash(ip_of(number))
            self.gateways.run(count())
            self.expected += 1
            self.gateways.nodes[number] = self.gateways.start(number)
            self.gateways.network.run(3)

    expected = 0


class SessionTests(SynchronousTestCase):
    def test_old_answers(self) -> None:
        """The engine has few answers that no client needs any more. A session that is not used
        ends."""
        gateways = Gateways(1)
        client = gateways.client(1)

        async def test() -> None:
            for _ in range(3 * FORGET_EVERY + 8):
                await client.increment("hits", 1)

        gateways.run(test())
        sessions = [key for key in gateways.engine.all_keys() if b"sessions" in key]
        self.assertLess(len(sessions), FORGET_EVERY + 16)
        gateways.network.run(1300)
        self.assertEqual(len(gateways.engine.all_keys()), 2)  # the cluster, and "hits"

    def test_session_in_use(self):
        """It lasts, although it has few writes."""
        gateways = Gateways(1)
        client, sessions = gateways.client(1), set()
        for _ in range(15):
            gateways.network.result_of(client.increment("hits", 1))
            sessions |= {key[:33] for key in gateways.engine.all_keys() if b"sessions" in key}
            gateways.network.run(55)
        self.assertEqual(len(sessions), 1)

    def test_one_lease_for_many_keys(self):
        """Also while the first one is not granted yet."""
        gateways = Gateways(1)
        client, lease, granted = gateways.client(1), gateways.engine.lease, []
        gateways.network.result_of(client.put("fig", ""))

        async def slow_lease(seconds, is_renewable):
            await deferLater(gateways.network.host(ip_of(1)), 0.05)
            granted.append(seconds)
            return await lease(seconds, is_renewable)

        self.patch(partitions_of(gateways.nodes[1])._engine, "lease", slow_lease)
        keys = {f"fig:{number}": "" for number in range(500)}
        gateways.network.result_of(client.put_many(keys, ttl_seconds=3600))
        self.assertEqual(len(granted), 1)
        self.assertTrue(3600 < granted[0] < 3637, granted)

    def test_late_write(self) -> None:
        """A write that arrives after its client has the answer to a later one is refused, although
        its own answer is deleted."""
        gateways = Gateways(1)
        records = partitions_of(gateways.nodes[1])._records
        assert records is not None

        async def test() -> None:
            opened = await records.sessions.open(OpenSession(0, 1, 60_000))
            late = Write(0, 1, opened.session, 5, 0, (Increment(b"hits"),))
            self.assertIsInstance(await records.writes.write(late), Written)
            await records.sessions.forget_answers(replace(late, seq=63, lowest_unanswered=60))
            self.assertEqual(await records.writes.write(late), BelowWindow(5, 60))
            unknown = await records.writes.write(replace(late, session=12345))
            self.assertEqual(unknown, UnknownSession(12345))
            (record,) = await records.get([b"hits"])
            assert record is not None
            self.assertEqual(record[0], b"1")

        gateways.run(test())


class OptionTests(SynchronousTestCase):
    """What a gateway cannot do is refused in one line."""

    def test_options(self) -> None:
        wrong: list[tuple[dict[str, Any], str]] = [
            (
                {"memory": True},
                "another database stores and replicates the data: leave out --memory",
            ),
            ({"founders": ":8001"}, "leave out --peers"),
            ({"data_dir": "x"}, "leave out --data-dir"),
            ({"partitions": 64}, "leave out --partitions"),
            ({"engine": "redis://:secret@x"}, "--engine=redis://... is not possible: use etcd://"),
            ({"engine": "host=x password=secret"}, "--engine is not possible"),
            ({"engine": "postgres://kv:secret@x/kv"}, "PGPASSWORD"),
            ({"engine": "postgresql://kv:se@cret/secret@x/kv"}, "PGPASSWORD"),
            ({"engine": "postgresql://x/kv?%70assword=secret"}, "PGPASSWORD"),
            ({"engine": "postgresql://kv:secret@x/kv"}, "PGPASSWORD"),
        ]
        for options, message in wrong:
            with self.assertRaisesRegex(ConfigurationError, message) as caught:
                NodeConfig("gate-1", parse_address(":8001"), **{"engine": "etcd://x", **options})
            self.assertNotIn("secret", str(caught.exception))

    def test_commands(self) -> None:
        gateways = Gateways(1)
        client = gateways.client(1)
        address = gateways.nodes[1].cluster.me.address
        for command, arguments, message in (
            (OpenBackup, {"partition": 0}, "use the engine's own tools"),
            (ReadTopology, {}, "start more gateways with the same --engine"),
        ):
            with self.assertRaisesRegex(Refused, f"^gate-1 keeps its data in a dict.*{message}$"):
                gateways.network.result_of(client.ask(address, command, arguments, 1.0))
