"""The checker, on known histories and against brute force."""

from __future__ import annotations

from collections import Counter
from itertools import combinations, permutations
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.seeds import seeds
from tests.serializability.history import PRESENT, UNKNOWN, History, Not, Transaction
from tests.serializability.search import violation

A, B = b"a", b"b"


def at(invoked, returned, found=None, writes=None):
    return Transaction("client", invoked, returned, found or {}, writes or {})


FIRST = at(0, 1, writes={A: b"10", B: b"20"})


class KnownTests(SynchronousTestCase):
    """Each bad history comes with the nearest good one."""

    def good(self, *transactions, versions=None):
        self.assertIsNone(violation([FIRST, *transactions], versions or {}))

    def bad(self, *transactions, versions=None):
        self.assertIn("not strictly", violation([FIRST, *transactions], versions or {}) or "")

    def test_torn_read(self):
        transfer = at(2, 9, writes={A: b"9", B: b"21"})
        self.good(transfer, at(3, 4, {A: b"10", B: b"20"}), at(3, 4, {A: b"9", B: b"21"}))
        self.bad(transfer, at(3, 4, {A: b"9", B: b"20"}))

    def test_torn_by_plain_reads(self):
        """Each key alone is linearizable."""
        transfer = at(2, 9, writes={A: b"9", B: b"21"})
        self.good(transfer, at(3, 5, {A: b"9"}), at(4, 6, {B: b"20"}))
        self.bad(transfer, at(3, 4, {A: b"9"}), at(5, 6, {B: b"20"}))

    def test_write_skew(self):
        one = at(2, 5, {A: b"10", B: b"20"}, {A: b"0"})
        self.good(one, at(2, 5, {A: b"0", B: b"20"}, {B: b"1"}))
        self.bad(one, at(2, 5, {A: b"10", B: b"20"}, {B: b"1"}))

    def test_write_skew_on_absent_keys(self):
        absent = {b"c": None, b"d": None}
        self.good(at(2, 5, absent, {b"c": b"1"}), at(2, 5, absent))
        self.bad(at(2, 5, absent, {b"c": b"1"}), at(2, 5, absent, {b"d": b"1"}))

    def test_absent_twice(self):
        """Each key was absent during the read, but never both."""
        moves = at(2, 3, writes={A: None}), at(5, 6, writes={A: b"11", B: None})
        self.good(*moves, at(4, 7, {A: None}), at(4, 7, {B: None}))
        self.bad(*moves, at(4, 7, {A: None, B: None}))

    def test_lost_lock(self):
        lost = at(2, 3, {A: Not(b"10")})
        self.good(lost, at(2, 9, writes={A: None}))
        self.good(lost, at(2, 9, writes={A: b"11"}))
        self.bad(lost, at(4, 9, writes={A: None}))

    def test_fenced_write_after_the_expiry(self):
        both = at(2, UNKNOWN, {A: b"10"}, {A: None}), at(2, 9, {A: b"10"}, {B: b"21"})
        self.good(*both, at(3, 4, {A: None}), at(5, 6, {B: b"21"}))
        self.bad(*both, at(3, 4, {A: None}), at(5, 6, {B: b"20"}))

    def test_lost_update(self):
        self.good(at(2, 5, {A: b"10"}, {A: b"11"}), at(2, 5, {A: b"11"}, {A: b"12"}))
        self.bad(at(2, 5, {A: b"10"}, {A: b"11"}), at(2, 5, {A: b"10"}, {A: b"12"}))

    def test_stale_read(self):
        """It would be serializable."""
        self.good(at(2, 4, writes={A: b"11"}), at(3, 5, {A: b"10", B: b"20"}))
        self.bad(at(2, 3, writes={A: b"11"}), at(4, 5, {A: b"10", B: b"20"}))

    def test_applied_twice(self):
        unknown = at(2, UNKNOWN, writes={A: -1, B: 1})
        self.good(unknown, at(3, 4, {A: b"9", B: b"21"}))
        self.bad(unknown, at(3, 4, {A: b"8", B: b"22"}))

    def test_unknown_is_all_or_nothing_at_any_later_time(self):
        unknown = at(4, UNKNOWN, writes={A: -1, B: 1})
        self.good(unknown, at(5, 6, {A: b"10", B: b"20"}))
        self.good(unknown, at(5, 6, {A: b"10"}), at(7, 8, {B: b"21"}))
        self.bad(unknown, at(5, 6, {A: b"9"}), at(7, 8, {B: b"20"}))
        self.bad(unknown, at(2, 3, {A: b"9"}))

    def test_unknown_needs_its_conditions(self):
        self.good(at(2, UNKNOWN, {B: b"20"}, {A: b"11"}), at(3, 4, {A: b"11"}))
        self.bad(at(2, UNKNOWN, {B: None}, {A: b"11"}), at(3, 4, {A: b"11"}))

    def test_not_done_that_was_done(self):
        history = History(lambda: 0.0)
        ticket = history.begin("client", {}, {A: b"1"})
        history.read("reader", history.now(), A, b"1")
        self.assertIsNone(violation(history.transactions(), {}))
        history.not_done(ticket)
        self.assertIn("not strictly", violation(history.transactions(), {}))

    def test_expiry(self):
        for seconds, is_early in ((0.9, True), (1.1, False)):
            times = iter((0.0, 0.0, seconds))
            history = History(times.__next__)
            history.answered(history.begin("client", {}, {A: b"1"}), {}, {A: b"1"})
            for earliest in (0.6, 1.0, 0.8):  # renewals can be answered in any order
                history.may_expire(A, b"1", earliest)
            history.read("reader", 0.5, A, None)
            self.assertEqual(violation(history.transactions(), {}) is not None, is_early)

    def test_versions_grow(self):
        both = at(2, 3, writes={A: None}), at(4, 5, writes={A: b"11"})
        self.good(*both, versions={(A, b"10"): 1, (A, b"11"): 3})
        self.bad(*both, versions={(A, b"10"): 3, (A, b"11"): 3})

    def test_one_version_of_a_value(self):
        history = History(lambda: 0.0)
        for version in (1, 1, 2):
            history.has_version(A, b"1", version)
        self.assertEqual(len(history.clashes), 1)

    def test_giving_up_is_a_failure(self):
        unknown = [at(2, UNKNOWN, writes={b"c": 1 << bit}) for bit in range(12)]
        self.assertIn("undecided", violation([*unknown, at(3, 4, {b"c": b"-1"})], {}, 100))


