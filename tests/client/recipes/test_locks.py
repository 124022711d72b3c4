"""Locks: one client has a lock, renews it, and learns when it is lost."""

from __future__ import annotations

import contextlib
import gc
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from random import Random
from statistics import median
from typing import Any
from unittest import mock

from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock, deferLater

from kvtwist.client import Client, Condition, Delete, HeldLock, Lock, Put
from kvtwist.client.fanout.node_calls import NodeCalls
from kvtwist.client.kv.watching.waits import KeyWaits
from kvtwist.client.recipes.lock_reservation import SUFFIX
from kvtwist.core.cluster.groups import group_of
from kvtwist.errors import (
    ConditionsFailed,
    LockLost,
    LockTaken,
    OutcomeUnknown,
    VersionMismatch,
)
from kvtwist.testing.garbage import collect_quietly
from kvtwist.wire.clock import lease_clock
from kvtwist.wire.commands import Wait
from tests.certificates import Certificates
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.durable import DurableCase, DurableCluster
from tests.wire.loopback import Outcome

OTHER_IP = "10.0.1.2"
KEY = "{report}:lock"
RESERVATION = KEY + SUFFIX.decode()


class LockCase(DurableCase):
    """Three nodes, one partition, and two clients on machines of their own."""

    size = 3
    partitions = 1

    def setUp(self) -> None:
        super().setUp()
        self.other = self.client_at(OTHER_IP)

    def client_at(self, ip: str, rate: float = 1.0) -> Client:
        host = self.cluster.network.boot(ip, rate)
        peers = [f"{ip_of(number)}:{PORT}" for number in (1, 2, 3)]
        return Client(host, peers, insecure=True, random=lambda: 0.5)

    def take(self, client: Client | None = None, **options: Any) -> tuple[Lock, HeldLock]:
        lock = (client or self.client).lock(KEY, **options)
        return lock, self.result(lock.take())

    def until_add(self, client: Client) -> float:
        """Run until *client* has looked for a reservation, and adds the key. Returns that time."""
        add, clock, times = client._kv.add, self.cluster.network.clock, []

        def noted(*arguments: Any, **options: Any) -> Deferred[Any]:
            times.append(clock.now)
            return add(*arguments, **options)

        noting = self.patch(client._kv, "add", noted)
        while not times:
            self.cluster.run(0.0005)
        noting.restore()
        return times[0]

    @contextmanager
    def cut_off(self, ip: str, one_way: bool = False) -> Iterator[None]:
        """The machine with this address reaches no node.

        :param one_way: cut only the way back, so that the nodes get requests.
        """
        with ExitStack() as cuts:
            for number in (1, 2, 3):
                cut = self.cluster.network.cut(ip_of(number), ip, one_way)
                cuts.enter_context(cut)
            yield


