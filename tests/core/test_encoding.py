"""Text files are UTF-8, with or without a BOM."""

import runpy
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.encoding import decode_text


class DecodeTests(SynchronousTestCase):
    def test_a_bom_changes_nothing(self):
        for text in ("", "a", "\n", 'id = "nö😀"\r\n', "鍵,value\n"):
            for encoding in ("utf-8", "utf-8-sig"):
                self.assertEqual(decode_text(text.encode(encoding)), text)

    def test_other_encodings(self):
        for data, line in (
            ("a\nö".encode("latin-1"), 2),
            (b"\xef\xbb\xbfa\n\xf6", 2),
            *(("a\nb".encode(each), 1) for each in ("utf-16", "utf-16-le", "utf-16-be", "utf-32")),
        ):
            message = f"line {line} is not UTF-8 text: save the file as UTF-8"
            self.assertEqual(str(self.assertRaises(ValueError, decode_text, data)), message)

    def test_the_systemd_scripts_read_the_same_files(self):
        """They cannot import kvtwist on a host."""
        script = Path(__file__).parents[2] / "contrib/systemd/host.py"
        read = runpy.run_path(str(script))["read_config"]
        read.__globals__["CONFIG"] = path = Path(self.mktemp())
        path.write_text('zone = "ö"', "utf-8-sig")
        self.assertEqual(read(), 'zone = "ö"')
        for encoding in ("latin-1", "utf-16", "utf-16-be"):
            path.write_text('zone = "ö"' if encoding == "latin-1" else "a = 1", encoding)
            self.assertIn("save it as UTF-8", str(self.assertRaises(ValueError, read)))