def carry_out(values, transaction):
    for key, write in transaction.writes.items():
        is_number = isinstance(write, int)
        values[key] = str(int(values.get(key) or "0") + write).encode() if is_number else write


def is_legal(order, versions):
    values, highest = {}, Counter()
    for place, each in enumerate(order):
        if any(later.returned < each.invoked for later in order[place:]):
            return False
        for key, found in each.found.items():
            if found != (values.get(key) is not None if found is PRESENT else values.get(key)):
                return False
        carry_out(values, each)
        for key in each.writes:
            if version := versions.get((key, values[key])):
                if version <= highest[key]:
                    return False
                highest[key] = version
    return True


def by_brute_force(transactions, versions):
    known = [each for each in transactions if each.returned != UNKNOWN]
    unknown = [each for each in transactions if each.returned == UNKNOWN]
    return any(
        is_legal(order, versions)
        for count in range(len(unknown) + 1)
        for done in combinations(unknown, count)
        for order in permutations([*known, *done])
    )


def random_history(random, count):
    """That of a correct store. The key ``n`` is a counter."""
    values, versions, transactions = {}, {}, []
    for moment in range(count):
        found, writes = {}, {}
        for key in random.sample((A, B, b"n"), random.randint(1, 3)):
            if random.random() < 0.6:
                is_vague = values.get(key) and random.random() < 0.2
                found[key] = PRESENT if is_vague else values.get(key)
            if random.random() < 0.6:
                others = (b"v%d" % moment, b"v%d" % moment, None)
                writes[key] = 1 << moment if key == b"n" else random.choice(others)
        is_unknown = random.random() < min(0.25, 8 / count)
        returned = UNKNOWN if is_unknown else moment + 3 * random.random()
        transactions.append(at(moment - 3 * random.random(), returned, found, writes))
        if not is_unknown or random.random() < 0.5:
            carry_out(values, transactions[-1])
            for key in writes:
                if values[key] and random.random() < 0.5:
                    versions[key, values[key]] = moment + 1
    return transactions, versions


def damaged(random, transactions):
    place = random.randrange(len(transactions))
    one, other = transactions[place], random.choice(transactions)
    shift = random.uniform(-6, 6)
    changed = random.choice(
        (
            one._replace(found=other.found),
            one._replace(writes={}),
            one._replace(invoked=one.invoked + shift, returned=one.returned + shift),
        )
    )
    return [*transactions[:place], changed, *transactions[place + 1 :]]


class RandomTests(SynchronousTestCase):
    def test_as_brute_force(self):
        verdicts = Counter()
        for seed in range(4000):
            random = Random(seed)
            transactions, versions = random_history(random, random.randint(2, 6))
            transactions = damaged(random, transactions)
            is_right = by_brute_force(transactions, versions)
            self.assertEqual(violation(transactions, versions) is None, is_right, f"seed {seed}")
            verdicts[is_right] += 1
        self.assertGreater(min(verdicts[True], verdicts[False]), 300)

    def test_long_and_correct(self):
        for seed in seeds(20):
            self.assertIsNone(violation(*random_history(Random(seed), 400)), f"seed {seed}")
