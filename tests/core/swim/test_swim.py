"""One node: what it sends, and what it says of the others."""

from __future__ import annotations

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.swim import GossipUpdate, Kind, Liveness, Message, State, Swim
from kvtwist.core.swim.messages import GOSSIP_UPDATES_MAX
from kvtwist.core.swim.swim import LATE_TICKS, REQUESTS_MAX

PING = Message(Kind.PING, "a")


def gossip_updates(*gossip_updates: GossipUpdate) -> Message:
    return Message(Kind.GOSSIP_UPDATES, "a", gossip_updates)


class SwimTestCase(SynchronousTestCase):
    """Node a in a cluster of four."""

    def setUp(self) -> None:
        self.swim = self.started("abcd")

    def started(self, members: str) -> Swim:
        swim = Swim("a", 1, Random(1).random)
        swim.follow(members)
        return swim

    def pass_ticks(self, count: int, heard: str = "") -> list[tuple[str, Message]]:
        """Return the messages of this time, in which node heartbeats of the members in *heard*
        arrive."""
        for _ in range(count):
            self.swim.tick()
            for identity in heard:
                self.swim.heard(identity)
        return self.swim.take_messages()

    def answer(self, sender: str, message: Message) -> list[tuple[str, Message]]:
        """Return what the node sends because of *message*."""
        self.swim.take_messages()
        self.swim.receive(sender, message)
        return self.swim.take_messages()

    def states(self) -> str:
        """The first letters of the states of b, c and d. Silent is small."""
        letters = {State.ALIVE: "A", State.SILENT: "s", State.SUSPECT: "S", State.DEAD: "D"}
        return "".join(letters[self.swim.liveness(each).state] for each in "bcd")


class ProbeTests(SwimTestCase):
    """Pings, and helpers."""

    def test_heard_members_are_not_probed(self) -> None:
        """While node heartbeats of all members arrive, there are no messages."""
        self.assertEqual(self.pass_ticks(200, "bcd"), [])

    def test_steps(self) -> None:
        """A member falls silent: ping, after 0.5 s ping-req to all others, after 1 s suspect."""
        self.pass_ticks(30, "bcd")
        self.assertEqual(self.pass_ticks(9, "bc"), [])
        self.assertEqual(self.pass_ticks(1, "bc"), [("d", Message(Kind.PING, "d"))])
        self.assertEqual(self.states(), "AAs")
        self.assertEqual(self.pass_ticks(9, "bc"), [])
        asked = Message(Kind.PING_REQ, "d")
        self.assertEqual(sorted(self.pass_ticks(1, "bc")), [("b", asked), ("c", asked)])
        self.pass_ticks(9, "bc")
        self.assertEqual(self.states(), "AAs")
        self.pass_ticks(1, "bc")
        self.assertEqual(self.states(), "AAS")
        self.assertEqual(
            self.swim.take_changes(),
            [
                Liveness("d", State.SILENT, since_tick=40),
                Liveness("d", State.SUSPECT, since_tick=60, accusers=("a",)),
            ],
        )

    def test_slow_link(self) -> None:
        """W5: a member that answers others is not suspect, but silent for this node."""
        self.pass_ticks(30, "bcd")
        self.pass_ticks(20, "bc")
        self.swim.receive("b", Message(Kind.ACK, "d"))
        self.pass_ticks(10, "bc")
        self.assertEqual(self.states(), "AAs")
        self.assertFalse(self.swim.is_alive("d"))

    def test_returns(self) -> None:
        """A silent member is alive as soon as a node heartbeat or a message of it arrives."""
        for return_ in (lambda: self.swim.heard("d"), lambda: self.swim.receive("d", PING)):
            self.swim = self.started("abcd")
            self.pass_ticks(1, "bcd")
            self.pass_ticks(10, "bc")
            self.assertEqual(self.states(), "AAs")
            return_()
            self.assertEqual(self.states(), "AAA")
            self.assertEqual(
                [change.state for change in self.swim.take_changes()], [State.SILENT, State.ALIVE]
            )

    def test_refused(self) -> None:
        """If the port of a member is closed, the probe begins at once."""
        self.pass_ticks(1, "bcd")
        self.swim.refused("d")
        self.assertEqual(self.states(), "AAs")
        self.assertEqual(self.swim.take_messages(), [("d", Message(Kind.PING, "d"))])

    def test_helper(self) -> None:
        """A node pings for another one, and says what came of it."""
        request = Message(Kind.PING_REQ, "c")
        self.pass_ticks(1)
        self.assertEqual(self.answer("b", request), [("c", Message(Kind.PING, "c"))])
        self.assertEqual(self.answer("c", Message(Kind.ACK, "c")), [("b", Message(Kind.ACK, "c"))])
        self.answer("b", request)
        sent = self.pass_ticks(6)
        self.assertIn(("b", Message(Kind.NACK, "c")), sent)

    def test_helper_knows(self) -> None:
        """A helper that hears the member answers at once."""
        self.swim.heard("c")
        self.assertEqual(
            self.answer("b", Message(Kind.PING_REQ, "c")), [("b", Message(Kind.ACK, "c"))]
        )

    def test_requests_are_limited(self) -> None:
        """W6: a node pings for others only so many times at once."""
        names = [f"m{number}" for number in range(2 * REQUESTS_MAX)]
        self.swim.follow(names)
        for name in names[1:]:
            self.swim.receive(names[0], Message(Kind.PING_REQ, name))
        self.assertEqual(len(self.swim.take_messages()), REQUESTS_MAX)


