"""``repeat``: each time gets exactly one job."""

import json
import zoneinfo
from datetime import UTC, datetime, timedelta

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.kv.kv import KV
from kvtwist.client.log import Log
from kvtwist.client.queues.scheduling import scheduler
from kvtwist.client.queues.scheduling.plan import plan
from kvtwist.client.queues.scheduling.times import checked_schedule, time_of_job
from kvtwist.client.queues.source import Source
from kvtwist.errors import InvalidValue, Unavailable
from tests.client.queues.test_due_times import LAYOUT, ClockCase
from tests.client.recipes.case import simulated


def utc(text):
    return datetime.fromisoformat(f"2027-{text}Z")


class TimeTests(SynchronousTestCase):
    def assert_times(self, schedule, start, *expected):
        time, after = utc(start), checked_schedule(schedule).after
        self.assertEqual([time := after(time) for _ in expected], [*map(utc, expected)])

    def test_a_skipped_time_is_due_after_the_change(self):
        times = "03-27T01:30", "03-28T01:00", "03-29T00:30"
        self.assert_times("30 2 * * * Europe/Berlin", "03-27T00:00", *times)

    def test_a_repeated_time_is_due_once(self):
        self.assert_times("30 2 * * * Europe/Berlin", "10-30T12:00", "10-31T00:30", "11-01T01:30")
        self.assert_times("30 2 * * * Europe/Berlin", "10-31T01:10", "11-01T01:30")

    def test_an_hourly_job_runs_every_hour(self):
        for day in ("03-28", "10-31"):
            times = (f"{day}T0{hour}:30" for hour in range(4))
            self.assert_times("30 * * * * Europe/Berlin", f"{day}T00:00", *times)

    def test_an_interval_is_aligned(self):
        self.assert_times(timedelta(minutes=15), "01-01T00:07", "01-01T00:15", "01-01T00:30")

    def test_macros(self):
        for macro, time in {
            "@hourly": "01-01T01:00",
            "@daily": "01-01T23:00",
            "@midnight": "01-01T23:00",
            "@weekly": "01-02T23:00",
            "@monthly": "01-31T23:00",
            "@yearly": "12-31T23:00",
            "@annually": "12-31T23:00",
        }.items():
            self.assert_times(f"{macro} Europe/Berlin", "01-01T00:00", time)

    def test_a_range_can_end_on_sunday(self):
        for field, days in {
            "sat-sun": (2, 3, 9),
            "6-0": (2, 3, 9),
            "tue,FRI-SUN/2": (3, 5, 8),
            "sun-sun": (3, 10),
            "0-0": (3, 10),
            "1-02": (4, 5, 11),
        }.items():
            times = (f"01-{day:02}T00:00" for day in days)
            self.assert_times(f"0 0 * * {field} UTC", "01-01T00:00", *times)

    def test_the_two_day_fields(self):
        self.assert_times("0 0 5 * mon UTC", "01-01T00:00", "01-04T00:00", "01-05T00:00")
        self.assert_times("0 0 */2 * mon UTC", "01-01T00:00", "01-11T00:00", "01-25T00:00")

    def test_each_mistake_gets_its_cause(self):
        for text, cause in {
            "CRON_TZ=UTC 0 3 * * *": "cannot set CRON_TZ",
            "TZ=Asia/Tokyo @daily": "'0 3 * * * Asia/Tokyo'",
            "0 3 * * * TZ=UTC": "cannot set TZ",
            "0 0 3 * * *": "field for seconds",
            "0 0 3 ? * MON-FRI UTC": "field for seconds",
            "0 3 * * * Montreal": "known time zone",
            "@daily": "'@daily UTC'",
            "@reboot UTC": "no macro '@reboot'",
        }.items():
            self.assertIn(cause, str(self.assertRaises(ValueError, checked_schedule, text)))

    def test_a_zone_in_the_wrong_case(self):
        self.patch(zoneinfo, "ZoneInfo", {}.__getitem__)  # some file systems ignore the case
        for zone in ("UTC", "Europe/Berlin"):
            error = self.assertRaises(ValueError, checked_schedule, f"0 3 * * * {zone.lower()}")
            self.assertIn(f"write {zone}", str(error))

    def test_bad_schedules(self):
        texts = "", "@daily", "0 3 * * *", "0 0 3 * * *", "61 * * * * UTC", "0 0 30 2 * UTC"
        zones = (f"0 3 * * * {each}" for each in ("Mars/Base", "Europe", "../x", "\0"))
        for each in (*texts, *zones, "*/0 * * * * UTC", "² * * * * UTC", 0, -1, float("inf")):
            self.assertRaises(ValueError, checked_schedule, each)
        for each in (None, True, b"* * * * * UTC"):
            self.assertRaises(TypeError, checked_schedule, each)

    def test_a_long_gap_costs_few_steps(self):
        times, calls, now = checked_schedule("* * * * * UTC"), [], utc("12-01T00:00:30")
        counting = times._replace(after=lambda time: calls.append(time) or times.after(time))
        self.assertEqual(counting.around(utc("01-01T00:00"), now)[0], utc("12-01T00:00"))
        self.assertLess(len(calls), 12)

    def test_a_function_begins_anew_after_a_long_gap(self):
        times, now = checked_schedule(lambda t: t + timedelta(seconds=7)), utc("12-01T00:00")
        self.assertEqual(times.around(utc("01-01T00:00"), now), (now, utc("12-01T00:00:07")))


