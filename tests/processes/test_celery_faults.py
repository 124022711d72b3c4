"""Real Celery workers and three default nodes are killed and frozen. Claims have their real TTL."""

import time
from collections import Counter
from functools import partial
from signal import SIGCONT, SIGINT, SIGQUIT, SIGSTOP, SIGTERM

from celery.exceptions import BackendGetMetaError
from celery.exceptions import TimeoutError as ResultTimeout

from kvtwist.blocking.calls import worker as io_thread
from tests.processes.celery_site import SECONDS_MAX, CeleryCase
from tests.processes.layouts import wait_until_shared

RETURN_SECONDS = 45
POOLS = ("prefork", "threads", "solo", "gevent")


class WorkerFaultTests(CeleryCase):
    def test_killed_and_frozen_workers(self):
        """They share one test, because each waits for the end of a claim."""
        self.found(nodes=3)
        for number in range(4):
            self.late.delay(number, "go")
        self.late.apply_async(["frozen", "go"], queue="cold")
        self.late.apply_async(["renewed", "go"], queue="long")
        victim, frozen, living = self.ready(
            self.site.start("first", "--without-mingle"),
            self.site.start("frozen", "--without-mingle", "--queues=cold"),
            self.site.start("living", "--without-mingle", "--queues=long"),
        )
        self.until_begun(4)
        self.until(self.states, {"running": 4})
        frozen.signal(SIGSTOP)
        self.app.control.add_consumer("cold", destination=["living@shop"])
        for successor, slots in (("second", 2), ("third", 4)):
            victim.kill_all()
            end = time.monotonic() + RETURN_SECONDS
            victim = self.site.start(successor, "--without-mingle", f"--concurrency={slots}")
            self.until(partial(self.received_by, victim), 4, end - time.monotonic())
            self.until(partial(self.begun_by, successor), slots)
        # No task has ended, so all four run side by side.
        self.assertEqual(self.site.labels("ended"), {})

        self.until(partial(self.begun_by, "living"), 2)  # or the frozen one would keep its job
        frozen.signal(SIGCONT)
        frozen.wait_for("has lost its claim, and may be delivered again")
        self.site.open("go")
        for queue in ("celery", "cold", "long"):
            self.until(partial(self.states, queue), {})
        self.assertEqual(self.site.labels("began")["renewed"], 1)
        self.assertNotIn("lost its claim", living.output)

    def begun_by(self, worker):
        return [each.worker for each in self.site.notes("began")].count(worker)

    def received_by(self, worker):
        return worker.output.count("] received")


class NodeFaultTests(CeleryCase):
    def test_no_delay_fails_while_the_leader_is_killed(self):
        self.found(nodes=3, task_publish_retry=False)
        worker = self.worker("a", "--without-mingle")
        wait_until_shared(self.processes.peers)
        results = [self.late.delay(each) for each in range(10)]
        topology = io_thread.call(lambda: self.site.kv._twisted().topology())
        self.processes.nodes[int(topology.leaders[0].name.removeprefix("node-"))].kill()
        results += [self.late.delay(each) for each in range(10, 20)]
        self.assertEqual([*map(self.result, results)], [*range(20)])
        self.until(self.states, {})
        self.assertEqual(self.site.labels("began"), Counter(range(20)))
        self.assertNotIn("Connection to broker lost", worker.output)

    def test_a_worker_keeps_its_results_and_its_chain_through_an_outage(self):
        self.found(nodes=3)
        worker = self.worker("a", "--without-mingle", "--concurrency=2")
        result = self.early.delay(1, "go")
        chain = (self.early.si(2, "go") | self.add.s(10)).delay()
        self.until_begun(2)
        self.until(self.states, {})
        self.lose_majority()
        self.site.open("go")
        self.assertRaises(ResultTimeout, result.get, timeout=1)
        # Celery first reads the states of the earlier tasks, and passes no timeout for that.
        self.assertRaises(BackendGetMetaError, chain.get, timeout=1)
        self.until(lambda: worker.output.count("the worker waits for the cluster") >= 2)
        for number in (1, 2):
            self.processes.start(number)
        self.assertEqual([self.result(result), self.result(chain)], [1, 12])
        self.assertEqual(self.site.labels("began"), {1: 1, 2: 1})
        self.assertTrue(self.app.control.ping(timeout=SECONDS_MAX, limit=1))
        self.assertNotIn("Connection to broker lost", worker.output)

    def test_workers_can_be_ended_during_an_outage(self):
        """An idle worker obeys SIGTERM. One that has a result to store needs a cold shutdown."""
        self.found(nodes=3)
        idle = self.site.start("idle", "--without-mingle", "--queues=none", "--task-events")
        busy = {
            pool: self.site.start(pool, "--without-mingle", f"--pool={pool}", f"--queues={pool}")
            for pool in POOLS
        }
        self.ready(idle, *busy.values())
        for pool in POOLS:
            self.late.apply_async([pool, "go"], queue=pool)
        self.early.apply_async(["cancelled", "never"], queue="prefork")
        self.until_begun(len(POOLS) + 1)
        self.lose_majority()
        self.site.open("go")
        self.until(lambda: len(self.site.notes("ended")), len(POOLS))
        # Meanwhile each worker tries to send a heartbeat.
        self.assertRaises(ResultTimeout, self.app.AsyncResult("none").get, timeout=3)
        end = time.monotonic() + SECONDS_MAX
        idle.signal(SIGTERM)
        for pool, worker in busy.items():
            worker.signal(SIGTERM if pool == "threads" else SIGINT)
        for pool, worker in busy.items():
            worker.wait_for("Warm shutdown")
            worker.signal(SIGQUIT if pool == "threads" else SIGINT)
        running = {"idle": idle, **busy}
        self.until(
            lambda: [name for name, each in running.items() if each.status is None],
            [],
            end - time.monotonic(),
        )

    def lose_majority(self):
        for number in (1, 2):
            self.processes.nodes[number].kill()
