"""The numbers of Lifeguard, as tables."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.swim.awareness import changed, stretched
from kvtwist.core.swim.gossip_updates import repeats
from kvtwist.core.swim.suspicion import suspicion_ticks


class AwarenessTests(SynchronousTestCase):
    """The health score."""

    def test_limits(self) -> None:
        """It stays between 0 and 8."""
        for score, by, after in ((0, -1, 0), (0, 1, 1), (3, -1, 2), (7, 3, 8), (8, 1, 8)):
            self.assertEqual(changed(score, by), after, (score, by))

    def test_stretched(self) -> None:
        """A healthy node waits for an ack for 0.5 s, and the slowest one for 4.5 s."""
        self.assertEqual([stretched(10, score) for score in (0, 1, 8)], [10, 20, 90])


class SuspicionTests(SynchronousTestCase):
    """How long a member stays suspect."""

    def test_table(self) -> None:
        """In seconds, by the number of members, after 0, 1, 2 and 3 confirmations.

        Two members expect no confirmation, and three expect one (W2).
        """
        for members, *seconds in (
            (2, 24.0, 24.0, 24.0, 24.0),
            (3, 24.0, 4.0, 4.0, 4.0),
            (4, 24.0, 11.4, 4.0, 4.0),
            (10, 24.0, 11.4, 4.0, 4.0),
            (100, 48.0, 22.75, 8.0, 8.0),
            (1000, 72.0, 34.15, 12.0, 12.0),
        ):
            ticks = [suspicion_ticks(members, confirmations) for confirmations in range(4)]
            self.assertEqual([each / 20 for each in ticks], seconds, members)


class RepeatsTests(SynchronousTestCase):
    """How often a gossip update is repeated."""

    def test_table(self) -> None:
        """It grows with the digits of the number of members."""
        table = {1: 4, 9: 4, 10: 8, 99: 8, 100: 12, 999: 12}
        self.assertEqual({members: repeats(members) for members in table}, table)