class DeployTests(SynchronousTestCase):
    progress = None

    def start(self, cron, now):
        """Returns the time of the job that a process adds at its start."""
        times = checked_schedule(f"{cron} UTC")
        self.progress, due, _ = plan(times, self.progress, utc(now), utc(now), True)
        return due

    def test_a_changed_schedule_does_not_fire_for_the_past(self):
        self.assertIsNone(self.start("0 3 * * *", "01-01T00:00"))
        self.assertEqual(self.start("0 3 * * *", "01-01T03:01"), utc("01-01T03:00"))
        self.assertIsNone(self.start("0 4 * * *", "01-01T12:00"))
        self.assertIsNone(self.start("0 4 * * *", "01-02T03:30"))

    def test_a_time_that_is_missed_during_the_deploy_gets_its_job(self):
        self.start("0 3 * * *", "01-01T12:00")
        self.assertEqual(self.start("0 2 * * *", "01-02T03:05"), utc("01-02T03:00"))
        self.assertIsNone(self.start("0 3 * * *", "01-02T03:06"))

    def test_a_replaced_schedule_fires_nothing_after_an_hour(self):
        for cron in ("0 2 * * *", "0 0 1 2 *", "0 0 1 1 *"):
            self.progress = None
            self.start("0 3 * * *", "01-01T12:00")
            self.assertIsNone(self.start(cron, "07-01T12:00"))
            self.assertIsNone(self.look(cron, "07-01T12:00", "07-01T12:01").due)
        self.progress = None
        self.start("0 3 * * *", "01-01T12:00")
        self.assertIsNone(self.start("0 2 * * *", "01-02T04:01"))

    def test_the_current_schedule_fires_a_missed_time_however_late(self):
        self.start("0 0 1 2 *", "01-01T12:00")
        self.assertEqual(self.start("0 0 1 2 *", "08-01T12:00"), utc("02-01T00:00"))

    def test_a_new_function_keeps_to_its_announced_time(self):
        self.start("0 0 1 * *", "01-01T12:00")
        times, started = checked_schedule(lambda t: t + timedelta(minutes=1)), utc("01-20T00:00")
        first = plan(times, self.progress, started, started, True)
        self.assertEqual(plan(times, first.progress, started, utc("01-20T00:00:30"), False), first)

    def look(self, cron, started, now):
        """Returns the plan of a process that is running."""
        step = plan(checked_schedule(f"{cron} UTC"), self.progress, utc(started), utc(now), False)
        self.progress = step.progress
        return step

    def test_a_start_takes_no_time_from_a_running_process(self):
        self.start("0 12 * * *", "01-01T11:30")
        self.start("0 3 * * *", "01-01T11:59:59")
        self.assertIsNone(self.start("0 12 * * *", "01-01T12:00:01"))
        step = self.look("0 12 * * *", "01-01T11:30", "01-01T12:00:02")
        self.assertEqual(step.due, utc("01-01T12:00"))

    def step(self, minutes, started, now):
        """Returns the time of the job that a process adds, whose schedule is a function."""
        times = checked_schedule(lambda time: time + timedelta(minutes=minutes))
        moments = utc(f"01-01T{started}"), utc(f"01-01T{now}")
        self.progress, due, _ = plan(times, self.progress, *moments, started == now)
        return due

    def test_a_start_takes_no_time_from_a_running_function(self):
        for started in ("12:00:00", "12:00:01"):
            self.progress = None
            self.step(60, "11:00", "11:00")
            self.start("0 3 * * *", "01-01T11:59:59")
            self.assertIsNone(self.step(60, started, started))
            self.assertEqual(self.step(60, "11:00", "12:00:02"), utc("01-01T12:00"))

    def test_an_old_function_that_restarts_just_before_a_time(self):
        self.step(60, "11:00", "11:00")
        self.assertIsNone(self.step(25, "11:59", "11:59"))
        self.assertEqual(self.step(60, "11:00", "12:00"), utc("01-01T12:00"))

    def test_a_retired_time_is_not_missed_while_the_new_schedule_runs(self):
        self.start("0 3 * * *", "01-01T12:00")
        self.look("0 2 * * *", "01-01T11:00", "01-01T12:01")
        step = self.look("0 3 * * *", "01-01T12:00", "01-02T01:59:50")
        self.assertEqual(step.wake, utc("01-02T02:00"))
        self.assertIsNone(self.look("0 3 * * *", "01-01T12:00", "01-02T02:00").due)
        self.assertIsNone(self.start("0 3 * * *", "01-02T02:00:10"))

    def test_the_first_time_of_a_changed_schedule_can_be_missed(self):
        self.start("0 0 1 1 *", "01-02T00:00")
        self.assertIsNone(self.start("0 3 * * *", "06-01T12:00"))
        self.assertEqual(self.start("0 3 * * *", "06-02T03:05"), utc("06-02T03:00"))


