"""The file of revocations."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import StoreFailed
from kvtwist.storage import revocations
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
        slot = bytes.fromhex("00" * 27 + "a7c8c241a2")
        for length in range(32):
            self.path.write_bytes((slot + slot[:length]).ljust(32_000, b"\x01"))
            self.assertEqual((self.file.read(), self.file.damage()), ({"A7"}, ""))
        self.file.add(["C"])
        self.assertEqual(self.file.read(), {"A7", "C"})

    def test_a_file_that_was_never_synced_has_no_name(self):
        crash = self.patch(revocations, "sync_data", lambda _: 1 / 0)
        self.assertRaises(ZeroDivisionError, self.file.add, [])
        self.assertEqual((self.path.exists(), self.file.damage()), (False, ""))
        crash.restore()
        self.file.add([])
        self.assertEqual([*self.path.parent.iterdir()], [self.path])

    def test_damage_is_found_and_repaired(self):
        self.file.add(["A7", "B"])
        sound = self.path.read_bytes()
        cases = {b"": [], sound[:40]: ["A7"], bytes(32_000): [], b"\x02" + sound[1:]: ["B"]}
        for data, left in cases.items():
            self.path.write_bytes(data)
            self.assertIn("is damaged", self.file.damage())
            self.file.add(["C"])
            self.assertEqual((self.file.read(), self.file.damage()), ({"C", *left}, ""))
