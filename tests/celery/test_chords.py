"""Each part counts once, and the body is sent once."""

from unittest import mock

from celery import chord, group
from celery.exceptions import ChordError

from kvtwist.blocking import Client
from kvtwist.celery.chords import Chord
from tests.celery.case import CeleryCase
from tests.client.node_thread import NodeThread


class Crash(BaseException):
    pass


class ChordTests(CeleryCase):
    def start(self, *values, body=None):
        return chord([*map(self.echo.s, values)])(body or self.echo.s())

    def parts(self):
        return [*iter(self.request, None)]

    def finish(self, part):
        """What a worker does after the task, in each delivery."""
        self.app.backend.mark_as_done(part.id, part.args[0], part._context)

    def chord_keys(self):
        return [each.key.rpartition(b"}:")[2] for each in self.kv.scan("celery:chord:")]

    def test_the_order_is_that_of_the_header(self):
        result = self.start(*range(12))
        for part in self.parts()[::-1]:
            part.execute()
        self.work()
        self.assertEqual((result.get(timeout=0), self.chord_keys()), ([*range(12)], [b"ended"]))

    def test_kinds_of_headers(self):
        echo = self.echo
        for header, values in (
            ([], []),
            ((echo.s(n) for n in range(3)), [0, 1, 2]),
            ([echo.s(1).set(ignore_result=True), echo.s(2)], [1, 2]),
            ([echo.s(1) | group(echo.s(), echo.si(2)), echo.s(3)], [[1, 2], 3]),
            ([chord([echo.s(1), echo.s(2)], echo.s()), echo.s(3)], [[1, 2], 3]),
        ):
            result = chord(header)(echo.s())
            self.work()
            self.assertEqual(result.get(timeout=0), values)

    def test_an_ignored_result_is_not_stored(self):
        result = chord([self.echo.s(n).set(ignore_result=True) for n in range(2)])(self.echo.s())
        self.work()
        self.assertEqual([each.state for each in result.parent], ["PENDING"] * 2)

    def test_a_part_that_is_delivered_again_counts_once(self):
        self.start(1, 2)
        first, second = self.parts()
        for part, bodies in ((first, 0), (first, 0), (second, 1), (second, 1), (first, 1)):
            self.finish(part)
            self.assertEqual(self.jobs.stats().waiting, bodies)
        self.assertEqual(self.chord_keys(), [b"ended"])

    def test_a_crash_before_or_after_each_request_of_the_last_part(self):
        def crashing(method):
            def call(*arguments, **options):
                step()
                result = method(*arguments, **options)
                step()
                return result

            return call

        def step():
            nonlocal steps
            if (steps := steps - 1) == 0:
                raise Crash

        steps = 0
        for name in ("batch", "transaction", "get", "get_many", "compare_and_set", "delete_many"):
            self.patch(Client, name, crashing(getattr(Client, name)))
        for crash_at in range(1, 100):
            result = self.start(1, 2)
            first, last = self.parts()
            self.finish(first)
            steps = crash_at
            try:
                self.finish(last)
                break
            except Crash:
                if self.app.AsyncResult(last.id).state != "SUCCESS":  # or Celery would skip it
                    self.finish(last)
            self.calls.clear()
            self.assertEqual([each.state for each in result.parent], ["SUCCESS"] * 2)
            self.work()
            self.assertEqual(self.calls, [[1, 2]], crash_at)
        self.assertGreater(crash_at, 10)

    def test_two_workers_end_it_at_once(self):
        self.start(1, 2)
        (first, last), end = self.parts(), Chord.end

        def overtaken(*arguments):
            self.patch(Chord, "end", end)
            self.finish(first)
            end(*arguments)

        self.finish(first)
        self.patch(Chord, "end", overtaken)
        self.finish(last)
        self.assertEqual(self.jobs.stats().waiting, 1)

    def test_a_worker_that_finds_the_parts_cleaned_up_fails_nothing(self):
        result = self.start(1, 2)
        (first, last), outcomes = self.parts(), Chord.outcomes

        def overtaken(chord):
            self.patch(Chord, "outcomes", outcomes)
            self.finish(first)
            return outcomes(chord)

        self.finish(first)
        self.patch(Chord, "outcomes", overtaken)
        self.finish(last)
        self.assertEqual((result.state, self.jobs.stats().waiting), ("PENDING", 1))

    def test_the_body_starts_after_all_results(self):
        result = self.start(1, 2)
        self.patch(self.app.backend, "store_result", lambda *_, **__: None)  # they are slow
        for part in self.parts():
            self.finish(part)
        self.assertEqual(result.parent.get(timeout=0), [1, 2])

    def test_a_failed_part(self):
        result = self.start(1, "fail", body=self.echo.s().on_error(self.echo.si("errback")))
        self.work()
        error = self.assertRaises(ChordError, result.get, timeout=0, follow_parents=False)
        self.assertIn("ValueError", str(error))
        self.assertEqual((self.calls, self.chord_keys()), ([1, "fail", "errback"], [b"ended"]))

    def test_a_waiting_caller_gets_the_error_of_the_part(self):
        result, wait = self.start("fail"), Client.wait
        self.patch(Client, "wait", lambda *args, **more: self.work() or wait(*args, **more))
        self.assertRaises(ValueError, result.get)

    def test_an_expired_part_fails_the_chord(self):
        result = self.start(1, 2)
        first, last = self.parts()
        self.finish(first)
        self.kv.delete_prefix(f"celery:chord:{{{first.group}}}:part:")
        self.finish(last)
        self.assertIn("expired", str(self.assertRaises(ChordError, result.get, timeout=0)))

    def test_a_chord_that_goes_on_does_not_expire(self):
        self.start(1, 2, 3)
        first, second, _ = self.parts()
        self.finish(first)
        for item in self.kv.scan("celery:chord:"):
            self.kv.touch(item.key, 1000)
        self.kv.delete(f"celery:chord:{{{first.group}}}:fresh")
        self.finish(second)
        self.assertGreater(min(each.ttl_seconds for each in self.kv.scan("celery:chord:")), 40_000)

    def test_a_part_adds_another(self):
        @self.app.task(bind=True, shared=False)
        def more(task):
            added = task.add_to_chord(self.echo.s("added"))
            task.backend.add_to_chord(task.request.group, added)  # as after an outage
            return "first"

        result = chord([more.s(), self.echo.s("second")])(self.echo.s())
        self.work()
        self.assertEqual(result.get(timeout=0), ["first", "added", "second"])

    def test_a_frozen_chord_runs_twice(self):
        frozen = chord([self.echo.s(1), self.echo.s(2)], self.echo.s())
        frozen.freeze()
        for _ in range(2):
            frozen.delay()
            self.work()
        self.assertEqual(self.calls, [1, 2, [1, 2]] * 2)

    def test_a_body_beyond_the_size_of_a_transaction(self):
        values = ["x" * 2_500_000] * 2
        result = self.start(*values)
        with mock.patch.object(self.app.backend, "store_result"):  # it is slow
            for part in self.parts():
                self.finish(part)
        # The last part's success would keep Celery from running it again after a crash.
        self.assertEqual([each.state for each in result.parent], ["SUCCESS", "PENDING"])
        self.work()
        self.assertTrue(result.get(timeout=0) == values)

    def test_a_body_that_the_broker_refuses_fails_the_chord(self):
        @self.app.task(shared=False)
        def big():
            return "x" * 9_000_000

        result = chord([big.s(), big.s()])(self.echo.s().on_error(self.echo.si("errback")))
        self.work()
        self.assertIn("TooLarge", str(self.assertRaises(ChordError, result.get, timeout=0)))
        self.assertEqual([each.state for each in result.parent], ["SUCCESS"] * 2)
        self.assertEqual((self.calls, self.chord_keys()), (["errback"], [b"ended"]))

    def test_an_inner_group_does_not_lower_the_size(self):
        """Celery 5.6 reports the size of such a group under the id of the chord, at any time."""
        set_size, echo = self.app.backend.set_chord_size, self.echo
        self.patch(self.app.backend, "set_chord_size", lambda group_id, _: set_size(group_id, 2))
        result = chord([echo.s(1) | group(echo.s(), echo.si(2)), echo.s(3)])(echo.s())
        self.work()
        self.assertEqual(result.get(timeout=0), [[1, 2], 3])

    def test_an_ended_chord_expires_even_if_results_do_not(self):
        self.app.conf.result_expires = None
        self.start(1, 2)
        self.work()
        (ended,) = self.kv.scan("celery:chord:")
        self.assertIsNotNone(ended.ttl_seconds)

    def test_a_node_without_transactions(self):
        other = NodeThread()
        self.addCleanup(other.stop)
        url = f"kvtwist://{other.peers}"
        app = self.new_app(broker_url=url, result_backend=url)
        echo = app.task(self.echo.run, name="echo", shared=False)
        self.app, self.channel = app, self.enterContext(app.connection()).default_channel
        result = chord([echo.s(1), echo.s(2)])(echo.s())
        self.work()
        self.assertEqual((result.get(timeout=0), self.calls), ([1, 2], [1, 2, [1, 2]]))

    def test_a_backend_on_another_cluster(self):
        other = NodeThread(partitions=1)
        self.addCleanup(other.stop)
        self.app.conf.result_backend = f"kvtwist://{other.peers}"
        result = self.start(1, 2)
        self.work()
        self.assertEqual((result.get(timeout=0), self.chord_keys()), ([1, 2], []))
