"""Text files in the encodings that editors save."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.encoding import decode_text


class DecodeTests(SynchronousTestCase):
    def test_every_encoding_gives_the_same_text(self):
        for text in ("", "a", "\n", 'id = "nö😀"\r\n', "鍵,value\n"):
            for encoding in ("utf-8", "utf-16-le", "utf-16-be"):
                for bom in ("", "\ufeff"):
                    self.assertEqual(decode_text((bom + text).encode(encoding)), text)

    def test_a_zero_byte_is_no_sign_of_utf_16(self):
        self.assertEqual(decode_text(b"put a \0\n"), "put a \0\n")

    def test_other_encodings(self):
        for data, message in (
            ("a\nö".encode("latin-1"), "line 2 is not UTF-8"),
            ("a\nb".encode("utf-16")[:-1], "line 2 is not UTF-8"),
            ("a".encode("utf-32"), "UTF-32"),
        ):
            self.assertIn(message, str(self.assertRaises(ValueError, decode_text, data)))
