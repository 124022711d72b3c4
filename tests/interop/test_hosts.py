"""A client that was used at import works in real application servers, through a reload and a stop.

These are the "Application servers" of docs/guides/production.md.
"""

import atexit
import shutil
import signal
import socket
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import NamedTuple

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.interop.programs import HANG_SECONDS, clean, installed, need
from tests.interop.servers import call, eventually
from tests.processes.nodes import CHECKOUT, Processes, free_ports

FROM_PYPI = ("gevent==26.9.0", "gunicorn==27.0.1", "uvicorn==0.59.1", "uwsgi==2.0.31")
WORKERS = 2
AT_ONCE = 8


class Host(NamedTuple):
    command: str
    runs_atexit: bool = True
    forks_without_gil: bool = False


UWSGI = (
    "uwsgi --master --processes {workers} --enable-threads --die-on-term --need-app --no-site "
    "--http-socket 127.0.0.1:{port} --disable-logging --module hosted:wsgi"
)
GUNICORN = "gunicorn --workers {workers} --bind 127.0.0.1:{port} hosted:wsgi"
HOSTS = {
    "uwsgi": Host(UWSGI, forks_without_gil=True),
    "uwsgi_threads": Host(f"{UWSGI} --threads 4", forks_without_gil=True),
    "uwsgi_fork_hooks": Host(f"{UWSGI} --py-call-uwsgi-fork-hooks"),
    "uwsgi_lazy_apps": Host(f"{UWSGI} --lazy-apps"),
    "gunicorn_sync": Host(GUNICORN),
    "gunicorn_threads": Host(f"{GUNICORN} --threads 4"),
    "gunicorn_gevent": Host(f"{GUNICORN} --worker-class gevent"),
    "gunicorn_preload": Host(f"{GUNICORN} --preload"),
    "gunicorn_preload_gevent": Host(f"{GUNICORN} --preload --worker-class gevent"),
    "uvicorn": Host(
        "uvicorn --workers {workers} --host 127.0.0.1 --port {port} --lifespan off hosted:asgi",
        runs_atexit=False,
    ),
    "celery_prefork": Host(
        "celery --app hosted worker --pool prefork --concurrency {workers} --without-mingle",
        runs_atexit=False,
    ),
}


@cache
def peers():
    processes = Processes()
    atexit.register(processes.close)
    processes.found()
    return processes.peers


def executable(name):
    if name == "celery":  # it reloads by running its script again
        return (f"{sysconfig.get_path('scripts')}/celery",)
    if name == "uwsgi":
        return (f"{installed(*FROM_PYPI)}/bin/uwsgi",)
    return sys.executable, "-m", name


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def have_ended(pids):
    return not any(Path(f"/proc/{pid}").exists() for pid in pids)


class HostTests(SynchronousTestCase):
    def setUp(self):
        self.processes = self.enterContext(closing(Processes(nodes=0)))
        (self.port,) = free_ports(1)
        self.prefix = f"{self.processes.directory.name}:"
        self.kv = self.enterContext(Client(peers(), timeout_seconds=20)).with_prefix(self.prefix)
        self.numbers = []

    def start(self, host):
        shutil.copy(Path(__file__).with_name("hosted.py"), self.processes.directory)
        name, *options = host.command.format(workers=WORKERS, port=self.port).split()
        variables = [
            f"PYTHONPATH={CHECKOUT}:{installed(*FROM_PYPI)}:{sysconfig.get_path('purelib')}",
            f"KVTWIST_PEERS={peers()}",
            f"FORKS_WITHOUT_GIL={host.forks_without_gil}",
            f"PREFIX={self.prefix}",
        ]
        if name == "celery":
            variables.append(f"CELERY_BROKER_URL={self.start_broker()}")
            self.ask = self.ask_celery
        program = self.processes.run(clean(*variables, *executable(name), *options), name)
        eventually(name, lambda: program.status is not None or listens(self.port))
        return program

    def start_broker(self):
        from kombu import Connection

        command = need("redis-server"), "--bind", "127.0.0.1", "--port", f"{self.port}"
        self.processes.run(command, "redis").wait_for("Ready to accept")
        url = f"redis://127.0.0.1:{self.port}"
        self.broker = self.enterContext(Connection(url))
        return url

    def ask(self):
        """Have the application count `AT_ONCE` times, and return its answers."""
        with ThreadPoolExecutor(AT_ONCE) as threads:
            return [*threads.map(lambda _: call(self.port, "GET", "").body, range(AT_ONCE))]

    def ask_celery(self):
        from celery import Celery

        keys = [f"answer:{len(self.numbers) + each}" for each in range(AT_ONCE)]
        with Celery(set_as_current=False) as app:
            for key in keys:
                app.send_task("count", [key], connection=self.broker, ignore_result=True)
        return [self.kv.wait(key, 0, timeout_seconds=HANG_SECONDS).value for key in keys]

    def use_all_workers(self):
        """Return their process ids."""
        pids = set()

        def have_all_answered():
            for pid, number in map(bytes.split, self.ask()):
                pids.add(int(pid))
                self.numbers.append(int(number))
            return len(pids) >= WORKERS

        eventually("an answer of each worker", have_all_answered)
        return pids

    def check(self, host):
        program = self.start(host)
        try:
            old = self.use_all_workers()
            program.signal(signal.SIGHUP)
            eventually("the reload", lambda: have_ended(old))
            new = self.use_all_workers()
            program.signal(signal.SIGTERM)
            self.assertEqual(program.wait(), 0)
            self.assertTrue(have_ended(new))
            # Workers that shared a session would get each other's numbers.
            self.assertEqual(sorted(self.numbers), [*range(1, len(self.numbers) + 1)])
            self.assertNotRegex(program.output, "Traceback|NO MERCY|SIGKILL|Segmentation")
            self.assertEqual("a new worker may hang" in program.output, host.forks_without_gil)
            if host.runs_atexit:
                self.assertEqual([pid for pid in old if not self.kv.get(f"exited:{pid}")], [])
        except Exception as error:
            raise self.failureException(f"{error!r}\n{program.output}") from error


for row, each in HOSTS.items():
    setattr(HostTests, f"test_{row}", lambda self, host=each: self.check(host))
