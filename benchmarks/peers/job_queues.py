"""Job queues behind one interface. Each library is optional, and is imported when it is used."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from abc import ABC, abstractmethod
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path
from typing import Any, ClassVar, Literal

from harness.job_starts import note_start, wait_for_go
from kvtwist import aio, blocking

INSTALL = (
    "pip install procrastinate 'psycopg[binary]' 'pgqueuer[asyncpg]' rq 'dramatiq[redis]' celery"
)
QUEUE = "bench"
TIMEOUT_SECONDS = 30
RQ_PROCESSES_MAX = 8
KVCLI_SLOTS = RQ_PROCESSES_MAX
PRODUCERS = 8


class JobQueue(ABC):
    """The producer or a worker of one queue.

    :cvar remark: what a reader must know to compare its figures.
    :cvar first_jobs: if not 0, a worker calls `wait_for_go` in so many jobs, one for each slot.
    """

    package: ClassVar[str]
    server: ClassVar[Literal["kvtwist", "postgresql", "redis"]]
    remark: ClassVar[str]
    first_jobs: ClassVar[int] = 0

    @abstractmethod
    def __init__(self, address: str) -> None: ...

    def prepare(self) -> None:  # noqa: B027
        """Create the schema, if the queue has one."""

    @abstractmethod
    def put(self, value: str) -> None: ...

    @abstractmethod
    def put_many(self, values: list[str]) -> None: ...

    @abstractmethod
    def unfinished(self) -> int:
        """Return the number of waiting and running jobs, according to the server."""

    @abstractmethod
    def work(self, slots: int) -> None:
        """Call `wait_for_go`, and then run jobs until the process is killed."""

    @abstractmethod
    def close(self) -> None: ...

    def process_count(self, processes: int, slots: int) -> int:
        return processes


class KvtwistBlocking(JobQueue):
    package = server = "kvtwist"
    remark = "commits each claim and each removal; handlers run on threads"

    def __init__(self, address: str) -> None:
        self._address = address
        self._kv = blocking.Client(address, timeout_seconds=TIMEOUT_SECONDS)
        self._jobs = self._kv.queue(QUEUE)

    def put(self, value: str) -> None:
        self._jobs.put(value)

    def put_many(self, values: list[str]) -> None:
        self._kv.transaction(*map(self._jobs.enqueue, values))

    def unfinished(self) -> int:
        return self._jobs.count()

    def work(self, slots: int) -> None:
        wait_for_go()
        self._jobs.work(lambda job: note_start(job.value), concurrency=slots)

    def close(self) -> None:
        self._kv.close()


class KvtwistAsyncio(KvtwistBlocking):
    remark = "commits each claim and each removal; the producer is a blocking client"

    def work(self, slots: int) -> None:
        async def handle(job: aio.Job) -> None:
            note_start(job.value)

        async def run() -> None:
            async with aio.Client(self._address, timeout_seconds=TIMEOUT_SECONDS) as kv:
                await kv.queue(QUEUE).work(handle, concurrency=slots)

        wait_for_go()
        asyncio.run(run())


class KvcliThreads(KvtwistBlocking):
    remark = f"is one `kvcli queue work --concurrency {KVCLI_SLOTS}`, and logs only errors"
    first_jobs = KVCLI_SLOTS
    pool = "thread"

    def work(self, slots: int) -> None:
        """Replace this process, so that the worker and its children have only their own imports."""
        kvcli = sys.executable, "-c", "from kvtwist.cli.main import main; main()"
        work = "queue", "work", "harness.job_handler:handle", QUEUE
        options = f"--pool={self.pool}", f"--concurrency={KVCLI_SLOTS}"
        os.environ["PYTHONPATH"] += f":{Path(__file__).parents[1]}"
        os.environ["KVTWIST_PEERS"] = self._address
        os.execv(sys.executable, (*kvcli, *work, *options))

    def process_count(self, processes: int, slots: int) -> int:
        return 1


class KvcliProcesses(KvcliThreads):
    remark = f"{KvcliThreads.remark}; it has `--pool process`"
    pool = "process"


class Procrastinate(JobQueue):
    package = "procrastinate"
    server = "postgresql"
    remark = "commits each claim and each end, and keeps finished jobs"

    def __init__(self, address: str) -> None:
        async def handle(value: str) -> None:
            note_start(value)

        library = import_module(self.package)
        logging.getLogger(self.package).setLevel(logging.ERROR)
        self._app = library.App(connector=library.PsycopgConnector(conninfo=address))
        self._task = self._app.task(name=QUEUE)(handle)

    def prepare(self) -> None:
        self._app.open().schema_manager.apply_schema()

    def put(self, value: str) -> None:
        self._task.defer(value=value)

    def put_many(self, values: list[str]) -> None:
        self._task.batch_defer(*({"value": each} for each in values))

    def unfinished(self) -> int:
        query = "SELECT count(*) AS n FROM procrastinate_jobs WHERE status IN ('todo', 'doing')"
        return int(self._app.connector.get_sync_connector().execute_query_one(query)["n"])

    def work(self, slots: int) -> None:
        wait_for_go()
        self._app.run_worker(concurrency=slots)

    def close(self) -> None:
        self._app.close()


class Pgqueuer(JobQueue):
    package = "pgqueuer"
    server = "postgresql"
    remark = "claims ten jobs at once and buffers their ends; its default has no limit of slots"

    def __init__(self, address: str) -> None:
        self._library = import_module(self.package)
        self._runner = asyncio.Runner()
        self._run = self._runner.get_loop().run_until_complete
        self._connection = self._run(import_module("asyncpg").connect(address))
        self._queries = self._library.Queries(self._library.AsyncpgDriver(self._connection))

    def prepare(self) -> None:
        self._run(self._queries.install())

    def put(self, value: str) -> None:
        self._run(self._queries.enqueue(QUEUE, value.encode()))

    def put_many(self, values: list[str]) -> None:
        count = len(values)
        self._run(self._queries.enqueue([QUEUE] * count, [*map(str.encode, values)], [0] * count))

    def unfinished(self) -> int:
        return int(self._run(self._connection.fetchval("SELECT count(*) FROM pgqueuer")))

    def work(self, slots: int) -> None:
        async def handle(job: Any) -> None:
            note_start(job.payload)

        manager = self._library.QueueManager(self._queries)
        manager.entrypoint(QUEUE)(handle)
        wait_for_go()
        self._run(manager.run())

    def close(self) -> None:
        self._run(self._connection.close())
        self._runner.close()


class Rq(JobQueue):
    package = "rq"
    server = "redis"
    remark = f"has a process for each slot, up to {RQ_PROCESSES_MAX}; SimpleWorker does not fork"

    def __init__(self, address: str) -> None:
        self._library = import_module(self.package)
        self._redis = import_module("redis").Redis.from_url(address)
        self._jobs = self._library.Queue(QUEUE, connection=self._redis)

    def put(self, value: str) -> None:
        self._jobs.enqueue(note_start, value)

    def put_many(self, values: list[str]) -> None:
        self._jobs.enqueue_many([self._jobs.prepare_data(note_start, (each,)) for each in values])

    def unfinished(self) -> int:
        return len(self._jobs) + int(self._jobs.started_job_registry.get_job_count(cleanup=False))

    def work(self, slots: int) -> None:
        wait_for_go()
        self._library.SimpleWorker([self._jobs], connection=self._redis).work(logging_level="ERROR")

    def close(self) -> None:
        self._redis.close()

    def process_count(self, processes: int, slots: int) -> int:
        return min(RQ_PROCESSES_MAX, processes * slots)


class Dramatiq(JobQueue):
    package = "dramatiq"
    server = "redis"
    remark = "prefetches two jobs for each thread, and polls when it is idle"

    def __init__(self, address: str) -> None:
        self._library = import_module(self.package)
        self._broker = import_module("dramatiq.brokers.redis").RedisBroker(url=address)
        self._actor = self._library.actor(note_start, queue_name=QUEUE, broker=self._broker)

    def put(self, value: str) -> None:
        self._actor.send(value)

    def put_many(self, values: list[str]) -> None:
        with ThreadPoolExecutor(PRODUCERS) as threads:
            list(threads.map(self.put, values))

    def unfinished(self) -> int:
        return int(self._broker.client.hlen(f"dramatiq:{QUEUE}.msgs"))

    def work(self, slots: int) -> None:
        wait_for_go()
        self._library.Worker(self._broker, worker_threads=slots).start()
        signal.pause()

    def close(self) -> None:
        self._broker.client.close()


class CeleryOnKvtwist(JobQueue):
    package = "celery"
    server: ClassVar[Literal["kvtwist", "redis"]] = "kvtwist"
    remark = f"is one `celery worker --concurrency {KVCLI_SLOTS}`, with default settings"
    first_jobs = KVCLI_SLOTS
    has_results = False

    def __init__(self, address: str) -> None:
        self._url = address if self.server == "redis" else f"kvtwist://?peers={address}"
        self._backend = self._url if self.has_results else ""
        library = import_module("harness.celery_app")
        self._app = library.new_app(broker=self._url, backend=self._backend)
        self._task = self._app.tasks[library.TASK]

    def put(self, value: str) -> None:
        self._task.delay(value)

    def put_many(self, values: list[str]) -> None:
        with ThreadPoolExecutor(PRODUCERS) as threads:
            list(threads.map(self.put, values))

    def unfinished(self) -> int:
        with self._app.connection() as connection:
            channel = connection.default_channel
            if self.server == "redis":
                return int(channel.client.llen("celery") + channel.client.hlen("unacked"))
            return int(connection.transport.kv.queue("celery").count())

    def work(self, slots: int) -> None:
        """Replace this process, as for ``kvcli``."""
        os.environ["PYTHONPATH"] += f":{Path(__file__).parents[1]}"
        os.environ.update(CELERY_BROKER_URL=self._url, CELERY_RESULT_BACKEND=self._backend)
        worker = "--app=harness.celery_app:app", "worker", f"--concurrency={KVCLI_SLOTS}"
        os.execv(sys.executable, (sys.executable, "-m", "celery", *worker))

    def process_count(self, processes: int, slots: int) -> int:
        return 1

    def close(self) -> None:
        self._app.close()


class CeleryOnRedis(CeleryOnKvtwist):
    server = "redis"


class CeleryResultsOnKvtwist(CeleryOnKvtwist):
    remark = f"{CeleryOnKvtwist.remark}, and stores results"
    has_results = True


class CeleryResultsOnRedis(CeleryResultsOnKvtwist):
    server = "redis"


QUEUES: dict[str, type[JobQueue]] = {
    "kvtwist-asyncio": KvtwistAsyncio,
    "kvtwist-blocking": KvtwistBlocking,
    "kvcli-processes": KvcliProcesses,
    "kvcli-threads": KvcliThreads,
    "procrastinate": Procrastinate,
    "pgqueuer": Pgqueuer,
    "rq": Rq,
    "dramatiq": Dramatiq,
    "celery-kvtwist": CeleryOnKvtwist,
    "celery-redis": CeleryOnRedis,
    "results-kvtwist": CeleryResultsOnKvtwist,
    "results-redis": CeleryResultsOnRedis,
}
