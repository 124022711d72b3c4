"""The messages of SWIM as bytes: they arrive unchanged, and anything else is refused."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.swim import GossipUpdate, Kind, Message, State
from kvtwist.core.swim.messages import ACCUSERS_MAX, GOSSIP_UPDATES_MAX
from kvtwist.errors import MalformedRequest
from kvtwist.wire.codecs.swim_codec import MESSAGES_MAX, read_swim, write_swim
from tests.wire.properties import examples

ANN = "a" * 32

identities = st.binary(min_size=16, max_size=16).map(bytes.hex)
gossip_updates = st.builds(
    GossipUpdate,
    identities,
    st.sampled_from(State),
    st.integers(0, (1 << 64) - 1),
    st.lists(identities, max_size=ACCUSERS_MAX).map(tuple),
)
messages = st.builds(
    Message,
    st.sampled_from(Kind),
    identities,
    st.lists(gossip_updates, max_size=GOSSIP_UPDATES_MAX).map(tuple),
)


class SwimCodecTests(SynchronousTestCase):
    @examples(100)
    @given(st.lists(messages, max_size=4))
    def test_arrive_unchanged(self, sent: list[Message]) -> None:
        """Messages arrive as they were sent."""
        self.assertEqual(read_swim(write_swim(sent)), sent)

    @examples(200)
    @given(st.binary(max_size=80))
    def test_any_bytes(self, data: bytes) -> None:
        """Any bytes lead to messages or to `MalformedRequest`."""
        try:
            found = read_swim(data)
        except MalformedRequest:
            return
        self.assertEqual(write_swim(found), data)

    def test_limits(self) -> None:
        """W6: a member cannot send more than the limits allow."""
        gossip_update = GossipUpdate(ANN, State.SUSPECT, 1, (ANN,) * ACCUSERS_MAX)
        full = Message(Kind.PING, ANN, (gossip_update,) * GOSSIP_UPDATES_MAX)
        self.assertEqual(len(read_swim(write_swim([full] * MESSAGES_MAX))), MESSAGES_MAX)
        accused = GossipUpdate(ANN, State.SUSPECT, 1, (ANN,) * (ACCUSERS_MAX + 1))
        for too_much in (
            [Message(Kind.PING, ANN)] * (MESSAGES_MAX + 1),
            [Message(Kind.PING, ANN, (gossip_update,) * (GOSSIP_UPDATES_MAX + 1))],
            [Message(Kind.PING, ANN, (accused,))],
        ):
            with self.assertRaises(MalformedRequest):
                read_swim(write_swim(too_much))