class TakeTests(LockCase):
    def test_one_at_a_time(self) -> None:
        """The next client gets the lock within moments, and a higher token."""
        log: list[tuple[str, int]] = []

        async def work(name: str, client: Client) -> None:
            async with client.lock(KEY) as held:
                log.append((name, held.token))
                await client.put("{report}:state", name, held=held)
                self.cluster.network.clock.after(20.0, working.callback)
                await working
                log.append((name, held.token))

        working: Deferred[None] = Deferred()
        first = Deferred.fromCoroutine(work("one", self.client))
        self.cluster.run(1.0)
        second = Deferred.fromCoroutine(work("two", self.other))
        self.cluster.run(18.0)
        self.assertEqual([name for name, _ in log], ["one"])
        self.result(first)
        working = Deferred()
        self.cluster.run(0.02)
        self.assertEqual([name for name, _ in log], ["one", "one", "two"])
        self.result(second)
        (_, token), *_, (_, later) = log
        self.assertLess(token, later)
        self.assertIsNone(self.get(KEY))

    def test_taken(self) -> None:
        """A client need not wait, or not for long. The error names the holder."""
        self.take(value="web-1")
        for seconds in (0, 3):
            began = self.cluster.network.clock.now
            lock = self.other.lock(KEY, wait_seconds=seconds)
            with self.assertRaises(LockTaken) as caught:
                self.result(lock.take())
            self.assertIn("'web-1'", str(caught.exception))
            passed_seconds = self.cluster.network.clock.now - began
            self.assertTrue(seconds <= passed_seconds <= seconds + 0.3, passed_seconds)

    def test_errors_show_keys_as_text(self) -> None:
        for key, shown in (("größe", "'größe'"), (b"\xff\x1b", r"'\xff\x1b'")):
            self.result(self.client.lock(key, value="web-1").take())
            error = self.assertRaises(
                LockTaken, self.result, self.other.lock(key, wait_seconds=0).take()
            )
            self.assertEqual(str(error), f"another client has the lock {shown}: 'web-1'")

    def test_errors_show_no_value_of_another_kind_of_key(self):
        self.result(self.client.put("plain", "SECRET"))
        self.result(self.client.put("expiring", "SECRET", ttl_seconds=100))
        for taking in (
            self.other.lock("plain", wait_seconds=0).take(),
            self.other.register("expiring", "", wait_seconds=0).take(),
        ):
            self.assertNotIn("SECRET", str(self.assertRaises(LockTaken, self.result, taking)))

    def test_holder_dies(self) -> None:
        """The lock is free when its lease ends, and a second later at most."""
        self.take(ttl_seconds=10)
        waiting = Outcome(self.other.lock(KEY).take())
        self.cluster.run(3.0)  # not renewed yet
        self.cluster.network.crash(CLIENT_IP)
        self.cluster.run(6.9)
        self.assertEqual(waiting.ends, 0)
        self.cluster.run(1.3)
        self.assertIsInstance(waiting.answer, HeldLock)

    def test_hand_over(self) -> None:
        """Half of the time, the next client has a lock within 10 ms after it is free."""
        random, clock = Random(1), self.cluster.network.clock
        self.client._kv.random = self.other._kv.random = random.random
        seconds: list[float] = []
        lock, _ = self.take()
        for client in [self.other, self.client] * 25:
            following = client.lock(KEY)
            taking = Outcome(following.take())
            self.cluster.run(random.random())
            self.result(lock.give_back())
            began = clock.now
            while not taking.ends:
                self.cluster.run(0.0005)
            seconds.append(clock.now - began)
            lock = following
        self.assertLess(median(seconds), 0.01, seconds)

    def test_a_passed_waiter_sends_few_requests(self) -> None:
        """It reads the key only after its own try, and soon backs off between its looks."""
        self.take()
        with mock.patch.object(
            NodeCalls, "send", autospec=True, side_effect=NodeCalls.send
        ) as sent:
            reads = self.enterContext(
                mock.patch.object(KeyWaits, "_read", autospec=True, side_effect=KeyWaits._read)
            )
            taking = self.other.lock(KEY).take()
            for turn in range(20):
                self.result(self.client.batch(Delete(KEY), Put(KEY, f"{turn}", ttl_seconds=10)))
                self.cluster.run(0.005)
        self.assertNoResult(taking)
        self.assertEqual(reads.call_count, 0)
        self.assertLess(sum(call.args[2] is Wait for call in sent.call_args_list), 12)

    def test_many_wait(self) -> None:
        """When a lock is free, few of the waiting clients write. At first they do not know that
        they are many."""
        random = Random(1)
        holders = [self.take()[0]]

        async def take(client: Client) -> None:
            lock = client.lock(KEY)
            await lock.take()
            holders.append(lock)

        for number in range(100):
            client = self.client_at(f"10.0.2.{number}")
            client._kv.random = random.random
            Deferred.fromCoroutine(take(client))
        self.cluster.run(2.0)
        replica = self.replicas(1).all()[group_of(0)]
        counts: list[int] = []
        for _ in range(12):
            before = replica.applied_index
            self.result(holders.pop().give_back())
            self.cluster.run(0.5)
            self.assertEqual(len(holders), 1)
            counts.append(replica.applied_index - before)
        self.assertLess(max(counts[4:]), 30, counts)

    def test_answer_is_lost(self) -> None:
        """The client finds its own lock by the random part of the value."""
        add = self.client._kv.add

        def lose(*arguments: Any, **options: Any) -> Deferred[Any]:
            def lost(_: object) -> None:
                raise OutcomeUnknown("no answer")

            self.client._kv.add = add  # type: ignore[method-assign]
            return add(*arguments, **options).addCallback(lost)

        self.client._kv.add = lose  # type: ignore[method-assign]
        began = self.cluster.network.clock.now
        lock, held = self.take()
        self.assertLess(self.cluster.network.clock.now - began, 0.5)
        self.assertEqual(self.result(self.client.get(KEY)).version, held.token)
        self.result(lock.give_back())
        self.client._kv.add = lose  # type: ignore[method-assign]
        began = self.cluster.network.clock.now
        self.take(value="web-1", ttl_seconds=5)
        self.assertGreater(self.cluster.network.clock.now - began, 5, "it can be anybody's")

    def test_late_answer(self) -> None:
        """The lease begins before the request, however late the answer is."""
        held, began = self.take_slowly(ttl_seconds=2)
        self.assert_lost_at(began + 1.8, held)

    def test_late_answer_to_renewal(self) -> None:
        """The same for a renewal."""
        taking = self.client.lock(KEY, ttl_seconds=3).take()
        began = self.until_add(self.client)
        held = self.result(taking)
        self.cluster.run(0.9)
        with self.cut_off(CLIENT_IP, one_way=True):
            self.cluster.run(0.3)
        self.cluster.run(0.6)
        self.assert_lost_at(began + 1.0 + 2.7, held)

    def test_short_lease(self) -> None:
        """A lock is renewed in time, even if most of its lease has passed before the answer."""
        held, _ = self.take_slowly(ttl_seconds=1)
        self.cluster.run(5.0)
        held.check()

    def take_slowly(self, ttl_seconds: float) -> tuple[HeldLock, float]:
        """Take a lock whose answer needs half a second. Returns also when the request began."""
        self.result(self.client.delete(KEY))  # opens the session
        clock = self.cluster.network.clock
        taking = self.client.lock(KEY, ttl_seconds=ttl_seconds).take()
        began = self.until_add(self.client)
        with self.cut_off(CLIENT_IP, one_way=True):
            self.cluster.run(0.5)
        held = self.result(taking)
        self.assertGreater(clock.now - began, 0.5)
        return held, began

    def assert_lost_at(self, end: float, held: HeldLock) -> None:
        """If no request arrives from now on, the lock is lost at *end*."""
        lost = Outcome(held.when_lost())
        with self.cut_off(CLIENT_IP):
            self.cluster.run(end - self.cluster.network.clock.now - 0.01)
            self.assertEqual(lost.ends, 0)
            self.cluster.run(0.02)
            self.assertEqual(lost.ends, 1)

    def test_too_late_answer(self) -> None:
        """If the lease may be over when the answer comes, the client takes the lock again."""
        self.result(self.client.delete(KEY))  # opens the session
        for value in (None, "web-1"):
            lock = self.client.lock(KEY, ttl_seconds=1, value=value)
            taking = Outcome(lock.take())
            self.until_add(self.client)
            with self.cut_off(CLIENT_IP, one_way=True):
                self.cluster.run(0.5)
                first = self.result(self.other.get(KEY))
                self.cluster.run(0.45)
            self.cluster.run(1.0)
            self.assertGreater(taking.answer.token, first.version)
            self.cluster.run(5.0)
            self.result(lock.give_back())

    def test_cancel(self) -> None:
        """A program that no longer wants the lock leaves none behind."""
        self.take()
        waiting = self.other.lock(KEY).take()
        self.cluster.run(1.0)
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.result(self.client.delete(KEY))
        for is_adding in (False, True):
            taking = self.other.lock(KEY).take()
            if is_adding:
                self.until_add(self.other)
            self.cluster.run(0.001)
            taking.cancel()
            self.failureResultOf(taking, CancelledError)
            self.cluster.run(0.5)
            self.assertIsNone(self.get(KEY))

    def test_arguments(self) -> None:
        """Wrong arguments are errors at once, and so is the wrong use of a lock."""
        for ttl_seconds in (0, 0.9, None):
            self.assertRaises(ValueError, self.client.lock, KEY, ttl_seconds=ttl_seconds)
        self.assertRaises(TypeError, self.client.lock, 42)
        lock, _ = self.take()
        self.assertRaises(RuntimeError, lock.take)
        self.result(lock.give_back())
        self.assertRaises(RuntimeError, lock.take)
        self.result(self.client.lock(KEY).give_back())