class ScheduleCase(ClockCase):
    def setUp(self):
        super().setUp()
        self.result(self.sleep(11 - self.now % 10))
        self.zero = round(self.now) - 1

    def offset(self, time):
        return round(time.timestamp() - self.zero, 3)

    async def offsets(self):
        return [self.offset(time_of_job(each.id)) for each in await self.jobs.list()]


class RepeatTests(ScheduleCase):
    async def assert_once_and_in_time(self, errors):
        def handle(job):
            runs.append((self.offset(job.due_at), 0 <= self.now - job.due_at.timestamp() < 0.5))

        runs = []
        running = [self.queue_at(each).repeat("s", 5) for each in errors]
        running.append(self.jobs.work(handle))
        await self.sleep(10)
        for each in running:
            each.cancel()
            self.assertIsNone(await each)
        self.assertEqual(runs, [(5, True), (10, True)])

    @simulated
    async def test_wrong_clocks(self):
        await self.assert_once_and_in_time((0, -2, -0.2, 0.2, 2, 3600, -9, 86400))

    @simulated
    async def test_it_begins_only_when_the_nodes_agree(self):
        await self.assert_begins_although_a_node_is_ahead()

    async def assert_begins_although_a_node_is_ahead(self):
        async def disagreeing(*_):
            return self.now, self.now + 86400

        patch, repeating = (
            self.patch(KV, "read_clock", disagreeing),
            self.queue_at(9e4).repeat("s", 5),
        )
        await self.sleep(1)
        patch.restore()
        await self.sleep(4)
        repeating.cancel()
        self.assertEqual(await self.offsets(), [5])

    @simulated
    async def test_a_fast_node_does_not_silence_a_changed_schedule(self):
        old = self.jobs.repeat("s", 10**6)
        await self.sleep(0.5)
        old.cancel()
        await self.assert_begins_although_a_node_is_ahead()

    @simulated
    async def test_256_processes(self):
        await self.assert_once_and_in_time([0] * 256)

    @simulated
    async def test_missed_times_share_one_job(self):
        repeating = self.jobs.repeat("s", 2)
        await self.sleep(2)
        with self.frozen(self.kv):
            await self.sleep(6)
        await self.sleep(2)
        repeating.cancel()
        self.assertEqual(await self.offsets(), [2, 8, 10])

    @simulated
    async def test_failures_keep_the_time_and_the_series(self):
        def handle(job):
            seen.append(self.offset(job.due_at))
            raise KeyError

        seen, jobs = [], self.kv.with_prefix("app:").queue("q", attempts_max=2, backoff=0.5)
        running = jobs.repeat("s", 2), jobs.work(handle)
        await self.sleep(4)
        for each in running:
            each.cancel()
        self.assertEqual((seen, len(self.flushLoggedErrors(KeyError))), ([2, 2, 4, 4], 4))

    @simulated
    async def test_rolling_deploy(self):
        old = self.other.queue("q").repeat("s", 2)
        await self.sleep(2)
        new = self.jobs.repeat("s", 5)
        await self.sleep(4)
        old.cancel()
        await self.sleep(9)
        new.cancel()
        self.assertEqual(await self.offsets(), [2, 4, 5, 6, 10, 15])
        info = "s", "every 5 s", self.zero + 15, self.zero + 20
        self.assertEqual(await self.jobs.schedules(), [info])
        self.assertEqual([await self.jobs.unschedule("s") for _ in range(2)], [True, False])

    @simulated
    async def test_a_function_and_a_typed_queue(self):
        typed = self.jobs.typed(list[int])
        repeating = typed.repeat("s", lambda time: time + timedelta(seconds=3), [7])
        await self.sleep(7)
        repeating.cancel()
        first, second = await self.offsets()
        self.assertAlmostEqual(second - first, 3, places=2)
        async with typed.take() as job:
            self.assertEqual((job.value, self.offset(job.due_at)), ([7], first))

    @simulated
    async def test_a_stop_while_the_index_is_written(self):
        self.patch(Source, "register", lambda _: Deferred().addErrback(lambda _: None))
        repeating = self.jobs.repeat("s", 2)
        await self.sleep(2)
        repeating.cancel()
        self.assertIsNone(await repeating)
        await self.sleep(4)
        self.assertEqual(await self.offsets(), [2])

    @simulated
    async def test_errors_that_end_it(self):
        with self.assertRaises(ValueError):
            await self.jobs.repeat("s", lambda time: time)
        with self.assertRaises(TypeError):
            await self.jobs.repeat("s", lambda _: datetime(2040, 1, 1))
        await self.kv.put(LAYOUT.schedule("s"), "[]")
        with self.assertRaises(InvalidValue):
            await self.jobs.repeat("s", 1)
        repeating = self.jobs.repeat("other", 100)
        await self.sleep(1)
        await self.kv.close()
        with self.assertRaises(Unavailable):
            await repeating

    @simulated
    async def test_the_due_time_of_a_plain_job(self):
        await self.jobs.put("", due_at=datetime.fromtimestamp(self.zero + 3, UTC))
        async with self.jobs.take() as job:
            self.assertAlmostEqual(self.offset(job.due_at), 3, places=2)

    @simulated
    async def test_localtime_works_with_a_warning(self):
        self.patch(zoneinfo, "ZoneInfo", lambda _: UTC)  # not every machine has that zone
        reports = self.spied(Log, "report")
        running = [self.jobs.repeat(zone, f"0 3 * * * {zone}") for zone in ("localtime", "UTC")]
        await self.sleep(1)
        await self.stop(*running)
        self.assertEqual(len(await self.jobs.schedules()), 2)
        self.assertEqual(["time zone localtime" in each[2] for each in reports], [True])


