"""A Django site of the last release follows the changelog's steps under load, and loses nothing."""

import re
import signal
from itertools import count

from tests.interop.servers import eventually
from tests.processes.nodes import TWISTD
from tests.processes.test_upgrade import UpgradeCase, last_cluster_version
from tests.releases import LAST, RELEASES, git, of_last, of_today

PROJECT = """
SECRET_KEY = "only a test"
INSTALLED_APPS = ["django.contrib.sessions"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE"}
"""
WITHOUT_OPTIONS = """
INSTALLED_APPS += ["kvtwist.django"]
CACHES = {"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache"}}
SESSION_ENGINE = "kvtwist.django.sessions"
TASKS = {"default": {"BACKEND": "kvtwist.django.tasks.KvtwistBackend"}}
"""
MANAGE = "from django.core.management import execute_from_command_line as run; run()"
SHOP = """
import os, time
from django.core.cache import cache
from django.db import transaction
from django.tasks import task
from kvtwist.client import Record
from kvtwist.django.sessions import SessionStore

@task
def mail(name):
    with open("mailed", "a") as file:
        print(name, file=file)

def entries(name):
    return {f"small {name}": Record(b"", 1, None), f"large {name}": name * 500}

def visits():
    with open("visits") as file:
        return [line.split() for line in file if line.endswith("\\n")]

def check(name, session_key):
    assert SessionStore(session_key)["name"] == name, name
    assert cache.get_many(entries(name)) == entries(name), name

def check_all():
    for number, visit in enumerate(visits()):
        check(*visit)
        print("checked", number, flush=True)

def serve(process):
    "Each request also reads what the last one has stored, in whichever process."
    number = 0
    while not os.path.exists(f"stop-{process}"):
        name, session = f"{process}-{(number := number + 1)}", SessionStore()
        session["name"] = name
        session.save()
        assert not cache.set_many(entries(name), None)
        with transaction.atomic():
            mail.enqueue(name)
        with open("visits", "a") as file:
            print(name, session.session_key, file=file)
        time.sleep(0.05)
        check(*visits()[-1])
        print("served", name, flush=True)
"""


class SiteTests(UpgradeCase):
    def manage(self, release, *arguments):
        variables = "DJANGO_SETTINGS_MODULE=settings", f"KVTWIST_PEERS={self.processes.peers}"
        program = f"import sys; sys.path.append('.'); {MANAGE}"
        command = "env", *variables, *release("python"), "-c", program, *arguments
        return self.processes.run(command, f"manage-{next(self.numbers)}")

    def shell(self, release, line):
        return self.manage(release, "shell", "-v0", "-c", f"import shop; {line}")

    def assert_succeeds(self, program):
        self.assertEqual(program.wait(), 0, program.output)
        self.assertNotIn("Traceback", program.output)

    def serves(self, web):
        served = web.output.count("served")
        web.wait_for(f"served \\w+-{served + 10}\n")

    def names(self, file):
        path = self.processes.directory / file
        return set(re.findall(r"(?m)^\w+-\d+", path.read_text() if path.exists() else ""))

    def roll(self, twistd, web, *options):
        for number in (1, 2, 3):
            self.restart(number, twistd, *options)
            self.serves(web)

    def upgrade(self, settings, *options):
        directory, self.numbers = self.processes.directory, count()
        (directory / "settings.py").write_text(PROJECT + settings)
        (directory / "shop.py").write_text(SHOP)
        version = last_cluster_version()
        for node in [self.start(number, self.old, *options) for number in (1, 2, 3)]:
            node.wait_for(f"cluster version is {version}")
        old_web = self.shell(of_last, "shop.serve('old')")
        old_worker = self.manage(of_last, "kvworker")
        eventually("a task", lambda: self.names("mailed"))
        self.roll(TWISTD, old_web, *options, f"--cluster-version-max={version}")

        self.assert_succeeds(self.manage(of_today, "migrate"))
        old_worker.signal(signal.SIGTERM)
        self.assert_succeeds(old_worker)
        self.serves(old_web)
        self.assertTrue(self.names("visits") - self.names("mailed"), "no task is waiting")
        worker = self.manage(of_today, "kvworker", "--concurrency=2")
        web = self.shell(of_today, "shop.serve('new')")
        self.serves(web)
        self.serves(old_web)
        (directory / "stop-old").touch()
        self.assert_succeeds(old_web)

        self.roll(self.old, web, *options)
        self.roll(TWISTD, web, *options)
        self.wait_for_the_rise()
        self.serves(web)
        (directory / "stop-new").touch()
        self.assert_succeeds(web)
        eventually("all tasks", lambda: self.names("mailed") == self.names("visits"))
        worker.signal(signal.SIGTERM)
        self.assert_succeeds(worker)
        # A slow machine has more visits, so the limit against hangs holds for each hundred.
        checker = self.shell(of_today, "shop.check_all()")
        for number in range(0, len(self.names("visits")), 100):
            checker.wait_for(f"checked {number}\n")
        self.assert_succeeds(checker)
        self.assertEqual(len((directory / "mailed").read_text().split()), len(self.names("visits")))

    def test_the_settings_of_its_guide(self):
        guide = git("show", f"{RELEASES[LAST]}:docs/guides/django.md").decode()
        settings = re.search(r"(?s)```python\n(.*?)```", guide)[1]
        self.upgrade(settings, re.search(r"every node `(--\S+)`", guide)[1])

    def test_without_options(self):
        self.upgrade(WITHOUT_OPTIONS)
