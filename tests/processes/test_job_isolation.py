"""What a job leaves in the context variables of real libraries does not reach the next job."""

import sys

from tests.processes.test_configured_worker import MONEY, WorkerCase

SHARED = "jobs would share the mutable objects in these context variables: "
MODES = ("plain", "task", "plain --pool=thread", "task --pool=process")
TASK = "\nasync def task(job): plain(job)\n"
SENTRY = """
import sentry_sdk

def show(event, hint):
    os.write(1, f"<{event.get('user')} {sorted(event.get('tags', ()))}>".encode())

sentry_sdk.init(before_send=show, auto_enabling_integrations=False)  # no DSN: nothing is sent

def plain(job):
    sentry_sdk.capture_message("began")
    sentry_sdk.set_user({"id": job.id})
    sentry_sdk.set_tag("job", job.id)
"""
TAG = "sentry_sdk.set_tag('import', 1)"
FLASK = """
import contextlib, flask, flask_sqlalchemy

app = flask.Flask("shop")
app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
db = flask_sqlalchemy.SQLAlchemy(app)

class Order(db.Model):
    id = db.Column(db.Integer, primary_key=True)

app.app_context().push()
db.create_all()

def plain(job):
    with contextlib.nullcontext() if flask.has_app_context() else app.app_context():
        db.session.add(Order(id=int(job.value)))
        assert job.value != b"1"
        db.session.commit()
        print(f"<{[each.id for each in Order.query]}>")
"""
HARMLESS = """
import django, uuid
from django.conf import settings
from django.utils import translation
from opentelemetry import baggage, context
from structlog.contextvars import bind_contextvars, get_contextvars

def become(who):
    translation.activate(who)
    context.attach(baggage.set_baggage("who", who))
    bind_contextvars(who=who, run=uuid.uuid4())

settings.configure()
django.setup()
become("de")

def plain(job):
    found = translation.get_language(), baggage.get_baggage("who"), get_contextvars().get("who")
    os.write(1, "<{} {} {}>".format(*found).encode())
    become("fr")
"""


class IsolationTests(WorkerCase):
    def test_sentry_reports_the_tags_of_the_import_and_nothing_of_another_job(self):
        self.write(SENTRY + TAG + TASK)
        for mode in MODES:
            self.assertEqual(self.drain(f"app:{mode}"), ["None ['import']"] * 2, mode)
            self.assertNotIn("WARNING", self.output)

    def test_the_setup_of_sentry_alone_causes_no_leak_and_no_warning(self):
        self.write(SENTRY)
        for option in ("--pool=process", "--pool=thread --concurrency=2"):
            self.assertEqual(self.drain(f"app:plain {option}", "abc"), ["None []"] * 3)
            self.assertNotIn("WARNING", self.output)

    def test_a_pushed_flask_context_is_refused_before_any_job(self):
        self.write(FLASK + TASK)
        for value in "23":
            self.jobs.put(value)
        for mode in (*MODES, "plain --concurrency=2"):
            worker = self.work(f"app:{mode} q --until-empty")
            self.assertEqual(worker.wait(), 2, worker.output)
            flags = "--job-scope.*--empty-context.*--keep-context"
            self.assertRegex(worker.output, rf"\A.*{SHARED}flask.app_ctx\. .*{flags}.*\n\Z")
        self.assertEqual(self.drain("app:plain --keep-context", ()), ["[2]", "[2, 3]"])

    def test_with_an_empty_context_the_order_of_a_failed_job_is_not_stored(self):
        self.write(FLASK + TASK)
        for mode in MODES:
            self.assertEqual(self.drain(f"app:{mode} --empty-context", "12")[-1], "[2]")
            self.assertNotIn("context variables", self.output)

    def test_django_opentelemetry_and_structlog_cause_no_leak_and_no_warning(self):
        self.write(HARMLESS + TASK)
        for mode in MODES:
            self.assertEqual(self.drain(f"app:{mode}"), ["de de de"] * 2, mode)
            self.assertNotIn("WARNING", self.output)
        for option, warnings in (("", 1), ("--empty-context", 0)):
            seen = self.drain(f"app:plain --pool=thread --concurrency=2 {option}", "abc")
            self.assertEqual(seen, ["en-us None None"] * 3)
            self.assertEqual(self.output.count("WARNING"), warnings)

    def test_an_empty_context_can_be_kept(self):
        self.write(MONEY)
        seen = self.drain("app:plain --empty-context --keep-context")
        self.assertEqual(seen, ["2.66 none", "2.66 job"])

    def test_work_in_a_program(self):
        self.write(SENTRY + TAG + TASK)
        for is_empty, tags in ((False, ["import"]), (True, [])):
            work = f"Client({self.processes.peers!r}).queue('q').work"
            options = f"until_empty=True, empty_context={is_empty}"
            for call in (
                f"blocking.{work}(app.plain, {options})",
                f"asyncio.run(aio.{work}(app.task, {options}))",
            ):
                for value in "ab":
                    self.jobs.put(value)
                program = f"import app, asyncio; from kvtwist import aio, blocking; {call}"
                seen = self.printed(self.start(sys.executable, "-c", program))
                self.assertEqual(seen, [f"None {tags}"] * 2)