class HealthTests(SwimTestCase):
    """The health score."""

    def test_missing_nacks(self) -> None:
        """A helper that says nothing lowers the trust of a node in itself. A nack does not."""
        for helpers_answer, score in ((True, 0), (False, 2)):
            self.swim = self.started("abcd")
            self.pass_ticks(25, "bcd")
            self.pass_ticks(25, "bc")
            if helpers_answer:
                for helper in "bc":
                    self.swim.receive(helper, Message(Kind.NACK, "d"))
            self.pass_ticks(5, "bc")
            self.assertEqual(self.states(), "AAS")
            self.assertEqual(self.swim.health_score, score)

    def test_late(self) -> None:
        """W7: a late tick accuses nobody. The score rises, and all time limits with it."""
        self.pass_ticks(30, "bcd")
        for _ in range(3):
            self.swim.tick(missed=1000)
        self.assertEqual((self.states(), self.swim.take_messages()), ("AAA", []))
        self.assertEqual(self.swim.health_score, 3)
        self.pass_ticks(10 + 2 * 4 * 10 - 1)
        self.assertEqual(self.states(), "sss")
        self.pass_ticks(1)
        self.assertEqual(self.states(), "SSS")

    def test_busy(self) -> None:
        """A tick that is a little late counts."""
        self.swim.tick(missed=LATE_TICKS - 1)
        self.assertEqual((self.swim.now_tick, self.swim.health_score), (1, 0))

    def test_recovers(self) -> None:
        """A node that hears the others becomes healthy again, without any probe."""
        self.swim.tick(missed=1000)
        self.pass_ticks(50, "bcd")
        self.assertEqual(self.swim.health_score, 0)


