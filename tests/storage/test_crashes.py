"""A store in real processes, which are killed, or whose disk fails, fills up, or loses power.

``python -m tests.storage.crashes 200`` kills many more.
"""

from __future__ import annotations

import fcntl
import json
import os
import random
import subprocess
import sys
import tempfile
from pathlib import Path
from shutil import copyfile, rmtree, which

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.storage.rocks import RocksEngine
from tests.seeds import ARE_FIXED, FIRST_SEED, scaled
from tests.storage import standstill
from tests.storage.crashes import CHECKOUT, SECONDS_MAX, Child, kill_many, survey
from tests.storage.writer import FAILED

KILLS = max(8, scaled(20))
SLOW_SECONDS = 2.0
SLOW = f"delay_enter={int(SLOW_SECONDS * 1e6)}"
FIRST_LOG = "000004.log"
"""RocksDB's write-ahead log in a new store."""
FIRST_TABLE = "000009.sst"
"""The table that gets the content of `FIRST_LOG`."""

_EXT4_SHUTDOWN = 0x8004587D
_WITHOUT_FLUSHING = 2


class CrashCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.top = Path(tempfile.mkdtemp(prefix="kvtwist-test-"))
        self.addCleanup(rmtree, self.top)
        self.seed = FIRST_SEED
        self.rng = random.Random(self.seed)

    def assert_sound(self, path: Path, child: Child) -> set[int]:
        """Check that every acknowledged batch is there, and that each batch is complete."""
        found, problems = survey(path, set(child.said["done"]), set(child.said["refused"]))
        self.assertEqual(problems, [], f"seed {self.seed}")
        return found


class KillTests(CrashCase):
    def test_killed_at_any_time(self) -> None:
        """S1: after any crash of the process, all acknowledged batches are there, and the state
        matches the log."""
        acknowledged, _, compacted = kill_many(self.top, KILLS, self.seed)
        self.assertGreater(acknowledged, KILLS * 20)  # X1
        if ARE_FIXED:
            self.assertGreater(compacted, 0)


