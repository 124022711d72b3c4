"""Which entries of a cache the nodes may evict, and the keys of a second site."""

from django.core.cache.backends.locmem import LocMemCache
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import SystemCheckError
from django.test import override_settings

from kvtwist.core.eviction import is_evictable
from kvtwist.django.cache import KvtwistCache
from kvtwist.django.sessions import SessionStore
from tests.django.test_django import DjangoCase

BACKEND = "kvtwist.django.cache.KvtwistCache"
EVICTABLE = {"OPTIONS": {"EVICTABLE": True}}
PAGE = "x" * 300


class OptionTests(DjangoCase):
    def keys(self):
        return [each.key for each in self.kv.scan("")]

    def test_the_keys_and_clear(self):
        cache, exact = (
            KvtwistCache("", EVICTABLE),
            KvtwistCache("", {"OPTIONS": {"MAX_ENTRIES": 1}}),
        )
        cache.set("a", "page")
        exact.set_many({"a": "token", "b": "token"})
        kept = [b"django:cache:::1:a", b"django:cache:::1:b"]
        self.assertEqual(self.keys(), [*kept, b"kvtwist-evictable:django:cache:::1:a"])
        self.assertEqual((cache.get("a"), exact.get("a")), ("page", "token"))
        cache.clear()
        self.assertEqual(self.keys(), kept)
        cache.set("a", "page")
        exact.clear()
        self.assertEqual(cache.get("a"), "page")

    def test_the_probes_follow(self):
        options = {"EVICTABLE": True, "IGNORE_EXCEPTIONS": True}
        cache = KvtwistCache("", {"OPTIONS": options, "KEY_PREFIX": "p"})
        self.assertEqual(cache._guarded._namespace, b"kvtwist-evictable:django:cache:p:")

    def test_bad_options(self):
        for options in ({"EVICTABLE": "yes"}, {"evictable": True}):
            error = self.assertRaises(ImproperlyConfigured, KvtwistCache, "", {"OPTIONS": options})
            self.assertIn("EVICTABLE", str(error))

    def marked(self):
        names = [each.key for each in self.kv.scan("") if is_evictable(each.key, each.value)]
        return {name.rpartition(b":")[2].decode() for name in names}

    def test_each_call_marks_large_values_and_no_small_one(self):
        cache = KvtwistCache("", {})
        cache.set("set", PAGE)
        cache.add("add", PAGE)
        cache.set_many({"many": PAGE, "small": "x" * 200, "number": 5})
        cache.get_or_set("get_or_set", PAGE)
        cache.set("incr", [])
        cache.incr("incr", [PAGE])
        cache.set("{tag}", PAGE)
        cache.set("shrunk", PAGE)
        cache.set("shrunk", "lock")
        self.assertEqual(self.marked(), {"set", "add", "many", "get_or_set", "incr", "{tag}"})
        exact = KvtwistCache("", {"OPTIONS": {"EVICTABLE": False}})  # reads as 0.11.0 does
        self.assertEqual((cache.get("set"), exact.get("set")), (PAGE, PAGE))

    def test_an_alias_that_must_stay_exact(self):
        KvtwistCache("", {"OPTIONS": {"EVICTABLE": False}}).set("a", PAGE)
        with override_settings(CACHES={"default": {"BACKEND": BACKEND, **EVICTABLE}}):
            KvtwistCache("", {}).set("b", PAGE)
        self.assertEqual((len(self.keys()), self.marked()), (2, set()))


class SecondSiteTests(DjangoCase):
    def test_it_shares_neither_cache_nor_sessions_and_is_bounded(self):
        first, session = KvtwistCache("", {"KEY_PREFIX": "staging"}), SessionStore()
        first.set("a", "first")
        session.create()
        with override_settings(KVTWIST_PREFIX="staging"):
            for key_prefix in ("", "staging"):
                second = KvtwistCache("", {"KEY_PREFIX": key_prefix})
                self.assertTrue(second.add("a", PAGE))
                (item,) = self.kv.scan("django:cache:staging@")
                self.assertTrue(is_evictable(item.key, item.value))
                second.clear()
            self.assertFalse(SessionStore().exists(session.session_key))
            SessionStore().delete(session.session_key)
        self.assertEqual((first.get("a"), session.exists(session.session_key)), ("first", True))

    def test_a_bad_prefix(self):
        for prefix in (None, b"a", "{a}"):
            with override_settings(KVTWIST_PREFIX=prefix):
                self.assertRaisesRegex(ImproperlyConfigured, "KVTWIST_PREFIX", KvtwistCache, "", {})


def local_cache(location, params):
    return LocMemCache(location, params)


class SessionEngineTests(DjangoCase):
    def errors(self, engine, backend=BACKEND):
        ours = {"INSTALLED_APPS": ["kvtwist.django"], "CACHES": {"default": {"BACKEND": backend}}}
        ours["SILENCED_SYSTEM_CHECKS"] = ["kvtwist.E100"]  # or the cache would raise it first
        with override_settings(SESSION_ENGINE=engine, **ours):
            return [each.id for each in run_checks(tags=["caches"])]

    def test_without_the_app_the_cache_refuses(self):
        engine, caches = "django.contrib.sessions.backends.cache", {"default": {"BACKEND": BACKEND}}
        with override_settings(INSTALLED_APPS=[], CACHES=caches):
            KvtwistCache("", {})
            with override_settings(SESSION_ENGINE=engine):
                self.assertRaisesRegex(SystemCheckError, "kvtwist.E100", KvtwistCache, "", {})
                with override_settings(SILENCED_SYSTEM_CHECKS=["kvtwist.E100"]):
                    KvtwistCache("", {})

    def test_a_backend_may_be_a_function(self):
        engine = "django.contrib.sessions.backends.cache"
        self.assertEqual(self.errors(engine, f"{__name__}.local_cache"), [])

    def test_sessions_in_this_cache_are_refused(self):
        for name in ("cache", "cached_db"):
            engine = f"django.contrib.sessions.backends.{name}"
            self.assertEqual(self.errors(engine), ["kvtwist.E100"])
            self.assertEqual(
                self.errors(engine, "django.core.cache.backends.locmem.LocMemCache"), []
            )
        for engine in ("django.contrib.sessions.backends.db", "kvtwist.django.sessions"):
            self.assertEqual(self.errors(engine), [])
