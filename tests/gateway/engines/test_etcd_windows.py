"""A scan in windows finds each key, and etcd's work for it grows about linearly."""

from binascii import a2b_base64
from bisect import bisect_left
from random import Random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.gateway.engines import DATA, EntryScan
from kvtwist.gateway.engines.etcd import counting, windows
from kvtwist.gateway.engines.etcd.engine import Etcd
from kvtwist.gateway.engines.etcd.epochs import Timeline
from kvtwist.gateway.engines.etcd.messages import key_of, text

COUNT, LIMIT, END = 20_000, 64, b"kvtwist/data0"


class Index:
    """Answers ranges as etcd does, and counts its work."""

    def __init__(self, keys):
        self.keys = sorted({DATA + key for key in keys})
        self.walked = self.requests = self.most_sorted = 0
        self.counts = []

    async def read(self, ranges, bytes_max=None):
        self.requests += 1
        return [*map(self.answer, ranges)], Timeline(), 1

    async def ask(self, path, body, seconds):
        found = [self.answer(each["request_range"]) for each in body["success"]]
        self.counts += [int(each["count"]) for each in found]
        return {"responses": [{"response_range": each} for each in found]}

    def answer(self, wanted):
        first = bisect_left(self.keys, key_of(wanted))
        last = bisect_left(self.keys, a2b_base64(wanted["range_end"]))
        self.walked += last - first
        found = self.keys[first : min(last, first + wanted["limit"])]
        if wanted.get("sort_order") == "DESCEND":
            self.most_sorted = max(self.most_sorted, last - first)
            found = self.keys[first:last][::-1][: wanted["limit"]]
        kvs = [{"key": text(key), "mod_revision": "1"} for key in found]
        return {"kvs": kvs, "more": len(found) < last - first, "count": str(last - first)}


class WindowTests(SynchronousTestCase):
    def check(self, keys):
        """Without windows, etcd would walk over each key about 170 times."""
        self.patch(windows, "KEYS_MAX", 2048)
        etcd, index = Etcd(Clock(), "etcd://127.0.0.1:1"), Index(keys)
        etcd._epochs = index
        found, is_complete = [], False
        while not is_complete:
            start = found[-1] + b"\0" if found else DATA
            page = self.successResultOf(etcd.scan(EntryScan([(start, END)], 1001, 1 << 20)))
            found += [key for key, _ in page.entries]
            is_complete = page.is_complete
        self.assertEqual(found, index.keys)
        self.assertLess(index.walked, 80 * len(found))
        self.assertLess(index.requests, 3 * len(found) / LIMIT)
        self.check_reverse(etcd, index)
        self.check_count(index)

    def check_count(self, index):
        """Each count is exact. After some, etcd walks over few keys at once, in few pieces."""
        self.patch(counting, "PIECE_KEYS_MAX", COUNT // 50)
        counts = counting.KeyCounts(index)
        for _ in range(10):
            index.counts = []
            self.assertEqual(self.successResultOf(counts.count(DATA, END)), len(index.keys))
        self.assertLessEqual(max(index.counts), COUNT // 50)
        self.assertLessEqual(len(index.counts), 100)

    def check_reverse(self, etcd, index):
        index.walked = index.requests = 0
        page = self.successResultOf(etcd.scan(EntryScan([(DATA, END)], 11, 1 << 20, reverse=True)))
        self.assertLess(index.walked, 8 * len(index.keys))
        self.assertLess(index.requests, 12)
        found = [key for key, _ in page.entries]
        while not page.is_complete:
            page = self.successResultOf(
                etcd.scan(EntryScan([(DATA, found[-1])], 1001, 1 << 20, reverse=True))
            )
            found += [key for key, _ in page.entries]
        self.assertEqual(found, index.keys[::-1])
        self.assertLessEqual(index.most_sorted, 2 * LIMIT)
        self.assertLess(index.walked, 20 * len(found))
        self.assertLess(index.requests, 3 * len(found) / LIMIT)

    def test_numbers(self):
        self.check(b"user:%d" % number for number in range(COUNT))

    def test_long_prefix(self):
        self.check(b"services/eu-west/sessions/%012d" % number for number in range(COUNT))

    def test_any_bytes(self):
        random = Random(1)
        self.check(random.randbytes(random.randrange(1, 9)) for _ in range(COUNT))

    def test_extreme_bytes(self):
        random = Random(2)
        self.check(bytes(random.choices(b"\0a\xff", k=random.randrange(20))) for _ in range(COUNT))

    def test_folders(self):
        random = Random(3)
        folders = [random.randbytes(16).hex().encode() for _ in range(COUNT // 100)]
        self.check(b"%s/field/%d" % (each, number) for each in folders for number in range(100))

    def test_folders_are_skipped(self):
        """A scan that seeks past each folder does not make etcd walk all the rest each time."""
        keys = [b"%03d/%d" % (number // 100, number) for number in range(COUNT)]
        for reverse in (False, True):
            etcd, index = Etcd(Clock(), "etcd://127.0.0.1:1"), Index(keys)
            etcd._epochs = index
            for number in range(COUNT // 100)[:: -1 if reverse else 1]:
                folder = DATA + b"%03d" % number
                wanted = (DATA, folder + b"0") if reverse else (folder, END)
                page = self.successResultOf(etcd.scan(EntryScan([wanted], 8, 1 << 20, reverse)))
                self.assertEqual(page.entries[0][0][: len(folder)], folder)
            self.assertLess(index.walked, 20 * COUNT)

    def test_whole_page_ends_early(self):
        """etcd's count tells that the range has too many entries."""
        etcd, index = Etcd(Clock(), "etcd://127.0.0.1:1"), Index(b"%d" % n for n in range(COUNT))
        etcd._epochs = index
        wanted = EntryScan([(DATA, END)], COUNT - 1, 1 << 30, is_whole=True)
        self.assertFalse(self.successResultOf(etcd.scan(wanted)).is_complete)
        self.assertEqual(index.requests, 1)