class FairnessTests(LockCase):
    """No waiter starves."""

    def loop(self, clients: list[Client], seconds: float, **options: Any) -> list[float]:
        """Let each client hold the lock again and again. Returns the longest wait of each."""
        clock, host = self.cluster.network.clock, self.cluster.network.host(CLIENT_IP)
        longest, end = [0.0] * len(clients), clock.now + 20

        async def work(number: int, client: Client) -> None:
            client._kv.random = Random(number).random
            while (began := clock.now) < end:
                with contextlib.suppress(LockTaken):
                    async with client.lock(KEY, **(options if number else {})):
                        longest[number] = max(longest[number], clock.now - began)
                        await deferLater(host, seconds)

        workers = [Outcome(Deferred.fromCoroutine(work(*each))) for each in enumerate(clients)]
        self.cluster.run(30.0)
        self.assertEqual([(each.ends, each.answer) for each in workers], [(1, None)] * len(clients))
        self.assertEqual((self.get(KEY), self.get(RESERVATION)), (None, None))
        return longest

    def clients(self, count: int) -> list[Client]:
        return [self.client_at(f"10.0.2.{number}") for number in range(count)]

    def test_workers_in_a_loop(self) -> None:
        """Of four workers that hold the lock for 100 ms each, none waits for a second."""
        self.assertLess(max(self.loop(self.clients(4), 0.1)), 1.0)

    def test_a_distant_waiter(self) -> None:
        """A waiter that loses each race, because its requests take 50 ms, gets its turns."""
        clients = self.clients(4)
        far, host = clients[0], self.cluster.network.host("10.0.2.0")
        for name in ("get", "add", "put", "compare_and_set", "wait"):
            setattr(far, name, partial(deferLater, host, 0.05, getattr(far, name)))
        self.assertLess(self.loop(clients, 0.01)[0], 2.0)

    def test_clients_that_never_wait(self) -> None:
        """A client that tries again and again without waiting does not starve a waiter."""
        self.assertLess(self.loop(self.clients(2), 0.1, wait_seconds=0)[0], 1.0)

    def queue(self, **options: Any) -> tuple[Lock, Deferred[HeldLock], Outcome]:
        """A holder, a waiter that has the reservation, and a later waiter."""
        lock, _ = self.take()
        first = self.other.lock(KEY, **options).take()
        self.cluster.run(1.0)
        second = Outcome(self.client_at("10.0.1.3").lock(KEY).take())
        self.cluster.run(5.0)
        return lock, first, second

    def test_the_reserving_waiter_is_next(self) -> None:
        """The reservation lasts as long as its waiter waits."""
        lock, first, second = self.queue()
        self.result(lock.give_back())
        self.cluster.run(0.02)
        self.successResultOf(first)
        self.assertEqual(second.ends, 0)

    def test_the_reserving_waiter_dies(self) -> None:
        """A dead waiter delays the others until its reservation expires."""
        lock, _, second = self.queue()
        self.cluster.network.crash(OTHER_IP)
        self.result(lock.give_back())
        self.cluster.run(4.2)
        self.assertIsInstance(second.answer, HeldLock)

    def test_the_reserving_waiter_gives_up(self) -> None:
        """A waiter that is cancelled, or whose time is up, delays nobody."""
        lock, first, second = self.queue()
        first.cancel()
        self.failureResultOf(first, CancelledError)
        self.result(lock.give_back())
        self.cluster.run(0.15)
        self.assertIsInstance(second.answer, HeldLock)
        self.cluster.run(0.1)
        self.assertRaises(LockTaken, self.result, self.other.lock(KEY, wait_seconds=1).take())
        self.assertIsNone(self.get(RESERVATION))

    def test_a_client_without_reservations(self) -> None:
        """Another client only adds the key. Then the reserving waiter waits for it."""
        _, first, _ = self.queue()
        self.result(self.client.batch(Delete(KEY), Put(KEY, "no claimant", ttl_seconds=10)))
        self.cluster.run(5.0)
        self.assertNoResult(first)
        self.result(self.client.delete(KEY))
        self.result(first)

    def test_rights_for_the_lock_only(self) -> None:
        """A certificate for the lock's key is enough for its reservation, in another partition."""
        cluster = DurableCluster(1, partitions=16)
        cluster.certificates = Certificates()
        cluster.found()
        client = cluster.client(cert=cluster.certificates.client(write=(b"job",)))
        result_of, lock = cluster.network.result_of, client.lock("job")
        result_of(lock.take())
        waiting = client.lock("job").take()
        cluster.run(1.0)
        self.assertIsNotNone(result_of(client.get(b"job" + SUFFIX)))
        result_of(lock.give_back())
        result_of(waiting)

    def test_no_reservation_is_possible(self) -> None:
        """A lock works if the key of its reservation is too long, or a program uses that key."""
        self.result(self.client.put(RESERVATION, "99999 of a program"))
        for key in (KEY, "k" * 4096):
            lock = self.client.lock(key)
            self.result(lock.take())
            waiting = self.other.lock(key).take()
            self.cluster.run(3.0)
            self.result(lock.give_back())
            self.result(waiting)
        self.assertEqual(self.get(RESERVATION), b"99999 of a program")