class GossipUpdateTests(SwimTestCase):
    """What a node believes, and tells."""

    def test_refutes(self) -> None:
        """A node that is accused tells the accuser at once that it is alive."""
        suspicion = GossipUpdate("a", State.SUSPECT, 1 << 20, ("b",))
        refutation = GossipUpdate("a", State.ALIVE, (1 << 20) + 1)
        self.assertEqual(
            self.answer("b", gossip_updates(suspicion)), [("b", gossip_updates(refutation))]
        )
        self.assertEqual(self.swim.health_score, 1)
        self.assertEqual(
            self.answer("c", gossip_updates(suspicion)), [("c", gossip_updates(refutation))]
        )
        self.assertEqual(self.swim.health_score, 1)

    def test_late_alive(self) -> None:
        """A late "alive" does not revive a dead member (al8n/memberlist #197).

        The node has heard that b is dead twice. The "alive" is from between the two.
        """
        self.swim.receive("c", gossip_updates(GossipUpdate("b", State.DEAD, 5)))
        self.swim.receive("c", gossip_updates(GossipUpdate("b", State.DEAD, 7)))
        sent = self.answer("d", gossip_updates(GossipUpdate("b", State.ALIVE, 6)))
        self.assertEqual(self.states(), "DAA")
        self.assertEqual(
            sent[0][1].gossip_updates[0], GossipUpdate("b", State.DEAD, 7), "d learns it"
        )

    def test_removed_member(self) -> None:
        """W6: a removed member stays removed while gossip still names it (mimir #13810)."""
        self.swim.follow("abc")
        for told in (
            GossipUpdate("d", State.ALIVE, 9),
            GossipUpdate("d", State.SUSPECT, 9, ("b",)),
        ):
            self.assertEqual(self.answer("b", gossip_updates(told)), [])
        self.assertRaises(KeyError, self.swim.liveness, "d")
        self.assertEqual(self.answer("d", PING), [])
        self.swim.heard("d")
        self.assertEqual(self.answer("b", Message(Kind.PING_REQ, "d"))[0][1].kind, Kind.NACK)

    def test_removed_from_the_news(self) -> None:
        """Nobody hears of a member that was removed."""
        self.swim.receive("b", gossip_updates(GossipUpdate("d", State.DEAD, 9)))
        self.swim.follow("abc")
        sent = self.pass_ticks(30)
        self.assertTrue(sent)
        self.assertFalse(any(message.gossip_updates for _, message in sent))

    def test_removed_suspect(self) -> None:
        """Nothing is left of a member that was removed during a probe, and comes back."""
        self.pass_ticks(30, "bcd")
        self.pass_ticks(30, "bc")
        self.assertEqual(self.states(), "AAS")
        self.swim.refused("c")
        self.swim.follow("ab")
        self.pass_ticks(1000, "b")
        self.swim.follow("abcd")
        self.assertEqual(self.states(), "AAA")

    def test_gossip_updates_are_limited(self) -> None:
        """W6: a node reads and sends a limited number of gossip updates, however many it gets."""
        names = [f"m{number}" for number in range(3 * GOSSIP_UPDATES_MAX)]
        self.swim.follow(names)
        told = [GossipUpdate(name, State.DEAD, 1, tuple(names)) for name in names]
        self.swim.receive("m0", gossip_updates(*told))
        dead = [name for name in names if self.swim.liveness(name).state is State.DEAD]
        self.assertEqual(dead, names[:GOSSIP_UPDATES_MAX])
        self.assertEqual(len(self.swim.liveness("m1").accusers), 3)
        for start in (10, 20):
            self.swim.receive("m0", gossip_updates(*told[start:]))
        [(_, answer)] = self.answer("m29", PING)
        self.assertLessEqual(len(answer.gossip_updates), GOSSIP_UPDATES_MAX)
        self.assertEqual(answer.gossip_updates[0].identity, "m29", "the suspicion comes first")

    def test_suspicion_has_room(self) -> None:
        """An accused member learns it, even if it is wrong about ten others."""
        names = [f"m{number}" for number in range(GOSSIP_UPDATES_MAX + 1)]
        self.swim.follow(names)
        for name in names:
            self.swim.receive("m0", gossip_updates(GossipUpdate(name, State.DEAD, 5)))
        outdated = [GossipUpdate(name, State.ALIVE, 0) for name in names[1:]]
        [(_, answer)] = self.answer("m0", Message(Kind.PING, "a", tuple(outdated)))
        self.assertEqual(
            [gossip_update.identity for gossip_update in answer.gossip_updates],
            names[:GOSSIP_UPDATES_MAX],
        )

    def test_silence_is_no_gossip_update(self) -> None:
        """Each node finds out itself whom it does not hear."""
        self.swim.receive("b", gossip_updates(GossipUpdate("d", State.SILENT, 9)))
        self.assertEqual(self.states(), "AAA")

    def test_accusers_are_members(self) -> None:
        """W6: unknown accusers confirm nothing, and one accuser cannot confirm itself."""
        accusers = ("x", "y", "b")
        self.swim.receive("b", gossip_updates(GossipUpdate("d", State.SUSPECT, 0, accusers)))
        self.swim.receive("b", gossip_updates(GossipUpdate("d", State.SUSPECT, 0, ("b", "b", "b"))))
        self.assertEqual(self.swim.liveness("d").accusers, ("b",))

    def test_heard_members_do_not_die(self) -> None:
        """W5: a suspect that this node still hears is not declared dead here. It is told of the
        suspicion once a second."""
        suspicion = GossipUpdate("d", State.SUSPECT, 0, ("b", "c"))
        self.swim.receive("b", gossip_updates(suspicion))
        sent = self.pass_ticks(20 * 60, "bcd")
        self.assertEqual(self.states(), "AAS")
        told = [message for to, message in sent if to == "d"]
        self.assertTrue(all(message.gossip_updates[0] == suspicion for message in told))
        self.assertEqual(len(told), 1 + 60, "once more with the other news")