class FaultTests(CrashCase):
    """Makes system calls fail with ``strace``, which counts the calls of each thread."""

    def run_under(self, *inject: str, only: str = "") -> Child:
        """Start a writer with a new store. Only calls on the file *only* fail."""
        under = self.strace(*inject, only=only)
        return Child(self.path, 1, under=under)

    def strace(self, *inject: str, only: str = "") -> tuple[str, ...]:
        """Return the command before a program whose system calls should fail. Its store must be in
        `path`, which is new."""
        if which("strace") is None:
            raise SkipTest("strace is not installed")
        self.path = Path(tempfile.mkdtemp(dir=self.top)) / "store"
        probe = subprocess.run(("strace", "-o", os.devnull, "true"), stderr=subprocess.DEVNULL)
        if probe.returncode:
            raise SkipTest("strace may not trace here")
        files = ("-P", str(self.path / only)) if only else ()
        return "strace", "-f", "-o", os.devnull, *files, *inject

    def test_a_sync_that_fails(self) -> None:
        """S1: the node ends at the first failed sync, and acknowledges nothing that depends on
        it."""
        for _ in range(scaled(3)):
            number = self.rng.randrange(30, 100)
            child = self.run_under("-e", f"inject=fdatasync:error=EIO:when={number}")
            self.assertEqual(child.ended(), FAILED)
            self.assertIn("Input/output error", child.failure)
            self.assertGreater(len(child.said["done"]), 20)
            self.assert_sound(self.path, child)

    def test_a_write_that_fails(self) -> None:
        """S1: the node also ends at a failed write, which leaves a hole in RocksDB's log."""
        for _ in range(scaled(2)):
            number = self.rng.randrange(30, 100)
            child = self.run_under("-e", f"inject=write:error=EIO:when={number}", only=FIRST_LOG)
            self.assertEqual(child.ended(), FAILED)
            self.assertIn("Input/output error", child.failure)
            self.assertGreater(len(child.said["done"]), 20)
            self.assert_sound(self.path, child)

    def test_killed_in_a_sync(self) -> None:
        """S1: a process that is killed during a sync loses no acknowledged batch."""
        for _ in range(scaled(3)):
            number = self.rng.randrange(20, 100)  # the first 10 belong to opening the store
            child = self.run_under("-e", f"inject=fdatasync:signal=SIGKILL:when={number}")
            self.assertEqual(child.ended(), -9)
            self.assertGreater(len(child.said["done"]), 0)
            self.assert_sound(self.path, child)

    def test_a_sync_that_finds_the_disk_full(self) -> None:
        """S2, S8: when the disk is full, the current write is unknown, and the next ones are
        refused. When there is space again, the same process continues."""
        child = self.run_under("-e", "inject=fdatasync:error=ENOSPC:when=40")
        self.assertTrue(child.listen(until="unknown"))
        before = len(child.said["done"])
        self.assertTrue(child.listen(until="done"))
        self.assertTrue(child.listen(200))
        self.assertEqual(child.kill(), -9)
        self.assertGreater(before, 20)
        self.assertGreater(len(child.said["done"]), before + 20)
        self.assert_sound(self.path, child)

    def test_after_a_sync_that_failed(self) -> None:
        """S1: after a failed sync, every commit fails, also an empty one. The disk's next sync
        would succeed, although data of the failed one may be lost."""
        program = (
            "import sys; from pathlib import Path\n"
            "from kvtwist.errors import StoreFailed\n"
            "from kvtwist.storage.engine import Batch\n"
            "from kvtwist.storage.rocks import RocksEngine\n"
            "engine = RocksEngine(Path(sys.argv[1])); batch = Batch(); batch.put(b'a', b'1')\n"
            "engine.commit(batch, sync=False)\n"
            "for batch in Batch(), Batch(), batch:\n"
            "    try: engine.commit(batch, sync=True)\n"
            "    except StoreFailed as error: print('failed', error)"
        )
        under = self.strace("-e", "inject=fdatasync:error=EIO:when=1", only=FIRST_LOG)
        done = subprocess.run(
            (*under, sys.executable, "-c", program, self.path),
            cwd=CHECKOUT,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            timeout=SECONDS_MAX,
        )
        said = done.stdout.decode().splitlines()
        self.assertEqual(len(said), 3, said)
        for line in said:
            self.assertIn("Input/output error", line)

    def test_a_sync_that_takes_long(self) -> None:
        """R8: the rest of the process continues during a slow sync."""
        under = self.strace("-e", f"inject=fdatasync,fsync:{SLOW}", only=FIRST_LOG)
        self.assert_goes_on(under, "commit")

    def test_a_look_up_that_takes_long(self) -> None:
        """R8: the rest of the process continues during a slow read."""
        under = self.strace("-e", f"inject=pread64:{SLOW}", only=FIRST_TABLE)
        engine = RocksEngine(self.path)
        for number in range(standstill.TIMES):
            standstill.committing(engine, number, 5000)  # each value gets its own block
        engine.close()
        self.assertTrue((self.path / FIRST_TABLE).exists())
        self.assert_goes_on(under, "get")

    def assert_goes_on(self, under: tuple[str, ...], what: str) -> None:
        """Check that the main thread continues while another thread waits for the disk."""
        done = subprocess.run(
            (*under, sys.executable, "-m", standstill.__name__, what, self.path),
            cwd=CHECKOUT,
            stdout=subprocess.PIPE,
            timeout=SECONDS_MAX,
        )
        self.assertEqual(done.returncode, 0)
        steps = json.loads(done.stdout)
        self.assertEqual(standstill.kept_pace(steps), [True] * standstill.TIMES, steps)


