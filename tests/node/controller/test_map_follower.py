"""Maps that arrive at a bad time."""

from dataclasses import replace
from unittest import mock

from twisted.internet.defer import maybeDeferred

from tests.durable import DurableCase
from tests.inside import controller_of


class StopTests(DurableCase):
    def test_a_map_that_arrives_after_the_stop_touches_no_replica(self):
        """The store is closed by then."""
        node = self.cluster.nodes[1]
        follower = controller_of(node)._follower
        saved = follower._cluster.saved
        self.result(maybeDeferred(node.stopService))
        with mock.patch.object(follower._host, "change_replicas") as change:
            follower.follow(replace(saved, epoch=saved.epoch + 1))
        change.assert_not_called()
