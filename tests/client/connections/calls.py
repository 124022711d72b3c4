"""The rows of the table: each public call that needs the cluster.

A row prepares, awaits ``t.fault()``, makes its call, and asserts the result. ``t.kv`` is a client
of its own, so no other call corrects its guesses. ``t.other`` prepares the data, and plays
contenders. The faulty node leads ``t.key``, whose value is ``1``. ``t.keys`` are in all healthy
partitions.
"""

from twisted.internet.defer import Deferred

from kvtwist.client import Get, Increment, Put
from kvtwist.wire import commands

ROWS = {}
COVERED = set()
LOCAL = {
    "Client": "is_inherited typed with_prefix with_timeout",
    "HeldLock": "check guard seconds_left token when_lost",
    "Job": "due_at",
    "Lease": "check",
    "Mirror": "close copy error is_in_sync items keys values",
    "Queue": "dead_letters enqueue typed",
    "Registration": "error is_registered",
    "Scan": "aclose cursor",
    "Watch": "aclose cursor",
}
"""These send no request of their own."""


def row(*methods):
    def add(function):
        ROWS[function.__name__] = function
        COVERED.update(each if "." in each else f"Client.{each}" for each in methods)
        return function

    return add


def one_call(name, call, is_right):
    async def function(t):
        await t.fault()
        result = await call(t)
        assert is_right(t, result), result

    function.__name__ = name
    row(name.split()[0])(function)


def is_true(_, result):
    return bool(result)


def equals(expected):
    return lambda _, result: result == expected


def has_value(expected):
    return lambda _, record: record.value == expected


def has_all(t, result):
    return {*result} == {*t.keys} and all(result.values())


for each in (
    ("get", lambda t: t.kv.get(t.key), has_value(b"1")),
    ("get stale", lambda t: t.kv.get(t.key, consistency="stale"), has_value(b"1")),
    ("get_json", lambda t: t.kv.get_json(t.key), equals(1)),
    ("put", lambda t: t.kv.put(t.key, "2"), is_true),
    ("put large", lambda t: t.kv.put(t.key, bytes(3 << 20)), is_true),
    ("put_json", lambda t: t.kv.put_json(t.key, 2), is_true),
    ("add", lambda t: t.kv.add(t.free, "2"), is_true),
    ("compare_and_set", lambda t: t.kv.compare_and_set(t.free, "2", 0), is_true),
    ("delete", lambda t: t.kv.delete(t.key), is_true),
    ("touch", lambda t: t.kv.touch(t.key, 60), is_true),
    ("increment", lambda t: t.kv.increment(t.key), lambda _, sum: sum.number == 2),
    ("batch", lambda t: t.kv.batch(Increment(t.key)), lambda _, sums: sums[0].number == 2),
    ("update", lambda t: t.kv.update(t.key, lambda old: old.value * 2), has_value(b"11")),
    ("update_json", lambda t: t.kv.update_json(t.key, lambda old: old + 1), equals(2)),
    (
        "update_many",
        lambda t: t.kv.update_many(t.keys, lambda old: dict.fromkeys(old, "2")),
        lambda t, values: values == dict.fromkeys(t.keys, b"2"),
    ),
    (
        "transaction at home",
        lambda t: t.kv.transaction(Increment(t.key), Put(t.far, "2")),
        equals((2, None)),
    ),
    (
        "transaction elsewhere",
        lambda t: t.kv.transaction(Increment(t.far), Put(t.key, "2")),
        equals((2, None)),
    ),
    (
        "transaction large",
        lambda t: t.kv.transaction(
            Increment(t.key), *(Put(b"%s%d" % (t.far, at), "") for at in range(499))
        ),
        lambda _, results: results[0] == 2,
    ),
    (
        "transaction that reads",
        lambda t: t.kv.transaction(*map(Get, t.keys)),
        lambda _, records: {each.value for each in records} == {b"1"},
    ),
    ("get_many", lambda t: t.kv.get_many(t.keys), has_all),
    ("get_many stale", lambda t: t.kv.get_many(t.keys, consistency="stale"), has_all),
    ("put_many", lambda t: t.kv.put_many(dict.fromkeys(t.keys, "2")), has_all),
    ("delete_many", lambda t: t.kv.delete_many(t.keys), has_all),
    ("get_available", lambda t: t.kv.get_available(t.keys), has_all),
    ("observe", lambda t: t.kv.observe(t.keys), has_all),
    ("count", lambda t: t.kv.count(t.prefix), lambda t, count: count == len(t.listed)),
    ("delete_prefix", lambda t: t.kv.delete_prefix(t.prefix), lambda t, n: n == len(t.listed)),
    (
        "mirror snapshot",
        lambda t: t.kv.mirror(t.prefix, snapshot=True),
        lambda t, copy: sorted(copy) == t.listed,
    ),
    ("mirror new", lambda t: t.kv.mirror(t.prefix), lambda t, copy: sorted(copy) == t.listed),
    ("topology", lambda t: t.kv.topology(), lambda _, found: len(found.members) >= 3),
    ("status", lambda t: t.kv.status(t.bystander), lambda _, status: status["epoch"]),
    ("ask", lambda t: t.kv.ask(t.bystander, commands.GetEpoch, {}), lambda _, a: a["epoch"]),
    (
        "ask_leader",
        lambda t: t.kv.ask_leader(
            t.partition, commands.Scan, {"partition": t.partition, "start": t.key, "limit": 1}
        ),
        lambda t, pair: [*pair[1]["keys"]] == [t.key],
    ),
    ("change_map", lambda t: t.kv.change_map("resume"), equals(None)),
    ("close", lambda t: t.kv.close(), equals(None)),
):
    one_call(*each)


