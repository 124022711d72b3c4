"""Sessions and the caches of jobs work if Django renames the private attributes that they use."""

from contextvars import Context
from datetime import timedelta
from threading import local

from django.contrib.sessions.backends import base
from django.core import cache, signals
from django.test import override_settings
from django.utils import connection

from kvtwist.blocking import django_caches
from kvtwist.django import sessions
from tests.django.test_django import DjangoCase
from tests.private_names import with_renamed


class SessionTests(DjangoCase):
    def check_without(self, *names):
        store = with_renamed(sessions, base, *names).SessionStore
        session = store()
        session.create()
        first = session.session_key
        self.assertRegex(first, "^[a-z0-9]{32}$")
        session["user"] = 1
        session.save()
        session = store(first)
        session.cycle_key()
        self.assertEqual((store(first).load(), store(session.session_key)["user"]), ({}, 1))
        for cookie in ("short", "not stored", "long" * 20_000):
            unknown = store(cookie)
            self.assertEqual((unknown.load(), unknown.session_key), ({}, None))
        session.set_expiry(timedelta(seconds=-1))
        session.save()
        self.assertEqual(store(session.session_key).load(), {})

    def test_expiry(self):
        self.check_without("_session_expiry")

    def test_data(self):
        self.check_without("_get_session")

    def test_new_keys(self):
        self.check_without("_get_new_session_key", "_get_or_create_session_key")

    def test_validation(self):
        self.check_without("_validate_session_key")


class CacheTests(DjangoCase):
    def check_jobs_share_a_backend(self):
        def job():
            return Context().run(django_caches.call_with_caches, lambda: cache.caches["default"])

        self.patch(django_caches, "_kept", local())
        default = {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}
        with override_settings(CACHES={"unused": {"BACKEND": "no.Such"}, "default": default}):
            self.assertIs(first := job(), job())
        self.assertIsNot(job(), first)

    def test_with_the_storage(self):
        self.check_jobs_share_a_backend()

    def test_without_the_storage(self):
        renamed = with_renamed(cache, connection, "_connections")
        signals.request_finished.disconnect(renamed.close_caches)
        # `override_settings` assigns it.
        renamed.CacheHandler._connections = property(None, lambda *_: None)
        self.patch(cache, "caches", renamed.caches)
        self.check_jobs_share_a_backend()
