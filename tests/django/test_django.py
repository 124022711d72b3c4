"""The cache backend and the session engine, beside Django's own."""

import asyncio
import pickle
import warnings
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from decimal import Decimal
from importlib import import_module
from random import Random
from tempfile import TemporaryDirectory
from unittest import mock

import django
from django import conf
from django.contrib.sessions.backends.base import UpdateError
from django.contrib.sessions.middleware import SessionMiddleware
from django.core import signing
from django.core.cache.backends.locmem import LocMemCache
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponse
from django.test import RequestFactory, override_settings

from kvtwist.blocking import direct_gets
from kvtwist.client.kv.kv import KV
from kvtwist.django import clients
from kvtwist.django.cache import KvtwistCache
from kvtwist.django.sessions import SessionStore
from kvtwist.errors import ManyFailed, TooLarge, Unavailable
from kvtwist.wire.commands import RECENT
from tests.blocking.test_direct_gets import DirectHelpers
from tests.client.test_lifetime import ProgramCase
from tests.processes.nodes import free_ports


def outcome(call, *arguments, **options):
    try:
        result = call(*arguments, **options)
        return asyncio.run(result) if asyncio.iscoroutine(result) else result
    except Exception as error:
        return type(error)


class Renamed:
    pass


class DjangoCase(ProgramCase):
    def setUp(self):
        super().setUp()
        if not conf.settings.configured:
            conf.settings.configure(SECRET_KEY="only a test")
            django.setup()
        self.enterContext(
            override_settings(
                SECRET_KEY="first",
                KVTWIST={"peers": self.node.peers},
                SESSION_FILE_PATH=self.enterContext(TemporaryDirectory()),
            )
        )
        self.enterContext(mock.patch.dict(clients._clients))
        self.kv = clients.shared_client()
        self.addCleanup(self.kv.close)


class RecentCacheTests(DirectHelpers, DjangoCase):
    def reads(self, call, **options):
        """Return the consistency of each read of a cache with the option."""
        cache, found = KvtwistCache("", {"OPTIONS": {"CONSISTENCY": "recent", **options}}), []
        cache.clear()
        cache.set("there", 1.5)

        def noting(read):
            def noted(kv, keys, consistency=None):
                found.append("recent" if consistency == RECENT else "linearizable")
                return read(kv, keys, consistency)

            return noted

        with (
            mock.patch.object(KV, "get", noting(KV.get)),
            mock.patch.object(KV, "get_many", noting(KV.get_many)),
            mock.patch.object(direct_gets, "GETS_BEFORE_DIAL", 1000),
        ):
            self.assertNotIsInstance(outcome(call, cache), type)
        return found

    def test_which_reads_are_recent(self):
        def lose_race(cache):
            cache.set("new", "theirs")
            return "ours"

        first, others = ["recent"], ["linearizable"]
        for ignores in (False, True):
            for wanted, call in (
                (first, lambda cache: cache.get("there")),
                (first, lambda cache: cache.aget("there")),
                (first, lambda cache: cache.get_many(["there", "new"])),
                (first, lambda cache: cache.has_key("there")),
                (first + 2 * others, lambda c: c.get_or_set("new", lambda: lose_race(c))),
                (first + 2 * others, lambda c: c.aget_or_set("new", lambda: lose_race(c))),
                (others, lambda cache: cache.add("new", 1)),
                (others, lambda cache: cache.incr("there")),
                (others, lambda cache: cache.incr_version("there")),
                (others, lambda cache: cache.aincr_version("there")),
                (others, lambda _: KvtwistCache("", {}).get("there")),
                (others, lambda _: SessionStore("a" * 32).load()),
            ):
                self.assertEqual(self.reads(call, IGNORE_EXCEPTIONS=ignores), wanted)

    def test_a_lone_get_needs_no_other_thread(self):
        for ignores in (False, True):
            options = {"CONSISTENCY": "recent", "IGNORE_EXCEPTIONS": ignores}
            cache = KvtwistCache("", {"OPTIONS": options})
            cache.set("key", 1)
            self.until(lambda cache=cache: self.handed_over(lambda: cache.get("key")) == (1, False))

    def test_it_shares_the_client(self):
        self.assertIs(KvtwistCache("", {"OPTIONS": {"CONSISTENCY": "recent"}})._kv, self.kv)

    def test_what_is_refused(self):
        for options in ({"CONSISTENCY": "stale"}, {"CONSISTENCY": []}, {"consistency": "recent"}):
            error = self.assertRaises(ImproperlyConfigured, KvtwistCache, "", {"OPTIONS": options})
            self.assertIn("CONSISTENCY", str(error))
        for name in ("consistency", "CONSISTENCY"):
            with override_settings(KVTWIST={"peers": self.node.peers, name: "recent"}):
                self.assertRaises(ImproperlyConfigured, clients.shared_client)