class OverlapTests(ScheduleCase):
    """The times are 2, 4, 6 and so on, and the tests act between them."""

    async def start(self, *queues):
        for each in queues or [self.jobs]:
            self.addCleanup(each.repeat("s", 2, overlap=False).cancel)
        await self.assert_next([2], 0)

    async def assert_next(self, offsets, skipped):
        await self.sleep(2)
        (info,) = await self.jobs.schedules()
        self.assertEqual((sorted(await self.offsets()), info.skipped), (offsets, skipped))

    @simulated
    async def test_a_waiting_running_or_delayed_job_blocks(self):
        await self.start()
        await self.assert_next([2], 1)
        async with self.jobs.take() as job:
            await self.assert_next([2], 2)
            await job.retry(100)
        await self.assert_next([2], 3)
        await self.jobs.cancel(job.id)
        await self.assert_next([10], 3)
        (info,) = await self.jobs.schedules()
        self.assertEqual(info, ("s", "every 2 s", self.zero + 10, self.zero + 12))
        self.assertEqual(info.skipped_at, self.zero + 8)

    async def assert_shared(self, processes):
        await self.start(*(self.queue_at(0) for _ in range(processes)))
        await self.assert_next([2], 1)
        await self.drain(self.jobs)
        await self.assert_next([6], 1)

    @simulated
    async def test_8_processes(self):
        await self.assert_shared(8)

    @simulated
    async def test_256_processes(self):
        await self.assert_shared(256)

    @simulated
    async def test_a_dead_letter_does_not_block(self):
        self.jobs = self.kv.with_prefix("app:").queue("q")
        await self.start()
        async with self.jobs.take() as job:
            await job.fail("broken")
        await self.assert_next([2, 4], 0)
        await self.assert_next([2, 4], 1)

    async def change_dead_letter_before_the_commit(self, change):
        async def located(*arguments):
            patch.restore()
            found = await scheduler.located(*arguments)
            self.assertTrue(await change(job.id))
            return found

        await self.start()
        async with self.jobs.take() as job:
            await job.fail("broken")
        patch = self.patch(scheduler, "located", located)

    @simulated
    async def test_a_retry_before_the_commit(self):
        await self.change_dead_letter_before_the_commit(self.jobs.retry)
        await self.assert_next([2], 1)

    @simulated
    async def test_a_cancellation_before_the_commit(self):
        await self.change_dead_letter_before_the_commit(self.jobs.cancel)
        await self.assert_next([4], 0)

    @simulated
    async def test_a_job_that_the_search_misses_blocks(self):
        await self.start()
        self.patch(scheduler, "located", lambda *_: succeed(None))
        await self.assert_next([2], 1)

    @simulated
    async def test_a_count_that_the_key_lacks_is_not_written_back(self):
        await self.start()
        await self.assert_next([2], 1)
        fields = json.loads((await self.kv.get(LAYOUT.schedule("s"))).value)
        old = {name: fields[name] for name in ("last", "next", "fired", "text")}
        await self.kv.put(LAYOUT.schedule("s"), json.dumps(old))
        commits = self.spied(scheduler, "commit_jobs")
        await self.assert_next([2], 1)
        self.assertEqual(len(commits), 1)