@row("scan")
async def scan(t):
    await t.fault()
    assert [item.key async for item in t.kv.scan(t.prefix)] == t.listed


@row("scan_sizes")
async def scan_sizes(t):
    await t.fault()
    assert [item.key async for item in t.kv.scan_sizes(t.prefix)] == t.listed


@row("scan")
async def scan_in_reverse(t):
    await t.fault()
    assert [item.key async for item in t.kv.scan(t.prefix, reverse=True)] == t.listed[::-1]


@row("scan")
async def snapshot(t):
    await t.fault()
    assert [item.key async for item in t.kv.scan(t.prefix, snapshot=True)] == t.listed


@row("range_copy", "change_probe")
async def kept_copy(t):
    ranges = [(t.prefix, None, None)]
    copy, probe = t.kv.range_copy(ranges, 1 << 20), t.kv.change_probe(ranges)
    await t.fault()
    await copy.refresh()
    assert [item.key for item in copy.items()] == t.listed
    assert await probe.has_changed(0) is None


async def ends_after(t, waiting, act):
    """The result of a call that waits since before the fault, until another client acts."""
    waiting = Deferred.fromCoroutine(_awaited(waiting))
    await t.fault()
    assert not waiting.called
    await act()
    return await waiting


async def _awaited(awaitable):
    return await awaitable


@row("watch")
async def watch_new(t):
    await t.fault()
    async with t.kv.watch(t.prefix) as watch:
        await t.kv.put(t.key, "2")
        assert (await anext(watch)).value == b"2"


@row("watch")
async def watch_idle(t):
    async with t.kv.watch(t.prefix) as watch:
        change = await ends_after(t, anext(watch), lambda: t.other.put(t.key, "2"))
        assert change.value == b"2"


@row("mirror")
async def mirror_of_own_put(t):
    seen = Deferred()
    copy = await t.kv.mirror(t.prefix, on_change=lambda c: c.value == b"2" and seen.callback(None))
    await ends_after(t, seen, lambda: t.kv.put(t.key, "2"))
    assert (copy[t.key], copy.is_in_sync) == (b"2", True)


@row("wait")
async def wait(t):
    record = await ends_after(t, t.kv.wait(t.free, 0), lambda: t.other.put(t.free, "2"))
    assert record.value == b"2"


def acquisition(method, make):
    async def taken(t):
        await t.fault()
        async with make(t.kv, t.free):
            assert await t.kv.count(t.free)

    async def handed_over(t):
        contender, own = make(t.other, t.free), make(t.kv, t.free)
        await contender.take()
        assert await ends_after(t, own.take(), contender.give_back)
        await own.give_back()

    for function in (taken, handed_over):
        function.__name__ = f"{method} {function.__name__}"
        row(method, "Acquisition.take", "Acquisition.give_back", "Acquisition.finish")(function)


acquisition("lock", lambda kv, key: kv.lock(key))
acquisition("semaphore", lambda kv, key: kv.semaphore(key, 1))
acquisition("register", lambda kv, key: kv.register(key, "here"))
acquisition("Election.lead", lambda kv, key: kv.election(key).lead("me"))


@row("HeldLock.write", "HeldLock.batch", "HeldLock.give_back")
async def fenced_write(t):
    held = await t.kv.lock(t.free).take()
    await t.fault()
    assert (await held.write(Increment(t.far))).number == 2
    await held.give_back()


@row("lease")
async def lease(t):
    async with t.kv.lease() as lease:
        await t.fault()
        await t.kv.put_many(dict.fromkeys(t.keys, "2"), lease=lease)
    assert await t.kv.get(t.key) is None