class CacheTests(DjangoCase):
    def test_like_locmem(self):
        """Random calls, plain and asynchronous, have the same results and errors."""
        self.enterContext(warnings.catch_warnings(action="ignore"))
        random, params = Random(1), {"KEY_PREFIX": "a{b}"}
        ours, theirs = KvtwistCache("", params), LocMemCache(self.id(), params)
        keys = ["a", "b c", "é\ud800", 5, "long" * 2000]
        values = [0, -7, 2**63 - 1, 2**70, 1.5, True, None, "12", b"12", {"a": [1]}, Decimal(2)]
        for step in range(2500):
            key, value = random.choice(keys), random.choice(values)
            timeout = random.choice([(), (), (None,), (0,), (-1,), (99.5,), (10**15,)])
            arguments = {
                "get": (key, "default"),
                "set": (key, value, *timeout),
                "add": (key, value, *timeout),
                "get_or_set": (key, value, *timeout),
                "touch": (key, *timeout),
                "has_key": (key,),
                "incr": (key, random.choice([1, -3, 2**64])),
                "decr": (key,),
                "get_many": (random.sample(keys, random.randrange(4)),),
                "set_many": (dict.fromkeys(random.sample(keys, 2), value), *timeout),
                "delete_many": (random.sample(keys, 1),),
                "incr_version": (key,),
                "decr_version": (key,),
                "delete": (key,),
            }
            name, version = random.choice([*arguments]), random.choice([None, 1, 2])
            theirs.has_key(key, version)  # or its `delete` would count an expired entry
            method = random.choice(["", "a"]) + name
            results = [
                repr(outcome(getattr(each, method), *arguments[name], version=version))
                for each in (ours, theirs)
            ]
            self.assertEqual(*results, f"step {step}: {method}")

    def test_timeouts(self):
        cache = KvtwistCache("", {"TIMEOUT": 100})

        def left():
            (item,) = self.kv.scan()
            return item.ttl_seconds and round(item.ttl_seconds, -1)

        for value in (1, 1.5):
            cache.set("a", value)
            self.assertEqual(left(), 100)
            cache.touch("a", 500)
            asyncio.run(cache.aincr("a"))
            self.assertEqual(left(), 500)
            cache.touch("a", None)
            self.assertEqual(left(), None)

    def test_threads(self):
        """Each thread has its own cache object, as in Django. No increment is lost."""

        def work(_):
            cache = KvtwistCache("", {})
            added = cache.add("int", 0), cache.add("float", 0.0)
            for _ in range(20):
                cache.incr("int")
                cache.incr("float")
            return sum(added)

        with ThreadPoolExecutor(4) as pool:
            self.assertEqual(sum(pool.map(work, range(4))), 2)
        self.assertEqual(KvtwistCache("", {}).get_many(["int", "float"]), {"int": 80, "float": 80})

    def test_clear(self):
        """It deletes all versions, and nothing of other prefixes or programs."""
        plain = {"KEY_FUNCTION": lambda key, prefix, version: f"{version}{key}"}
        caches = [KvtwistCache("", {"KEY_PREFIX": each} | plain) for each in ("", "a", "a:1")]
        self.kv.put("1a", "mine")
        for cache in caches:
            cache.set_many({str(number): number for number in range(1100)}, version=7)
        for left, cache in zip((2200, 1100, 0), caches, strict=True):
            cache.clear()
            self.assertEqual(len([*self.kv.scan()]), left + 1)

    def test_only_signed_pickles_are_loaded(self):
        cache = KvtwistCache("", {})
        cache.set("a", "first")
        (item,) = self.kv.scan()
        with override_settings(SECRET_KEY="second", SECRET_KEY_FALLBACKS=["first"]):
            self.assertEqual(cache.get("a"), "first")
        with override_settings(SECRET_KEY="second"):
            self.assertEqual(cache.get("a"), None)
            self.assertEqual((cache.add("a", "second"), cache.get("a")), (True, "second"))
        foreign = pickle.dumps(("foreign",))
        for value in (foreign, item.value[:32] + foreign, b""):
            self.kv.put(item.key, value)
            with mock.patch("pickle.loads") as loads:
                self.assertEqual((cache.get("a"), loads.called), (None, False))

    def test_a_value_that_is_too_large(self):
        cache = KvtwistCache("", {})
        self.assertEqual(cache.set_many({"small": 1, "large": bytes(16 << 20)}), ["large"])
        self.assertEqual(cache.get("small"), 1)

    def test_what_the_redis_backend_accepts(self):
        cache = KvtwistCache("", {})
        for timeout in ("300", b"300", " 300\n", Decimal(300)):
            for write in (
                lambda timeout: cache.add("a", 1, timeout),
                lambda timeout: cache.set("a", 1, timeout),
                lambda timeout: cache.set_many({"a": 1}, timeout),
                lambda timeout: cache.get_or_set("a", 1, timeout),
                lambda timeout: (cache.set("a", 1, None), cache.touch("a", timeout)),
            ):
                self.assertIs(cache.clear(), True)
                write(timeout)
                (item,) = self.kv.scan()
                self.assertTrue(200 < item.ttl_seconds <= 300)
        self.assertEqual(cache.incr("a", "5"), 6)
        self.assertEqual((cache.set_many(None), cache.delete_many(None)), ([], None))
        self.assertRaises(ValueError, cache.set, "a", 1, "soon")
        for timeout in ("0", False):
            cache.set("a", 1, timeout)
            self.assertNotIn("a", cache)
        cache.set("a", 1, 1e-9)

        async def view():
            cache.set("b", 2)
            return cache.get("b")

        self.assertEqual(asyncio.run(view()), 2)

    def test_an_entry_whose_class_is_gone(self):
        """As with Redis, only the calls that need the value fail."""
        cache = KvtwistCache("", {})
        cache.set("a", Renamed())
        with mock.patch.dict(globals()):
            del globals()["Renamed"]
            self.assertRaises(AttributeError, cache.get, "a")
            for name, expected, *arguments in (("has_key", True), ("add", False, 1)):
                for method in (name, f"a{name}"):
                    self.assertIs(outcome(getattr(cache, method), "a", *arguments), expected)
            self.assertIn("a", cache)

    def test_options(self):
        for name in ("timeout", "timeout_seconds"):
            with self.assertRaisesRegex(ImproperlyConfigured, name):
                KvtwistCache(self.node.peers, {"OPTIONS": {name: "5", "MAX_ENTRIES": 5}})
        with override_settings(KVTWIST=":8001"), self.assertRaises(ImproperlyConfigured):
            clients.shared_client()

    def test_forked_workers(self):
        program = """
from django.conf import settings
settings.configure(SECRET_KEY="x", CACHES={
    "default": {"BACKEND": "kvtwist.django.cache.KvtwistCache", "LOCATION": [peers]}
})
from django.core.cache import cache
cache.set("count", 0)
for _ in range(2):
    in_child(lambda: cache.incr("count"))
print(cache.incr("count"))
"""
        self.assert_prints(program, "3\n")


