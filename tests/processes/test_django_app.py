"""The app ``kvtwist.django`` with a Django that has no tasks."""

import sys
from contextlib import closing

import django
from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import Processes

PROGRAM = """
import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command, execute_from_command_line

settings.configure(INSTALLED_APPS=["kvtwist.django"], SECRET_KEY="x")
django.setup()
import kvtwist.django.cache, kvtwist.django.sessions, kvtwist.django.tasks
assert apps.get_app_config("kvtwist").name == "kvtwist.django"
call_command("check")
execute_from_command_line(["manage.py", "kvworker"])
"""


class Django5Tests(SynchronousTestCase):
    skip = "needs Django 5" if django.VERSION >= (6,) else None

    def test_an_old_backport_is_not_imported(self):
        with closing(Processes(nodes=0)) as processes:
            (processes.directory / "django_tasks.py").write_text("raise SystemExit('imported')")
            (metadata := processes.directory / "django_tasks-0.7.0.dist-info").mkdir()
            (metadata / "METADATA").write_text("Name: django-tasks\nVersion: 0.7.0\n")
            program = processes.run((sys.executable, "-c", PROGRAM), "manage")
            self.assertEqual(program.wait(), 1)
            self.assertIn("pip install 'django-tasks>=0.12'", program.output)

    def test_the_app_loads_and_its_worker_says_what_it_needs(self):
        with closing(Processes(nodes=0)) as processes:
            program = processes.run((sys.executable, "-c", PROGRAM), "manage")
            self.assertEqual(program.wait(), 1)
            self.assertIn("CommandError: tasks need Django 6 or later", program.output)
            self.assertNotIn("Traceback", program.output)
