"""A check that cannot be made shows as unknown, and stops nothing."""

from io import BytesIO
from pathlib import Path
from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail

from kvtwist.cli.cluster.status import _disk, _missing
from kvtwist.core.cluster.groups import META
from kvtwist.core.cluster.target import address_of
from kvtwist.core.status.status import status_object
from kvtwist.errors import StoreFailed, Unavailable
from kvtwist.storage import layout
from kvtwist.storage.engine import Batch
from kvtwist.storage.offline.salvage import Salvage, read_disk
from kvtwist.wire.commands import ReadClock
from kvtwist.wire.survey import Survey
from tests.durable import DurableCase
from tests.inside import partitions_of


class UncheckedTests(DurableCase):
    size = 3
    partitions = 2
    capacity_bytes = 1 << 30

    def survey(self, clock_error=None):
        def ask(target, command, *more):
            if clock_error and (address_of(target), command) == (
                self.cluster.addresses[0],
                ReadClock,
            ):
                return fail(clock_error)
            return self.client.ask(target, command, *more)

        self.cluster.run(2)
        survey = Survey(ask)
        self.result(Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses)))
        return survey

    def assert_unknown(self, survey, note):
        status = status_object(survey)
        self.assertEqual(status["summary"]["level"], "warn")
        self.assertIn(note, status["notes"])
        self.assertEqual(_missing(survey), note)

    def assert_good(self, survey):
        self.assertEqual(status_object(survey)["summary"]["level"], "good")

    def test_disk(self):
        def metric():
            reports = node._parts.assembly.raft.reports
            reports.measure_disk()
            self.cluster.run(0.1)
            return {each.name: each.values for each in reports.disk_metrics()}[
                "kvtwist_disk_unknown"
            ]

        node = self.cluster.nodes[1]
        engine = partitions_of(node)._store._engine
        patch = self.patch(engine, "free_bytes", Mock(side_effect=StoreFailed("no descriptor")))
        survey = self.survey()
        self.assert_unknown(survey, "the state of node-1's disk is unknown: no descriptor")
        self.assertEqual(_disk(survey.by_name()["node-1"]), "unknown")
        self.assertEqual((metric(), node.trouble()), ({(): 1}, ""))
        patch.restore()
        self.assert_good(self.survey())
        self.assertEqual(metric(), {(): 0})

    def test_clock(self):
        survey = self.survey(Unavailable("no answer"))
        self.assert_unknown(survey, "the state of node-1's clock is unknown: no answer")

    def test_salvage_without_the_meta_group(self):
        def warnings():
            found, left = [], read_disk(Path("disk"), disk.synced, disk.marks)
            Salvage([left], found.append, Mock()).write(BytesIO(), 0, without_missing=True)
            return "".join(found)

        disk, damage = self.cluster.disks[1], Batch()
        self.assertNotIn("meta group", warnings())
        damage.put(layout.group_key(layout.HARD, META), b"damaged")
        disk.synced.commit(damage, sync=True)
        self.assertIn("unknown whether its replica of the meta group", warnings())
