"""A follower whose leader's node is late for a known reason."""

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import Role
from kvtwist.core.raft.messages import AppendRequest, Heartbeat, PreVoteRequest, PreVoteResponse
from tests.core.raft.group import BASE, PLAIN, member, only

SETTINGS = replace(PLAIN, pre_vote=True, check_quorum=True)
HEARTBEAT = Heartbeat(2, 1, 1, commit=0)


class ExcuseTests(SynchronousTestCase):
    def setUp(self):
        self.one = member(1, settings=SETTINGS)
        self.one.step(HEARTBEAT)

    def excuse(self, ticks, replica=2):
        for _ in range(ticks):
            self.one.tick()
            self.one.raft.excuse(replica)

    def would_vote(self):
        answers = only(PreVoteResponse, self.one.step(PreVoteRequest(3, 1, 2, 1, 1)))
        return any(each.granted for each in answers)

    def test_a_late_leader_stays(self):
        """Each kind of its messages renews the allowance."""
        for hear in (
            lambda: self.one.step(HEARTBEAT),
            lambda: self.one.step(AppendRequest(2, 1, 1, 1, 1, (), 0)),
            lambda: self.assertIsNotNone(self.one.raft.answer_heartbeat(HEARTBEAT)),
        ) * 2:
            self.excuse(7 * BASE - 1)
            self.assertEqual((self.one.raft.leader, self.would_vote()), (2, False))
            hear()

    def test_a_node_that_no_longer_leads_blocks_no_election(self):
        self.excuse(7 * BASE)
        self.assertTrue(self.would_vote())
        self.excuse(BASE)
        self.assertIs(self.one.raft.role, Role.PRE_CANDIDATE)

    def test_an_excuse_for_another_follower_does_nothing(self):
        self.excuse(BASE, replica=3)
        self.assertTrue(self.would_vote())
