"""Damage that RocksDB would read for ever. Another process opens it, because that holds the GIL."""

import subprocess
from shutil import copytree

from kvtwist.storage.engine import Batch
from kvtwist.storage.rocks import RocksEngine
from kvtwist.testing.processes import KVCLI, SECONDS_MAX, environment
from tests.storage.test_rocks import Directories


class FramingTests(Directories):
    def check_with_a_recycled_record(self, pattern):
        sound, damaged = self.new_directory(), self.new_directory() / "copy"
        engine = RocksEngine(sound)
        for key in (b"a", b"b"):
            batch = Batch()
            batch.put(key, b"v")
            engine.commit(batch, sync=True)
        copytree(sound, damaged)
        engine.close()
        (path,) = damaged.glob(pattern)
        data = bytearray(path.read_bytes())
        second = 7 + int.from_bytes(data[4:6], "little")
        data[second + 6] ^= 4  # the type of the second record
        path.write_bytes(data)
        done = subprocess.run(
            (*KVCLI, "check", damaged), capture_output=True, timeout=SECONDS_MAX, env=environment()
        )
        said = f"the store is damaged: {path.name} has an invalid record at byte {second}"
        self.assertIn(said, (done.stdout + done.stderr).decode())
        self.assertNotEqual(done.returncode, 0)

    def test_the_manifest(self):
        self.check_with_a_recycled_record("MANIFEST-*")

    def test_the_write_ahead_log(self):
        self.check_with_a_recycled_record("*.log")