class HeldTests(LockCase):
    def test_renewals(self) -> None:
        """A client keeps its lock for as long as it wants."""
        lock, held = self.take(ttl_seconds=1)
        token = held.token
        self.cluster.run(60.0)
        self.assertEqual((held.token, self.result(self.client.get(KEY)).version), (token, token))
        self.result(lock.give_back())
        self.assertRaises(LockLost, held.check)

    def test_cut_off(self) -> None:
        """A holder that cannot renew its lock learns that before another client has it."""
        _, held = self.take()
        lost = Outcome(held.when_lost())
        waiting = Outcome(self.other.lock(KEY).take())
        self.cluster.run(1.0)
        with self.cut_off(CLIENT_IP):
            while not lost.ends:
                self.assertEqual(waiting.ends, 0)
                held.check()
                self.cluster.run(0.01)
            self.assertEqual(waiting.ends, 0)
            self.assertIn("lease expired", str(lost.answer))
            self.assertRaises(LockLost, held.check)
            self.cluster.run(3.0)
            self.assertEqual(waiting.ends, 1)

    def test_clocks(self) -> None:
        """That is so, even if the clocks of the holder and of the leader are wrong by 5 %."""

        def fast(seconds: Callable[[], float]) -> float:
            return seconds() * 1.05

        client = self.client_at("10.0.1.3", rate=0.95)
        for replicas in map(self.replicas, (1, 2, 3)):
            timestamps = replicas.partitions[0]._timestamps
            timestamps._seconds = partial(fast, timestamps._seconds)
        self.cluster.run(1.0)
        _, held = self.take(client)
        lost = Outcome(held.when_lost())
        waiting = Outcome(self.other.lock(KEY).take())
        self.cluster.run(1.0)
        with self.cut_off("10.0.1.3"):
            while not lost.ends:
                self.cluster.run(0.01)
                self.assertLessEqual(waiting.ends, lost.ends)

    def test_frozen(self) -> None:
        """A process that was frozen finds out at once that it has lost the lock, and the block ends
        with an error. The next holder notices nothing."""
        seen: list[str] = []

        async def work() -> None:
            async with self.client.lock(KEY) as held:
                await going_on
                try:
                    seen.append(str(held.token))
                except LockLost:
                    seen.append("lost")

        going_on: Deferred[None] = Deferred()
        working = Deferred.fromCoroutine(work())
        self.cluster.run(1.0)
        host = self.cluster.network.host(CLIENT_IP)
        host.freeze()
        _, held = self.take(self.other)
        self.cluster.run(5.0)
        host._late.appendleft(lambda: going_on.callback(None))
        host.thaw()
        self.failureResultOf(working, LockLost)
        self.assertEqual(seen, ["lost"])
        self.cluster.run(20.0)
        held.check()

    def test_own_error(self) -> None:
        """The error of the program is more important than that of the lock."""

        async def work() -> None:
            async with self.client.lock(KEY):
                await self.client.delete(KEY)
                raise ValueError("of the program")

        working = Deferred.fromCoroutine(work())
        self.cluster.run(1.0)
        self.failureResultOf(working, ValueError)

    def test_deleted(self) -> None:
        """Somebody else may delete the key, and even take the lock."""
        lock, _ = self.take()
        self.result(self.other.delete(KEY))
        with self.assertRaises(LockLost) as caught:
            self.result(lock.give_back())
        self.assertIn("deleted", str(caught.exception))
        _, held = self.take()
        lost = Outcome(held.when_lost())
        self.result(self.other.put(KEY, "mine"))
        self.cluster.run(4.0)
        self.assertIn("'mine'", str(lost.answer))
        self.assertRaises(LockLost, held.check)

    def test_another_holder(self) -> None:
        """A client that has lost its lock, and does not know it, cannot free the lock of another
        client."""
        lock, _ = self.take()
        self.result(self.other.delete(KEY))
        _, held = self.take(self.other, value="web-2")
        with self.assertRaises(LockLost) as caught:
            self.result(lock.give_back())
        self.assertIn("'web-2'", str(caught.exception))
        self.assertEqual(self.result(self.client.get(KEY)).version, held.token)

    def test_dropped(self) -> None:
        """If nothing refers to a coroutine any more, it does not go on. Then its lock is free."""
        collect_quietly()  # the garbage of earlier tests

        async def work() -> None:
            async with self.client.lock(KEY):
                await Deferred()

        errors: list[object] = []
        self.patch(sys, "unraisablehook", errors.append)
        Deferred.fromCoroutine(work())
        self.cluster.run(1.0)
        self.assertIsNotNone(self.get(KEY))
        gc.collect()
        self.cluster.run(0.1)
        self.assertIsNone(self.get(KEY))
        self.assertEqual(errors, [])

    def test_unreachable_at_the_end(self) -> None:
        """The work is done, so this is no error. The lock is free when its lease ends."""
        lock, _ = self.take()
        with self.cut_off(CLIENT_IP):
            self.result(lock.give_back())