class RequestTests(DjangoCase):
    """No call makes a needless request."""

    def calls(self, work):
        """Return the result of *work*, and the names of the client's calls that it has made."""
        spy = mock.Mock(wraps=self.kv)
        with mock.patch.dict(clients._clients, dict.fromkeys(clients._clients, spy)):
            return work(), [name for name, *_ in spy.method_calls]

    def test_a_miss_of_get_or_set(self):
        for method in ("get_or_set", "aget_or_set"):
            value = [method]

            def work(method=method, value=value):
                return outcome(getattr(KvtwistCache("", {}), method), method, lambda: value)

            result, calls = self.calls(work)
            self.assertEqual((result, calls), (value, ["get", "compare_and_set"]))
            self.assertIsNot(result, value)
            self.assertEqual(self.calls(work), (value, ["get"]))

    def test_a_monitor_changes_no_request(self):
        def work(is_watched):
            cache = KvtwistCache("", {})
            if is_watched:
                cache.add = mock.Mock(wraps=cache.add)
            return cache.get_or_set(is_watched, 1)

        self.assertEqual(self.calls(lambda: work(False)), self.calls(lambda: work(True)))

    def test_get_or_set_after_a_lost_race_or_a_wrong_signature(self):
        cache = KvtwistCache("", {})
        self.assertEqual(cache.get_or_set("a", lambda: cache.set("a", "theirs")), "theirs")
        with override_settings(SECRET_KEY="second"):
            self.assertEqual((cache.get_or_set("a", "new"), cache.get("a")), ("new", "new"))

    def test_get_or_set_calls_the_methods_of_a_subclass(self):
        class Loud(KvtwistCache):
            def add(self, key, value, timeout, version):
                return super().add(key, value.upper(), timeout, version)

        self.assertEqual(Loud("", {}).get_or_set("a", "x"), "X")
        self.assertEqual(asyncio.run(Loud("", {}).aget_or_set("b", "x")), "X")

    def test_get_or_set_returns_what_a_subclass_has_written_last(self):
        class Reserving(KvtwistCache):
            def add(self, key, value, timeout, version):
                if is_new := super().add(key, "reserved", timeout, version):
                    self.set(key, value, timeout, version)
                return is_new

        self.assertEqual(Reserving("", {}).get_or_set("a", "x"), "x")
        self.assertEqual(asyncio.run(Reserving("", {}).aget_or_set("b", "x")), "x")

    def test_a_login(self):
        def log_in():
            session = SessionStore()
            session.cycle_key()
            session["user"] = "alice"
            session.save()
            return session.session_key

        key, calls = self.calls(log_in)
        self.assertEqual((SessionStore(key)["user"], calls), ("alice", ["batch", "batch"]))

    def test_a_new_session_never_takes_the_key_of_another(self):
        first, second = SessionStore(), SessionStore()
        keys = ["a" * 32, "a" * 32, "b" * 32]
        with mock.patch("kvtwist.django.session_fallbacks.get_random_string", side_effect=keys):
            first.create()
            second.create()
        self.assertEqual([first.session_key, second.session_key], keys[1:])


