"""Time to live, batches and `update`, on clusters with disks and in memory."""

from __future__ import annotations

from typing import Any

from kvtwist.client import (
    Client,
    Condition,
    Counted,
    Delete,
    Get,
    Increment,
    Put,
    Record,
    Touch,
)
from kvtwist.client.sending.request import Request
from kvtwist.core.ring import partition_of
from kvtwist.core.state.outcomes import FOUND_BYTES_MAX
from kvtwist.errors import (
    ConditionsFailed,
    DifferentTags,
    FailedCondition,
    ManyFailed,
    NoAnswer,
    NotANumber,
    OutOfRange,
    TooLarge,
    VersionMismatch,
)
from kvtwist.wire import commands
from tests.cluster import MemoryCluster
from tests.durable import DurableCase

A = partition_of(b"a", 16)
TOTAL, ITEMS = "{cart:7}:total", "{cart:7}:items"


class OnDisk(DurableCase):
    """One node with a disk."""

    def value(self, key: str) -> Any:
        record = self.result(self.client.get(key))
        return None if record is None else record.value

    def failure(self, deferred: Any, kind: type[Exception]) -> Any:
        """The error of a request."""
        with self.assertRaises(kind) as raised:
            self.result(deferred)
        return raised.exception

    # -- time to live -----------------------------------------------------------------------------

    def test_a_key_expires_exactly(self) -> None:
        """A quiet partition shows a key until its time, and not longer."""
        self.result(self.client.put("key", "value", ttl_seconds=0.5))
        self.cluster.run(0.4)
        record = self.result(self.client.get("key"))
        self.assertEqual(record.value, b"value")
        self.assertLessEqual(record.ttl_seconds, 0.1)
        self.cluster.run(0.1)
        self.assertIsNone(self.result(self.client.get("key")))
        self.assertEqual(self.result(self.client.get_many(["key"])), {"key": None})

    def test_time_that_is_left(self) -> None:
        """Reads say how long a key still lives."""
        self.result(self.client.put_many({"a": "1", "b": "2"}, ttl_seconds=100))
        self.result(self.client.put("c", "3"))
        self.cluster.run(10)
        records = self.result(self.client.get_many(["a", "b", "c", "none"]))
        for key in ("a", "b"):
            for record in (records[key], self.result(self.client.get(key))):
                self.assertEqual(round(record.ttl_seconds), 90)
        self.assertIsNone(records["c"].ttl_seconds)
        self.assertIsNone(records["none"])

    def test_what_writes_do_to_the_time(self) -> None:
        """A write without a time makes the key stay, unless it keeps the time."""

        def left() -> float | None:
            record = self.result(self.client.get("key"))
            return None if record.ttl_seconds is None else round(record.ttl_seconds, -1)

        client, result = self.client, self.result
        version = result(client.put("key", "1", ttl_seconds=100))
        version = result(client.compare_and_set("key", "2", version, keep_ttl=True))
        self.assertEqual(left(), 100)
        result(client.put("key", "3", keep_ttl=True))
        result(client.increment("key", ttl_seconds=5000))
        result(client.update("key", lambda record: b"40" if record else None))
        self.assertEqual((left(), self.value("key")), (100, b"40"))
        version = result(client.put("key", "5"))
        self.assertEqual(left(), None)
        result(client.compare_and_set("key", "6", version, ttl_seconds=200))
        self.assertEqual(left(), 200)
        self.assertIsNone(result(client.add("key", "7")))
        self.assertEqual(left(), 200)

    def test_touch(self) -> None:
        """A touch changes the time only, and finds out whether the key exists."""
        client = self.client
        self.assertFalse(self.result(client.touch("key", 100)))
        version = self.result(client.put("key", "value", ttl_seconds=10))
        self.assertTrue(self.result(client.touch("key", 1000)))
        self.cluster.run(20)
        self.assertEqual(self.result(client.get("key"))[:2], (b"value", version))
        error = self.failure(client.touch("key", 1, version=version + 1), VersionMismatch)
        self.assertEqual(error.version, version)
        self.assertTrue(self.result(client.touch("key", None, version=version)))
        self.assertEqual(self.result(client.get("key")), Record(b"value", version))

    def test_add(self) -> None:
        """Only the first one adds a key. After its expiry, the next one can."""
        self.assertIsInstance(self.result(self.client.add("key", "1", ttl_seconds=1)), int)
        self.assertIsNone(self.result(self.client.add("key", "2")))
        self.cluster.run(1)
        self.assertIsInstance(self.result(self.client.add("key", "3")), int)
        self.assertEqual(self.value("key"), b"3")

    def test_impossible_times(self) -> None:
        """A time that makes no sense is an error of the caller, before anything is sent."""
        client = self.client
        for seconds in (0, -1, float("nan"), float("inf"), 1e13):
            self.assertRaises(ValueError, client.put, "key", "", ttl_seconds=seconds)
            self.assertRaises(ValueError, client.touch, "key", seconds)
            self.assertRaises(ValueError, client.put_many, {"key": ""}, ttl_seconds=seconds)
        self.assertRaises(ValueError, client.put, "key", "", ttl_seconds=1, keep_ttl=True)
        wrong: Any = "1"
        self.assertRaises(TypeError, client.increment, "key", ttl_seconds=wrong)

    # -- many keys --------------------------------------------------------------------------------

    def test_delete_many(self) -> None:
        """Each key has its own result, and its own error."""
        keys = [f"key-{number}" for number in range(200)]
        self.result(self.client.put_many(dict.fromkeys(keys[:150], "")))
        deleted = self.result(self.client.delete_many([*keys, *keys]))
        self.assertEqual(deleted, {key: number < 150 for number, key in enumerate(keys)})
        self.assertEqual(self.result(self.client.get_many(keys)), dict.fromkeys(keys))
        self.result(self.client.put("a", ""))
        long = "x" * 5000
        error = self.failure(self.client.delete_many(["a", long, "b"]), ManyFailed)
        self.assertEqual(error.results, {"a": True, "b": False})
        self.assertIsInstance(error.errors[long], TooLarge)
        self.assertEqual(self.result(self.client.delete_many([])), {})
        self.assertRaises(TypeError, self.client.delete_many, "key")

    # -- batches ----------------------------------------------------------------------------------

    def test_batch(self) -> None:
        """All operations are carried out together, and each has its result."""
        version = self.result(self.client.put(TOTAL, "12"))
        results = self.result(
            self.client.batch(
                Put(TOTAL, "15", ttl_seconds=100),
                Increment(ITEMS),
                Get(TOTAL),
                Delete("{cart:7}:none"),
                Touch(ITEMS, 10),
                Get("{cart:7}:none"),
                when=[Condition(TOTAL, version), Condition(ITEMS, 0)],
            )
        )
        new, counted, record, deleted, touched, none = results
        self.assertGreater(new, version)
        self.assertEqual(counted, Counted(new + 1, 1))
        self.assertEqual(record, Record(b"15", new))
        self.assertEqual((deleted, touched, none), (False, True, None))
        self.cluster.run(10)
        self.assertEqual((self.value(TOTAL), self.value(ITEMS)), (b"15", None))

    def test_conditions_failed(self) -> None:
        """A batch changes nothing if a condition fails. The error has all that failed."""
        version = self.result(self.client.put(TOTAL, "12"))
        conditions = [Condition(TOTAL, None), Condition(TOTAL, 9999), Condition(ITEMS, None)]
        error = self.failure(self.client.batch(Put(TOTAL, "15"), when=conditions), ConditionsFailed)
        missing = FailedCondition(ITEMS.encode(), 0, None)
        found = FailedCondition(TOTAL.encode(), version, b"12")
        self.assertEqual(error.failures, (found, missing))
        self.assertEqual((error.version, error.value), (version, b"12"))
        self.assertIn(f"is at version {version}", str(error))
        self.assertEqual(self.value(TOTAL), b"12")

    def test_the_error_names_the_operation(self) -> None:
        """The log counts the conditions first. The error does not."""
        self.result(self.client.batch(Put(TOTAL, "x"), Put(ITEMS, str(2**63 - 1))))
        when = [Condition(TOTAL, None), Condition(ITEMS, None)]
        for kind, key in ((NotANumber, TOTAL), (OutOfRange, ITEMS)):
            batch = self.client.batch(Get(TOTAL), Increment(key), when=when)
            self.assertIn(f"Increment {key!r}, operation 2", str(self.failure(batch, kind)))

    def test_different_tags(self) -> None:
        """Keys without a common tag are refused, also if they are in the same partition."""
        same = next(key for key in map(str, range(999)) if partition_of(key.encode(), 16) == A)
        error = self.failure(self.client.batch(Put("a", ""), Put(same, "")), DifferentTags)
        self.assertIn("{cart:7}:total", str(error))
        refused = self.client.ask(
            self.cluster.addresses[0],
            commands.Batch,
            {"key": b"a", "conditions": (), "operations": (Put("b", "").checked(),)},
        )
        self.failure(refused, DifferentTags)

    def test_too_large(self) -> None:
        """A batch has limits for its parts, for what it reads, and for each value."""
        many = [Increment(ITEMS)] * 129
        self.failure(self.client.batch(*many), TooLarge)
        self.failure(self.client.batch(when=[Condition(ITEMS, 0)] * 129), TooLarge)
        self.assertRaises(ValueError, self.client.batch)
        self.result(self.client.put(TOTAL, "x" * (FOUND_BYTES_MAX + 1)))
        error = self.failure(self.client.batch(Get(TOTAL), Delete(TOTAL)), TooLarge)
        self.assertIn("operation 1", str(error))
        self.assertIsNotNone(self.value(TOTAL))
        long = "x" * ((16 << 20) + 1)
        error = self.failure(self.client.batch(Put(ITEMS, ""), Put(TOTAL, long)), TooLarge)
        self.assertEqual(error.setting, "value_bytes_max")

    def test_a_lost_answer_loses_no_value(self) -> None:
        """If the answer to a get and a delete is lost, the client sends the batch again, and still
        gets the value."""
        self.result(self.client.put(TOTAL, "precious"))
        self.result(self.client.increment(TOTAL + "2"))
        lose_answers(self, 1)
        record, deleted = self.result(self.client.batch(Get(TOTAL), Delete(TOTAL)))
        self.assertIsNotNone(record)
        self.assertEqual((record.value, deleted), (b"precious", True))
        self.assertIsNone(self.value(TOTAL))

    # -- update -----------------------------------------------------------------------------------

    def test_update(self) -> None:
        """`update` creates, changes and deletes a key."""

        def add(record: Record | None) -> bytes | None:
            if record is None:
                return b"1"
            return Delete("key") if record.value == b"111" else record.value + b"1"

        for expected in (b"1", b"11", b"111", None, b"1"):
            record = self.result(self.client.update("key", add))
            self.assertEqual(None if record is None else record.value, expected)
            self.assertEqual(self.result(self.client.get("key")), record)
        self.assertIsNone(self.result(self.client.update("none", lambda _: Delete("none"))))

    def test_an_update_deletes_only_on_request(self):
        self.result(self.client.put("key", "kept"))
        for key in ("key", "none"):
            with self.assertRaisesRegex(TypeError, r"or Delete\(key\), not None"):
                self.result(self.client.update(key, lambda _: None))
        for wrong in (Delete("other"), Delete("key", 1)):
            with self.assertRaisesRegex(ValueError, r"return Delete\('key'\)"):
                self.result(self.client.update("key", lambda _, wrong=wrong: wrong))
        self.assertEqual(self.value("key"), b"kept")
        self.assertIsNone(
            self.result(self.client.with_prefix("k").update("ey", lambda _: Delete(b"ey")))
        )
        self.assertIsNone(self.result(self.client.get("key")))

    def test_updates_at_the_same_time(self) -> None:
        """No update is lost, although other clients write in between."""
        clients = [self.cluster.client() for _ in range(4)]

        def add(record: Record | None) -> bytes:
            return b"%d" % (1 + int(record.value if record else 0))

        running = [client.update("key", add) for client in clients for _ in range(3)]
        for each in running:
            self.result(each)
        self.assertEqual(self.value("key"), b"12")

    def test_update_gives_up(self) -> None:
        """If other clients are always faster, the last `VersionMismatch` is raised."""
        other = self.cluster.client()
        calls = []

        def slow(record: Record | None) -> bytes:
            calls.append(record)
            other.put("key", str(len(calls)))
            return b"never"

        self.result(other.put("key", "0"))
        self.failure(self.client.update("key", slow), VersionMismatch)
        self.assertGreater(len(calls), 3)

    def test_errors_of_the_function(self) -> None:
        """An exception in the function ends the update."""

        def broken(record: Record | None) -> bytes:
            raise KeyError("mine")

        self.failure(self.client.update("key", broken), KeyError)


def lose_answers(test: OnDisk, count: int) -> None:
    """The client never gets the answers to its next *count* batches."""
    left = [count]
    answered = Request.answered

    def lose(self: Any, answer: Any) -> None:
        if self.command is commands.Batch and left[0]:
            left[0] -= 1
            self.failed(NoAnswer("the answer is lost"))
        else:
            answered(self, answer)

    test.patch(Request, "answered", lose)


class InMemory(OnDisk):
    """The same in memory."""

    def setUp(self) -> None:
        self.cluster: Any = MemoryCluster(3)
        self.cluster.found()
        self.client: Client = self.cluster.client()