class WriteTests(LockCase):
    """Writes with ``held=``."""

    def test_each_write(self) -> None:
        """Each method has the same results as without a lock."""
        client, key = self.client, "{report}:state"
        _, held = self.take()
        version = self.result(client.put(key, "1", held=held))
        self.assertEqual(self.result(client.get(key)).version, version)
        self.assertEqual(self.result(client.increment(key, 2, held=held)).number, 3)
        self.assertIsNone(self.result(client.add(key, "1", held=held)))
        self.assertTrue(self.result(client.touch(key, 60, held=held)))
        self.assertTrue(self.result(client.delete(key, held=held)))
        self.assertFalse(self.result(client.delete(key, held=held)))
        version = self.result(client.add(key, "1", held=held))
        version = self.result(client.compare_and_set(key, "2", version, held=held))
        with self.assertRaises(VersionMismatch) as caught:
            self.result(client.compare_and_set(key, "3", version - 1, held=held))
        self.assertEqual((caught.exception.version, caught.exception.value), (version, b"2"))
        self.assertRaises(
            VersionMismatch, self.result, client.delete(key, version=version - 1, held=held)
        )
        results = self.result(client.batch(Put(key, "4"), Delete(key), held=held))
        self.assertEqual(results, (version + 1, True))
        with self.assertRaises(ConditionsFailed):
            self.result(client.batch(Delete(key), when=[Condition(key, 7)], held=held))
        held.check()

    def test_lost(self) -> None:
        """The store refuses the write, even if the client does not know yet that the lock is
        lost."""
        _, held = self.take()
        self.result(self.other.delete(KEY))
        _, new = self.take(self.other)
        self.result(self.other.put("{report}:state", "new", held=new))
        lost = Outcome(held.when_lost())
        with self.assertRaises(LockLost) as caught:
            self.result(self.client.put("{report}:state", "old", held=held))
        self.assertIn("another client has it", str(caught.exception))
        self.assertEqual(self.get("{report}:state"), b"new")
        self.assertEqual(str(lost.answer), str(caught.exception))
        self.assertRaises(LockLost, self.result, self.client.put("{report}:state", "", held=held))


class ClockTests(LockCase):
    def test_sleep_counts(self) -> None:
        """A real reactor gets a clock that goes on while the machine sleeps. A simulated one has
        its own time."""
        seconds = lease_clock(reactor)
        earlier = time.clock_gettime(time.CLOCK_BOOTTIME)
        self.assertTrue(earlier <= seconds() <= time.clock_gettime(time.CLOCK_BOOTTIME))
        clock = Clock()
        self.assertEqual(lease_clock(clock)(), clock.seconds())
