"""What each kind of node answers to each command."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.state.operations import Put
from kvtwist.errors import KvtwistError
from kvtwist.wire import commands
from tests.cluster import PORT, MemoryCluster, ip_of
from tests.durable import DurableCluster
from tests.gateway.gateways import Gateways

ANSWERS = """
                    durable             memory              gateway
Ping                ok                  ok                  ok
Tunnel              Refused             Refused             Refused
GetBootstrapState   ok                  ok                  ok
DescribeTopology    ok                  ok                  ok
GetEpoch            ok                  ok                  ok
ReadClock           ok                  ok                  ok
ReadTopology        ok                  UnknownCommand      Refused
ReadPolicy          ok                  UnknownCommand      UnknownCommand
ChangeMap           ok                  UnknownCommand      Refused
Status              ok                  ok                  ok
DescribeReplicas    ok                  ok                  ok
DescribeDisks       ok                  ok                  ok
ReadEvents          ok                  ok                  ok
SampleLoad          ok                  ok                  ok
NotePrefixDelete    ok                  ok                  ok
Get                 ok                  ok                  ok
Put                 ok                  ok                  ok
Delete              ok                  ok                  ok
CompareAndSet       ok                  ok                  ok
Increment           ok                  ok                  ok
Touch               ok                  ok                  ok
Batch               ok                  ok                  ok
Transaction         ok                  ok                  ok
OpenSession         ok                  ok                  ok
GetMany             ok                  ok                  ok
ObserveKeys         ok                  ok                  ok
PutMany             ok                  ok                  ok
AddMany             ok                  ok                  ok
DeleteMany          ok                  ok                  ok
Scan                ok                  ok                  ok
ScanReverse         ok                  ok                  ok
ScanMany            ok                  ok                  ok
ReadChanges         ok                  ok                  UnknownCommand
ReadSnapshot        UnknownCommand      UnknownCommand      ok
Watch               ok                  ok                  ok
Wait                ok                  ok                  ok
PauseTransactions   ok                  UnknownCommand      UnknownCommand
SurveyTransactions  ok                  UnknownCommand      UnknownCommand
PinBackup           ok                  Refused             Refused
KeepBackup          Unavailable         Refused             Refused
OpenBackup          ok                  Refused             Refused
ReadBackup          Unavailable         Refused             Refused
CloseBackup         Unavailable         Refused             Refused
BackupDone          ok                  Refused             Refused
TransactionStep     MalformedRequest    UnknownCommand      UnknownCommand
WoundTransaction    ok                  UnknownCommand      UnknownCommand
ReadTransactions    ok                  UnknownCommand      UnknownCommand
OfferSnapshot       MalformedRequest    UnknownCommand      UnknownCommand
SnapshotPiece       Unavailable         UnknownCommand      UnknownCommand
"""
"""Callers rely on the errors, too: ``kvcli`` tells the kinds apart by `UnknownCommand`."""

VALUES = {
    **dict.fromkeys(("key", "value", "entry", "configuration", "piece", "prefix"), b"1"),
    **dict.fromkeys(("keys", "values"), (b"1",)),
    **dict.fromkeys(("watched", "numbers", "revisions", "times"), (0,)),
    "starts": (b"2",),
    "ends": (None,),
    "member": "nobody",
    "change": "pause",
    "subjects": (),
    "conditions": (),
    "operations": (Put(b"1", b"1"),),
    "partition": 0,
}
"""Of the required arguments. All others are 99."""


def answers(network, client):
    """By command: ``ok``, or the error."""
    found = {}
    for command in commands.COMMANDS:
        if command.requiresAnswer and command is not commands.Hello:
            names = (name.decode() for name, each in command.arguments if not each.optional)
            arguments = {name: VALUES.get(name, 99) for name in names}
            if command is commands.SampleLoad:
                arguments["timeout_ms"] = 1
            try:
                network.result_of(client.ask(Address(ip_of(1), PORT), command, arguments))
                found[command.__name__] = "ok"
            except KvtwistError as error:
                found[command.__name__] = error
    return found


class KindTests(SynchronousTestCase):
    maxDiff = None

    def check(self, kind, found):
        kinds, *rows = (line.split() for line in ANSWERS.strip().splitlines())
        self.assertEqual(
            {name: each if each == "ok" else type(each).__name__ for name, each in found.items()},
            {name: row[kinds.index(kind)] for name, *row in rows},
        )

    def answers_of(self, cluster):
        cluster.found()
        return answers(cluster.network, cluster.client())

    def test_durable(self):
        self.check("durable", self.answers_of(DurableCluster(1, 1)))

    def test_memory(self):
        found = self.answers_of(MemoryCluster(1, partitions=1))
        self.check("memory", found)
        self.assertIn("a cluster in memory cannot be backed up", str(found["OpenBackup"]))

    def test_gateway(self):
        gateways = Gateways(1)
        gateways.network.run(1)
        found = answers(gateways.network, gateways.client(1))
        self.check("gateway", found)
        self.assertIn("use the engine's own tools", str(found["OpenBackup"]))
        self.assertIn("start more gateways", str(found["ChangeMap"]))