class IgnoreExceptionsTests(DjangoCase):
    def cache(self, location="", **options):
        cache = KvtwistCache(location, {"OPTIONS": {"IGNORE_EXCEPTIONS": True, **options}})
        self.addCleanup(cache._kv.close)
        return cache

    def test_without_an_outage(self):
        cache = self.cache()
        cache.set("a", 1)
        self.assertEqual(cache.set_many({"b": 2, "large": bytes(16 << 20)}), ["large"])
        self.assertRaises(TooLarge, cache.set, "large", bytes(16 << 20))
        self.assertEqual(
            (cache.add("a", 5), cache.add("c", 3), cache.get_or_set("d", 4)), (False, True, 4)
        )
        self.assertEqual(cache.get_many("abcde"), {"a": 1, "b": 2, "c": 3, "d": 4})
        self.assertEqual((cache.get_many([]), cache.set_many({})), ({}, []))
        self.assertEqual((cache.incr_version("a"), cache.get("a", version=2)), (2, 1))

    def test_only_reads_and_sets_ignore_an_outage(self):
        (port,) = free_ports(1)
        cache, failed = self.cache(f":{port}", timeout_seconds=0.05), (Unavailable, ManyFailed)
        for prefix in ("", "a"):
            for name, arguments, expected in (
                ("get", ("k", "default"), "default"),
                ("has_key", ("k",), False),
                ("get_many", (["k", "l"],), {}),
                ("set", ("k", 1), None),
                ("set_many", ({"k": 1, "l": 2},), ["k", "l"]),
                ("get_or_set", ("k", lambda: 7), 7),
                ("get_or_set", ("k", 7, 0), 7),
            ):
                self.assertEqual(outcome(getattr(cache, prefix + name), *arguments), expected, name)
            for name, *arguments in (
                *[(each, "k") for each in ("incr", "decr", "touch", "delete", "decr_version")],
                ("add", "k", 1),
                ("set", "k", 1, 0),
                ("set_many", {"k": 1}, 0),
                ("delete_many", ["k"]),
                ("clear",),
            ):
                raised = outcome(getattr(cache, prefix + name), *arguments)
                self.assertTrue(isinstance(raised, type) and issubclass(raised, failed), name)
        with mock.patch.object(cache, "get", wraps=cache.get):  # as monitors do
            self.assertEqual(cache.get_or_set("k", 7), 7)
            self.assertRaises(Unavailable, cache.incr_version, "k")

    def test_it_is_off_by_default(self):
        (port,) = free_ports(1)
        cache = self.cache(f":{port}", timeout_seconds=0.05, IGNORE_EXCEPTIONS=False)
        self.assertRaises(Unavailable, cache.get, "k")
        self.assertRaises(Unavailable, cache.get_or_set, "k", 1)

    def test_add_can_return_false_in_an_outage(self):
        (port,) = free_ports(1)
        cache = self.cache(f":{port}", timeout_seconds=0.05, IGNORE_ADD_EXCEPTIONS=True)
        self.assertEqual([outcome(add, "k", 1) for add in (cache.add, cache.aadd)], [False, False])
        self.assertEqual(cache.get_or_set("k", 7), 7)
        self.assertRaises(Unavailable, cache.incr, "k")

    def test_add_ignores_nothing_else(self):
        cache = self.cache(IGNORE_ADD_EXCEPTIONS=True)
        self.assertEqual((cache.add("k", 1), cache.add("k", 2), cache.get("k")), (True, False, 1))
        self.assertRaises(TooLarge, cache.add, "large", bytes(16 << 20))
        for wrong in ({"IGNORE_EXCEPTIONS": False}, {"IGNORE_ADD_EXCEPTIONS": "no"}):
            options = {"IGNORE_ADD_EXCEPTIONS": True, **wrong}
            error = self.assertRaises(ImproperlyConfigured, self.cache, **options)
            self.assertIn("IGNORE_ADD_EXCEPTIONS", str(error))

    def test_text_is_no_truth_value(self):
        self.assertRaises(ImproperlyConfigured, self.cache, IGNORE_EXCEPTIONS="False")