@row("election", "Election.leader", "Election.observe", "Leader.set_value")
async def election(t):
    async with t.other.election(t.free).lead("a") as leader:
        values = t.kv.election(t.free).observe()
        assert await anext(values) == b"a"
        assert await ends_after(t, anext(values), lambda: leader.set_value("b")) == b"b"
        assert await t.kv.election(t.free).leader() == b"b"


@row("queue", "Queue.put", "Queue.take")
async def idle_worker(t):
    job = await ends_after(
        t, t.kv.queue(t.free).take().take(), lambda: t.other.queue(t.free).put("a")
    )
    assert job.value == b"a"
    await job.done()


@row("Queue.take")
async def new_worker(t):
    await t.other.queue(t.free).put("a")
    await t.fault()
    async with t.kv.queue(t.free).take() as job:
        assert job.value == b"a"


def end_of_job(method, end, left):
    async def function(t):
        jobs = t.kv.queue(t.free)
        await jobs.put("a")
        job = await jobs.take().take()
        await t.fault()
        await end(t, job)
        assert await jobs.count() == left

    function.__name__ = method
    row(method, "Queue.count")(function)


end_of_job("Job.done", lambda t, job: job.done(Increment(t.far)), 0)
end_of_job("Job.retry", lambda _, job: job.retry(), 1)
end_of_job("Job.give_back", lambda _, job: job.give_back(), 1)
end_of_job("Job.release", lambda _, job: job.release(1), 1)
end_of_job("Job.fail", lambda _, job: job.fail("no"), 0)
end_of_job("Job.progress", lambda _, job: job.progress("half").addCallback(lambda _: job.done()), 0)


@row("Acquisition.abandon")
async def failed_job(t):
    await t.other.queue(t.free).put("a")
    taking = t.kv.queue(t.free, attempts_max=1).take()
    await taking.take()
    await t.fault()
    await taking.abandon(ValueError())
    assert await t.kv.queue(t.free).dead_letters.count() == 1


def on_a_queue(method, call, is_right):
    """It has a dead letter and a delayed job."""

    async def function(t):
        jobs = t.other.queue(t.free, attempts_max=1)
        await jobs.put("a", id="dead")
        await (await jobs.take().take()).retry()
        await jobs.put("b", id="delayed", delay_seconds=3600)
        await t.fault()
        result = await call(t.kv.queue(t.free))
        assert is_right(result), result

    function.__name__ = method
    row(method)(function)


on_a_queue("Queue.stats", lambda jobs: jobs.stats(), lambda stats: stats[1:5] == (0, 1, 0, 1))
on_a_queue("Queue.list", lambda jobs: jobs.list(), lambda found: len(found) == 2)
on_a_queue("Queue.show", lambda jobs: jobs.show("dead"), lambda job: job.value == b"a")
on_a_queue("Queue.retry", lambda jobs: jobs.retry("delayed"), bool)
on_a_queue("Queue.retry_all", lambda jobs: jobs.retry_all(), lambda count: count == 1)
on_a_queue("Queue.cancel", lambda jobs: jobs.cancel("dead"), bool)
on_a_queue("Queue.schedules", lambda jobs: jobs.schedules(), lambda found: found == [])
on_a_queue("Queue.workers", lambda jobs: jobs.workers(), lambda found: found == [])
on_a_queue("Queue.unschedule", lambda jobs: jobs.unschedule("s"), lambda existed: existed is False)


@row("Queue.repeat")
async def schedule(t):
    await t.fault()
    jobs = t.kv.queue(t.free)
    repeating = jobs.repeat("s", 0.5, "a")
    async with jobs.take() as job:
        repeating.cancel()
        assert job.value == b"a"
    await repeating


@row("Queue.wait", "Queue.result")
async def result_of_a_job(t):
    await t.other.queue(t.free).put("a", id="x")
    jobs, job = t.kv.queue(t.free), await t.other.queue(t.free).take().take()
    assert await ends_after(t, jobs.wait("x"), lambda: job.done(result="b")) == b"b"
    assert await jobs.result("x") == b"b"


@row("queues")
async def queues(t):
    await t.other.queue(t.free).put("a")
    await t.fault()
    assert [each.waiting for each in await t.kv.queues(t.free)] == [1]


@row("Queue.work")
async def work(t):
    handled = Deferred()
    working = t.kv.queue(t.free).work(handled.callback)
    await ends_after(t, handled, lambda: t.other.queue(t.free).put("a", delay_seconds=0.01))
    working.cancel()
    await working
    assert await t.kv.queue(t.free).count() == 0
