"""A project from ``wagtail start`` on three nodes and PostgreSQL, and an editor for its admin."""

from __future__ import annotations

from tests.interop.programs import HANG_SECONDS, clean, output
from tests.interop.servers import eventually
from tests.interop.sites import BaseSite

DJANGO_5 = ("wagtail==7.4.5", "django==5.2.*")
DJANGO_6 = ("wagtail==8.1.1", "django==6.1.*")
FROM_PYPI = ("django-tasks==0.12.*", "gunicorn==27.0.1", "psycopg[binary]")

SETTINGS = """\
from .base import INSTALLED_APPS, STORAGES

SECRET_KEY = "only for this test"
ALLOWED_HOSTS = ["127.0.0.1"]
DATABASES = {{
    "default": {{
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": {sql_port},
        "USER": "kv",
        "NAME": "postgres",
        "CONN_MAX_AGE": None,
        "ATOMIC_REQUESTS": True,
    }},
}}
LOGGING = {{
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {{"stderr": {{"class": "logging.StreamHandler"}}}},
    "root": {{"handlers": ["stderr"], "level": "WARNING"}},
}}
# This needs no collectstatic.
STORAGES["staticfiles"]["BACKEND"] = "django.contrib.staticfiles.storage.StaticFilesStorage"

INSTALLED_APPS += ["django.contrib.postgres", "kvtwist.django"]
CACHES = {{"default": {{"BACKEND": "kvtwist.django.cache.KvtwistCache"}}}}
SESSION_ENGINE = "kvtwist.django.sessions"
TASKS = {{"default": {{"BACKEND": "kvtwist.django.tasks.KvtwistBackend"}}}}
"""
"""For ``settings/local.py``, which the project's production settings import."""

WORKER = "python manage.py kvworker --job-timeout 1m"
USER = PASSWORD = "editor"
HOME_PAGE = 3
GIF = bytes.fromhex("47494638396101000100800000000000ffffff2c00000000010001000002024401003b")


class Site(BaseSite):
    """Only its settings differ from Wagtail's template."""

    queue = "django:", "default"
    variables = (
        "DJANGO_SETTINGS_MODULE=mysite.settings.production",
        f"DJANGO_SUPERUSER_PASSWORD={PASSWORD}",
    )

    def __init__(self, stack: tuple[str, ...]) -> None:
        super().__init__(*stack, *FROM_PYPI)

    def start(self, settings=""):
        """:param settings: more lines for them, for example with middleware."""
        super().start()
        directory = self.cluster.directory
        output(directory, *clean(f"{self._scripts}/wagtail", "start", "mysite", "."))
        ours = SETTINGS.format(sql_port=self.database.port)
        (directory / "mysite/settings/local.py").write_text(ours + settings)
        self.manage("migrate")
        self.manage("createsuperuser", "--no-input", f"--username={USER}", "--email=a@example.com")

        self._serve("worker", WORKER)
        self._serve("gunicorn", f"gunicorn --workers 2 --bind 127.0.0.1:{self.port} mysite.wsgi")
        self.programs["gunicorn"].wait_for("Listening at", HANG_SECONDS)

    def manage(self, *arguments: str) -> str:
        return output(self.cluster.directory, *self._command("python", "manage.py", *arguments))

    def wait_for_tasks(self) -> None:
        """Wait until each task has succeeded, or is a dead letter."""

        def are_over():
            assert self.programs["worker"].status is None, "the worker has ended"
            pending = int(self.database.sql("SELECT count(*) FROM kvtwist_pendingtask"))
            stats = self.tasks.stats()
            return not (pending or stats.waiting or stats.delayed or stats.running)

        eventually("the tasks", are_over)


class Editor:
    """A user who is logged in. A request that fails raises, and is never repeated."""

    def __init__(self, site: Site) -> None:
        self._database, self._browser = site.database, site.browser()
        self.get("/admin/login/")
        self._submit("/admin/login/", {"username": USER, "password": PASSWORD})

    def get(self, path: str, **query: str) -> str:
        reply = self._browser.get(path, params=query)
        assert reply.status_code == 200, f"GET {path}: {reply.status_code}"
        return reply.text

    def add_page(self, title: str) -> int:
        """Publish a child of the home page, and return its id."""
        self._publish(f"/admin/pages/add/home/homepage/{HOME_PAGE}/", title)
        return int(self._database.sql("SELECT max(id) FROM wagtailcore_page"))

    def rename_page(self, page: int, title: str) -> None:
        self._publish(f"/admin/pages/{page}/edit/", title)

    def finds_page(self, title: str) -> bool:
        return f'href="/{_slug(title)}/"' in self.get("/search/", query=title)

    def add_image(self, title: str) -> int:
        """Upload an image, and return its id."""
        self._submit("/admin/images/add/", {"title": title}, {"file": ("pixel.gif", GIF)})
        return int(self._database.sql("SELECT max(id) FROM wagtailimages_image"))

    def rename_image(self, image: int, title: str) -> None:
        self._submit(f"/admin/images/{image}/", {"title": title})

    def finds_image(self, image: int, title: str) -> bool:
        return f'href="/admin/images/{image}/' in self.get("/admin/images/results/", q=title)

    def _publish(self, path: str, title: str) -> None:
        self._submit(path, {"title": title, "slug": _slug(title), "action-publish": "1"})

    def _submit(self, path: str, fields: dict[str, str], files=None) -> None:
        """Wagtail shows a refused form again, and a lost session leads to the login."""
        token = {"csrfmiddlewaretoken": self._browser.cookies["csrftoken"]}
        reply = self._browser.post(path, data=fields | token, files=files)
        assert reply.status_code == 302, f"POST {path}: {reply.status_code}"
        assert "/login/" not in reply.headers["Location"], f"POST {path}: logged out"


def _slug(title: str) -> str:
    return title.lower().replace(" ", "-")