class SessionTests(DjangoCase):
    def visits(self, engine):
        """What a browser sees in a series of requests through Django's middleware."""
        seen, cookies = [], {}

        def visit(action):
            def view(request):
                action(request.session)
                return HttpResponse(request.session.get("name", "nobody"))

            request = RequestFactory().get("/")
            request.COOKIES = cookies.copy()
            with override_settings(SESSION_ENGINE=engine):
                response = SessionMiddleware(view)(request)
            cookies.update({name: each.value for name, each in response.cookies.items()})
            seen.append(response.content.decode())

        def log_in(session):
            session.cycle_key()
            session["name"] = "alice"

        def expire(session):
            session.set_expiry(timedelta(days=-1))
            session.save()  # the middleware saves it again

        for action in (lambda session: session.flush(), expire):
            for each in (log_in, id, action, id):
                visit(each)
        visit(log_in)
        before = cookies["sessionid"]
        visit(lambda session: asyncio.run(session.acycle_key()))
        seen.append(import_module(engine).SessionStore().exists(before))
        with override_settings(SECRET_KEY="second", SECRET_KEY_FALLBACKS=["first"]):
            visit(id)
        with override_settings(SECRET_KEY="second"), self.assertLogs("django.security"):
            for each in (id, log_in, id):
                visit(each)
        for cookie in ("a" * 4090, "a" * 70000, "short", "unknown-é-\ud800", "{a}" * 9):
            for action in (id, log_in):
                cookies["sessionid"] = cookie
                visit(action)
                seen.append(action is log_in and cookies["sessionid"] == cookie)
        return seen

    def test_like_files(self):
        expected = self.visits("django.contrib.sessions.backends.file")
        self.assertEqual(
            expected[:8], ["alice", "alice", "nobody", "nobody", *["alice"] * 3, "nobody"]
        )
        self.assertEqual(self.visits("kvtwist.django.sessions"), expected)

    def test_conditions(self):
        session = SessionStore()
        session["name"] = "alice"
        session.set_expiry(500)
        session.save()
        self.assertAlmostEqual(self.kv.get(f"session:{session.session_key}").ttl_seconds, 500, -1)
        self.assertEqual(outcome(session.save, must_create=True).__name__, "CreateError")
        SessionStore.clear_expired()
        SessionStore(session.session_key).flush()
        self.assertRaises(UpdateError, session.save)
        self.assertRaises(UpdateError, SessionStore(session.session_key).save)
        self.assertEqual([*self.kv.scan()], [])

    def test_only_djangos_cache_engine_logs_out_in_an_outage(self):
        """That is why a check refuses that engine."""
        caches = {"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache"}}
        silenced = {"SILENCED_SYSTEM_CHECKS": ["kvtwist.E100"]}

        def cookie_after_outage(engine):
            with override_settings(SESSION_ENGINE=engine, CACHES=caches, **silenced):
                session = import_module(engine).SessionStore()
                session["user"] = "alice"
                session.save()
                request = RequestFactory().get("/", HTTP_COOKIE=f"sessionid={session.session_key}")
                view = SessionMiddleware(lambda request: HttpResponse(request.session.get("user")))
                with mock.patch.object(self.kv, "get", side_effect=Unavailable):
                    return view(request).cookies["sessionid"].value

        self.assertEqual(cookie_after_outage("django.contrib.sessions.backends.cache"), "")
        self.assertRaises(Unavailable, cookie_after_outage, "kvtwist.django.sessions")

    def test_logout_with_any_cookie(self):
        for cookie in (None, "a" * 70000, "unknown-é-\ud800"):
            session = SessionStore(cookie)
            session.delete(cookie)
            session.flush()
            self.assertFalse(session.exists(cookie))

    def test_sessions_of_the_former_example(self):
        self.kv.put("session:0123456789", signing.dumps({"name": "alice"}))
        self.assertEqual(SessionStore("0123456789")["name"], "alice")
