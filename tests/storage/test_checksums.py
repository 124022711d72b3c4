"""Checksums: data that the disk has changed is never returned (S3)."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import StoreDamaged
from kvtwist.storage.checksums import decode_frame, encode_frame


class FrameTests(SynchronousTestCase):
    @given(st.binary(max_size=40), st.binary(max_size=200))
    def test_both_ways(self, key: bytes, payload: bytes) -> None:
        """A payload can be read back from its frame."""
        self.assertEqual(decode_frame(key, encode_frame(key, payload)), payload)

    @given(st.binary(max_size=20), st.binary(max_size=60), st.data())
    def test_any_changed_bit_is_noticed(
        self, key: bytes, payload: bytes, data: st.DataObject
    ) -> None:
        """A frame with any flipped bit is refused."""
        frame = bytearray(encode_frame(key, payload))
        bit = data.draw(st.integers(0, len(frame) * 8 - 1))
        frame[bit // 8] ^= 1 << bit % 8
        self.assertRaises(StoreDamaged, decode_frame, key, bytes(frame))

    @given(st.binary(max_size=20), st.binary(max_size=60), st.data())
    def test_cut_off_and_longer(self, key: bytes, payload: bytes, data: st.DataObject) -> None:
        """A frame of another length is refused."""
        frame = encode_frame(key, payload)
        cut = data.draw(st.integers(0, len(frame) - 1))
        self.assertRaises(StoreDamaged, decode_frame, key, frame[:cut])
        self.assertRaises(StoreDamaged, decode_frame, key, frame + b"\0")

    def test_under_another_key(self) -> None:
        """A frame under another key is refused."""
        self.assertRaises(StoreDamaged, decode_frame, b"other", encode_frame(b"key", b"value"))

    def test_a_later_format(self) -> None:
        """A frame of a later format is refused."""
        frame = encode_frame(b"key", b"value")
        self.assertRaises(StoreDamaged, decode_frame, b"key", b"\x02" + frame[1:])
