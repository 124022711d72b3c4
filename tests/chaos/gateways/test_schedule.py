"""The schedules of gateways."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.chaos.gateways.schedule import KINDS, ServerKind, draw
from tests.chaos.gateways.servers import ENGINES


class ScheduleTests(SynchronousTestCase):
    def test_a_run_has_all_kinds(self) -> None:
        for kinds in KINDS.values():
            schedule = draw(1, 180, 2, kinds)
            self.assertEqual({fault.kind for fault in schedule}, {*kinds})
            self.assertEqual(schedule, draw(1, 180, 2, kinds))
            self.assertNotEqual(schedule, draw(2, 180, 2, kinds))

    def test_the_servers_can_make_them(self) -> None:
        """Also those that are in no short run."""
        for engine, servers in ENGINES.items():
            for kind in {*KINDS[engine]} & {*ServerKind}:
                self.assertTrue(hasattr(servers, f"_{kind.name.lower()}"), (engine, kind))
