"""The file of revocations."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import StoreFailed
from kvtwist.storage.revocations import RevocationFile


class FileTests(SynchronousTestCase):
    def setUp(self):
        self.path = Path(self.mktemp()).with_name("revoked")
        self.file = RevocationFile(self.path.parent)

    def test_it_never_grows(self):
        self.assertEqual(self.file.read(), set())
        serials = ["F" * 40, *(f"{number:X}" for number in range(1, 1000))]
        for count in (0, 1, 3, 1000):
            self.file.add(serials[:count])
            self.assertEqual(self.file.read(), {*serials[:count]})
            self.assertEqual(self.path.stat().st_size, 32_000)
        self.assertRaises(StoreFailed, self.file.add, ["FFFF"])

    def test_a_torn_slot_is_free(self):
        self.path.write_bytes(bytes.fromhex("00" * 27 + "a7c8c241a2" + "00" * 27 + "0b"))
        self.assertEqual(self.file.read(), {"A7"})
        self.file.add(["C"])
        self.assertEqual(self.file.read(), {"A7", "C"})
