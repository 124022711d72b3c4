"""pretalx from PyPI on three default nodes and PostgreSQL, and its users' browsers."""

from __future__ import annotations

import email.policy

import httpx2

from tests.interop.programs import HANG_SECONDS, output
from tests.interop.sites import BaseSite

FROM_PYPI = ("pretalx==2026.2.1", "gunicorn==27.0.1", "psycopg[binary]")

CONFIG = """\
[filesystem]
data = {directory}/data
[site]
url = http://127.0.0.1:{port}
secret = only for this test
[database]
backend = postgresql
host = 127.0.0.1
port = {sql_port}
user = kv
name = postgres
[celery]
broker = kvtwist://
backend = kvtwist://
"""

SETTINGS = """\
import kvtwist.celery
from pretalx.settings import *

CACHES = {"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache"}}
SESSION_ENGINE = "kvtwist.django.sessions"

# The rest is only for the test: mail goes to files, and nothing is built or migrated.
EMAIL_BACKEND = "django.core.mail.backends.filebased.EmailBackend"
EMAIL_FILE_PATH = "mail"
STORAGES["staticfiles"]["BACKEND"] = "django.contrib.staticfiles.storage.StaticFilesStorage"
VITE_DEV_MODE = True
MIGRATION_MODULES = {app.rpartition(".")[2]: None for app in INSTALLED_APPS}
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
"""

ORGANISER, PASSWORD = "organiser@conference.test", "only for this test"
SET_UP = f"""\
import datetime

import django
from django.core.management import call_command

django.setup()
call_command("migrate", run_syncdb=True, verbosity=0)

from django_scopes import scopes_disabled
from pretalx.event.domain.event import create_event
from pretalx.event.domain.organiser import create_organiser_with_team
from pretalx.person.models import User

with scopes_disabled():
    user = User.objects.create_superuser(email="{ORGANISER}", password="{PASSWORD}", name="O")
    organiser, _ = create_organiser_with_team(name="Org", slug="org", users=[user])
    day = datetime.date.today() + datetime.timedelta(days=100)
    create_event(
        organiser=organiser, locales=["en"], locale="en", name="Conf", slug="conf", is_public=True,
        date_from=day, date_to=day, email="{ORGANISER}",
    )
"""


class Site(BaseSite):
    queue = "celery:", "celery"
    variables = (
        "DJANGO_SETTINGS_MODULE=site_settings",
        "PRETALX_CONFIG_FILE=pretalx.cfg",
    )

    def __init__(self) -> None:
        super().__init__(*FROM_PYPI, groups=None)

    def start(self) -> None:
        super().start()
        directory = self.cluster.directory
        config = CONFIG.format(directory=directory, port=self.port, sql_port=self.database.port)
        (directory / "pretalx.cfg").write_text(config)
        (directory / "site_settings.py").write_text(SETTINGS)
        output(directory, *self._command("python", "-c", SET_UP))

        self._serve("worker", "celery -A pretalx.celery_app worker --concurrency 2 -l info")
        self._serve("gunicorn", f"gunicorn --bind 127.0.0.1:{self.port} --timeout 0 pretalx.wsgi")
        self.programs["gunicorn"].wait_for("Listening at", HANG_SECONDS)
        self.programs["worker"].wait_for(r"celery@\S+ ready", HANG_SECONDS)

    def mails(self, phrase: str) -> list[str]:
        """The recipient of each mail with *phrase* in its text, sorted."""
        files = (each.read_bytes() for each in self.cluster.directory.glob("mail/*"))
        whole = (each for data in files for each in data.split(b"-" * 79 + b"\n")[:-1])
        mails = (email.message_from_bytes(each, policy=email.policy.default) for each in whole)
        return sorted(m["To"] for m in mails if phrase in m.get_body(["plain"]).get_content())


class Browser:
    """A request that fails raises, and is never repeated."""

    def __init__(self, site: Site) -> None:
        self._client = site.browser()

    def get(self, path: str) -> httpx2.Response:
        """The page at which the redirects end."""
        reply = self._client.get(path, follow_redirects=True)
        assert reply.status_code == 200, f"GET {path}: {reply.status_code}"
        return reply

    def submit(self, path: str, **fields: str) -> str:
        """Return where the form leads. pretalx shows a refused form again."""
        token = {"csrfmiddlewaretoken": self._client.cookies["pretalx_csrftoken"]}
        reply = self._client.post(path, data=fields | token)
        assert reply.status_code == 302, f"POST {path}: {reply.status_code}\n{reply.text}"
        assert "/login/" not in reply.headers["Location"], f"POST {path}: logged out"
        return reply.headers["Location"]
