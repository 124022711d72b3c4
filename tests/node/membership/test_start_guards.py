"""What a node finds in its directory at a start."""

from twisted.logger import capturedLogs, formatEvent

from kvtwist.core.cluster import sync_history
from kvtwist.core.cluster.sync_history import Run, served_id
from kvtwist.storage.engine import Batch
from tests.durable import DurableCase
from tests.node.replication.groups import lone_rollback_detector


class GuardTests(DurableCase):
    def test_lost_marks_are_logged_once(self):
        self.put("k", "v")
        for is_lost in (False, True, False):
            self.cluster.crash(1)
            if is_lost:
                self.cluster.disks[1].marks.clear()
            with capturedLogs() as events:
                self.restart()
            self.assertEqual(sum("marks was missing" in formatEvent(e) for e in events), is_lost)
        self.assertEqual(self.get("k"), b"v")

    def test_a_served_run_within_that_of_a_clone_is_not_stored(self):
        rollback_detector = lone_rollback_detector(1)
        rollback_detector._first = rollback_detector._numbered = 5
        key, of_clone = served_id(rollback_detector._me), (Run(99, 3, 8),)
        rollback_detector._adopt(key, of_clone)
        rollback_detector.synced(rollback_detector.number_sync(Batch()))
        rollback_detector.served()
        self.assertEqual(sync_history.decode(rollback_detector.take_news()), {key: of_clone})
