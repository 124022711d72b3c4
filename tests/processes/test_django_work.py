"""Workers and mirrors recycle Django's connections to a real PostgreSQL, which restarts."""

import signal
import sys
from contextlib import closing

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.client.test_forms import NodeThread
from tests.processes.nodes import Processes
from tests.processes.postgresql import PostgresqlServer

START = """
import asyncio, queue, sys, threading, time
from ast import literal_eval
import django
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.db import connection, models, transaction
from kvtwist import aio, blocking

peers, port, name, age = sys.argv[1:]
settings.configure(DATABASES={"default": {
    "ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": port, "USER": "kv",
    "NAME": "postgres", "CONN_MAX_AGE": literal_eval(age), "CONN_HEALTH_CHECKS": age != "0",
}})
django.setup()
kv = blocking.Client(peers)
lenient = {"attempts_max": 1, "strict_attempts": False}
jobs, async_jobs = (each.queue(name, **lenient) for each in (kv, aio.Client(peers)))
backends = queue.Queue()

class Type(models.Model):
    oid = models.IntegerField(primary_key=True)
    class Meta:
        app_label, db_table = "test", "pg_type"

def query(_=None):
    with connection.cursor() as cursor:
        backends.put(cursor.execute("SELECT pg_backend_pid()").fetchone()[0])

def around_a_restart(cause_query):
    def used():
        return len({(cause_query(), backends.get(timeout=15))[1] for _ in range(3)})
    print(used(), "before")
    kv.wait("restarted", 0, timeout_seconds=60)
    print(used(), "after")

def in_background(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()
"""
BLOCKING = """
in_background(jobs.work, query)
around_a_restart(lambda: jobs.put(""))
"""
ASYNCIO = """
async def handle(job):
    await Type.objects.acount()
    await sync_to_async(query)()

in_background(asyncio.run, async_jobs.work(handle))
around_a_restart(lambda: jobs.wait(jobs.put("")))
"""
BESIDE_A_LONG_JOB = """
began = threading.Event()

async def handle(job):
    if job.value:
        began.set()
        await asyncio.sleep(1000)
    await sync_to_async(query)()

jobs.put("long")
in_background(asyncio.run, async_jobs.work(handle, concurrency=2))
began.wait()
around_a_restart(lambda: jobs.wait(jobs.put("")))
"""
ON_CHANGE = """
blocking.calls._IDLE_SECONDS = 1000
mirror = kv.mirror(name, on_change=query)
around_a_restart(lambda: kv.put(name, ""))
"""
IDLE = """
def until_closed():
    pid = [backends.get()]
    while connection.cursor().execute("SELECT FROM pg_stat_activity WHERE pid = %s", pid).rowcount:
        time.sleep(0.02)

mirror = kv.mirror("key", on_change=query)
kv.put("key", "")
until_closed()
jobs.put("")
in_background(jobs.work, query)
until_closed()
print("closed")
"""
ATOMIC = """
jobs.put("")
with transaction.atomic():  # as in an async test of Django's TestCase
    query()
    async_to_sync(async_jobs.work)(sync_to_async(query), until_empty=True)
    query()
print(backends.qsize(), len({*backends.queue}))
"""
OPEN_CURSOR = """
async def main():
    async for _ in Type.objects.all()[:3].aiterator(chunk_size=1):
        await async_jobs.put("")
        await async_jobs.work(lambda job: print("handled"), until_empty=True)

asyncio.run(main())
"""
BUSY_THREAD = """
async def main():
    free = threading.Event()
    busy = asyncio.create_task(sync_to_async(free.wait)())
    await async_jobs.work(lambda job: print("handled"), until_empty=True)
    free.set()
    await busy

jobs.put("")
asyncio.run(main())
"""
TEMPORARY_TABLE = """
def count_calls(_):
    with connection.cursor() as cursor:
        cursor.execute("CREATE TEMPORARY TABLE IF NOT EXISTS calls ()")
        cursor.execute("INSERT INTO calls DEFAULT VALUES")
        backends.put(cursor.execute("SELECT count(*) FROM calls").fetchone()[0])

in_background(jobs.work, count_calls)
mirror = kv.mirror("changed:" + name, on_change=count_calls)
for _ in range(2):
    time.sleep(1.5)  # the mirror's thread becomes idle
    for cause in (lambda: jobs.put(""), lambda: kv.increment("changed:" + name)):
        cause()
        print(backends.get(timeout=15))
"""


class DjangoWorkTests(SynchronousTestCase):
    skip = PostgresqlServer.missing() or None

    def setUp(self):
        self.processes = self.enterContext(closing(Processes(nodes=0)))
        self.database = PostgresqlServer(self.processes)
        self.node = NodeThread()
        self.addCleanup(self.node.stop)

    def start(self, program, name="jobs", age=0):
        arguments = self.node.peers, f"{self.database.port}", name, f"{age}"
        return self.processes.run((sys.executable, "-c", START + program, *arguments), name)

    def assert_prints(self, program, expected):
        self.assertEqual((program.wait(), program.output), (0, expected))

    def test_restart(self):
        """No query fails. Only blocking jobs with ``CONN_MAX_AGE=0`` connect anew each time."""
        connections = {
            self.start(BLOCKING, "a"): 3,
            self.start(BLOCKING, "b", age=600): 1,
            self.start(ASYNCIO, "c"): 1,
            self.start(BESIDE_A_LONG_JOB, "d"): 1,
            self.start(ON_CHANGE, "e", age=600): 1,
        }
        for program in connections:
            program.wait_for("before")
        self.database.stop(signal.SIGINT)
        self.database.start()
        with Client(self.node.peers) as kv:
            kv.put("restarted", "")
        for program, count in connections.items():
            self.assert_prints(program, f"{count} before\n{count} after\n")

    def test_idle_threads_keep_no_old_connection(self):
        self.assert_prints(self.start(IDLE), "closed\n")

    def test_connections_without_a_maximum_age_keep_temporary_tables(self):
        self.assert_prints(self.start(TEMPORARY_TABLE, age=None), "1\n1\n2\n2\n")

    def test_atomic_block_of_the_caller(self):
        self.assert_prints(self.start(ATOMIC), "3 1\n")

    def test_open_cursor_outside_the_jobs(self):
        self.assert_prints(self.start(OPEN_CURSOR), "handled\n" * 3)

    def test_job_without_queries_does_not_wait_for_their_thread(self):
        self.assert_prints(self.start(BUSY_THREAD), "handled\n")