class RootCase(CrashCase):
    """Mounts file systems for a test. This needs root."""

    def mounted(self, *arguments: str | Path) -> Path:
        """Return the directory where the file system is mounted until the test ends."""
        if os.geteuid():
            raise SkipTest("only root may mount file systems")
        place = Path(tempfile.mkdtemp(dir=self.top))
        done = subprocess.run(
            ("mount", *arguments, place), stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        if done.returncode:
            raise SkipTest(f"cannot mount here: {done.stdout.decode().strip()}")
        self.addCleanup(subprocess.run, ("umount", "-l", place), stderr=subprocess.DEVNULL)
        return place


class FullDiskTests(RootCase):
    def test_a_full_disk(self) -> None:
        """S2, S8: on a full disk, writes are refused or unknown, and reads work. When there is
        space again, writes work too, in the same process. No acknowledged batch is lost."""
        place = self.mounted("-t", "tmpfs", "-o", "size=24m", "tmpfs")
        filler = place / "filler"
        filler.write_bytes(bytes(20 << 20))
        child = Child(place / "store", 1)
        self.assertTrue(child.listen(until="unknown"))
        self.assertTrue(child.listen(until="refused"))
        before = len(child.said["done"])
        for _ in range(4):  # long enough for some attempts to reopen
            reads = len(child.said["read"])
            self.assertTrue(child.listen(500))
            self.assertGreater(len(child.said["read"]), reads, "nothing can be read")
        self.assertEqual(len(child.said["done"]), before)
        filler.unlink()
        self.assertTrue(child.listen(until="done"), "it does not go on")
        self.assertTrue(child.listen(200))
        self.assertEqual(child.kill(), -9)
        self.assertGreater(before, 100)
        self.assertGreater(len(child.said["done"]), before + 100)
        self.assert_sound(place / "store", child)


class PowerCutTests(RootCase):
    """X5: shuts down an ext4 file system, which then forgets everything that was not flushed."""

    def test_acknowledged_batches_survive(self) -> None:
        """S1, S4: acknowledged batches survive a power cut."""
        child, place = self.cut()
        found = self.assert_sound(place / "store", child)
        self.assertGreaterEqual(len(found), len(child.said["done"]))

    def test_unsynced_batches_are_lost(self) -> None:
        """A store that does not sync loses acknowledged batches, so the power cut is a real one."""
        child, place = self.cut("no-sync")
        found: set[int] = set()
        try:
            found, _ = survey(place / "store", set(), set())
        except Exception as error:  # a store that does not open has lost data too
            self.assertNotIsInstance(error, SkipTest)
        self.assertGreater(len(set(child.said["done"]) - found), 50)

    def cut(self, *options: str) -> tuple[Child, Path]:
        """Return a writer whose disk lost power during writes, and that disk.

        Only the output before the power cut counts. A machine without power prints nothing more.
        But here, a few syncs in a hundred succeed after the cut.
        """
        if os.geteuid():
            raise SkipTest("only root may mount file systems")
        if which("mkfs.ext4") is None:
            raise SkipTest("mkfs.ext4 is not installed")
        image = self.top / "image"
        with image.open("wb") as file:
            file.truncate(96 << 20)
        subprocess.run(("mkfs.ext4", "-q", "-F", image), check=True, stdout=subprocess.DEVNULL)
        place = self.mounted("-o", "loop", image)
        child = Child(place / "store", 1, *options)
        self.assertTrue(child.listen(300))
        heard = child.said["done"].copy()
        descriptor = os.open(place, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _EXT4_SHUTDOWN, _WITHOUT_FLUSHING.to_bytes(4, "little"))
        finally:
            os.close(descriptor)
        child.kill()
        child.said["done"] = heard
        self.assertGreater(len(heard), 200)
        subprocess.run(("umount", place), check=True)
        # A mount namespace that another test has made meanwhile keeps the dead file system alive,
        # and a mount of the same image would get that one.
        copy = copyfile(image, self.top / "copy")
        subprocess.run(("mount", "-o", "loop", copy, place), check=True)
        (place / "alive").touch()  # or a dead file system would pass for a loss of data
        return child, place
