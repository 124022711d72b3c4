"""Uses Python libraries as their own documents do, with nothing but a URL.

    python -m tests.processes.redis.libraries URL

It is a program of its own, because Django's settings are global. It passes with Redis, too.
"""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import cachelib
import django
import flask
import limits
import redis
import redis.asyncio
from django.conf import settings
from django.core.cache import caches
from flask_session import Session


def raises(kind, function, *arguments):
    try:
        function(*arguments)
    except kind:
        return True
    return False


def in_threads(function, times=40):
    with ThreadPoolExecutor(8) as pool:
        return [*pool.map(lambda _: function(), range(times))]


def blocking(url):
    for protocol in (2, 3):
        r = redis.Redis.from_url(url, protocol=protocol, client_name="test")
        assert r.flushdb() and r.ping() and r.info()["redis_version"]
        assert r.set("a", 1, ex=100) and r.set("a", 2, nx=True) is None
        assert r.mset({f"k{n}": n for n in range(300)})
        assert r.mget("k1", "none", "k299") == [b"1", None, b"299"]
        assert len({*r.scan_iter("k*")}) == len(r.keys("k*")) == 300
        assert (r.incrbyfloat("a", 0.5), r.ttl("a") in range(90, 101)) == (1.5, True)
        assert raises(redis.ResponseError, r.incr, "a")
        script = r.register_script("return redis.call('incrby', KEYS[1], ARGV[1])")
        for is_atomic in (True, False):
            r.script_flush()
            with r.pipeline(transaction=is_atomic) as pipe:
                pipe.set("x", 1).set("y", 2).delete("a", "none")
                script(["x"], [5], client=pipe)
                assert pipe.mget("x", "y").execute()[3:] == [6, [b"6", b"2"]]


def transactions(url):
    r = redis.Redis.from_url(url)
    r.mset({"from": 40, "to": 0})

    def move(pipe):
        left = int(pipe.get("from"))
        pipe.multi()
        pipe.set("from", left - 1).incr("to")

    in_threads(lambda: r.transaction(move, "from"))
    assert r.mget("from", "to") == [b"0", b"40"]


def lock(url):
    r = redis.Redis.from_url(url)

    def count():
        with r.lock("lock", timeout=60, sleep=0.01) as held:
            assert held.extend(5) and held.reacquire() and held.owned()
            r.set("guarded", int(r.get("guarded") or 0) + 1)

    in_threads(count, 16)
    assert r.get("guarded") == b"16"
    lost = r.lock("lock", timeout=0.05)
    assert lost.acquire() and r.lock("lock").acquire(blocking_timeout=10)
    assert raises(redis.exceptions.LockNotOwnedError, lost.release)


def with_asyncio(url):
    async def main():
        async with redis.asyncio.Redis.from_url(url) as r:
            assert sorted(await asyncio.gather(*(r.incr("n") for _ in range(50)))) == [
                *range(1, 51)
            ]
            async with r.lock("async-lock", timeout=60), r.pipeline() as pipe:
                assert await pipe.set("p", 1).getdel("n").execute() == [True, b"50"]

    asyncio.run(main())


def check_cache(cache):
    from django.contrib.sessions.backends.cache import SessionStore

    cache.set("a", {"x": 1}, 100)
    assert (cache.get("a"), cache.add("a", 2), cache.add("n", 0)) == ({"x": 1}, False, True)
    cache.set_many({"b": 1, "c": "x" * 50_000}, 100)
    assert cache.get_many(["b", "c", "d"]) == {"b": 1, "c": "x" * 50_000}
    assert sorted(in_threads(lambda: cache.incr("n"))) == [*range(1, 41)]
    assert raises(ValueError, cache.incr, "none")
    assert cache.touch("a", 5) and cache.has_key("a") and not cache.touch("none")
    cache.delete_many(["a", "b"])
    assert cache.get_or_set("a", 3) == 3
    session = SessionStore()
    session["user"] = "alice"
    session.create()
    assert SessionStore(session.session_key)["user"] == "alice"
    cache.clear()
    assert cache.get("n") is None


def django_caches(url):
    backends = {
        "default": "django.core.cache.backends.redis.RedisCache",
        "other": "django_redis.cache.RedisCache",
    }
    named = {name: {"BACKEND": each, "LOCATION": url} for name, each in backends.items()}
    settings.configure(CACHES=named, SECRET_KEY="test")
    django.setup()
    check_cache(caches["default"])
    check_cache(cache := caches["other"])
    cache.set_many({f"user:{n}": n for n in range(30)}, 100)
    assert cache.ttl("user:1") in range(90, 101) and cache.persist("user:1")
    with cache.lock("lock"):
        assert (cache.delete_pattern("user:*"), cache.keys("user:*")) == (30, [])


def flask_sessions(url):
    app = flask.Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(url))
    Session(app)

    @app.route("/")
    def visit():
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    first, second = app.test_client(), app.test_client()
    assert [each.get("/").text for each in (first, first, second, first)] == ["1", "2", "1", "3"]
    assert len(app.config["SESSION_REDIS"].keys("session:*")) == 2


def flask_cache(url):
    """Flask-Caching's Redis backend is this class, with this prefix."""
    r = redis.Redis.from_url(url, socket_timeout=60)
    cache = cachelib.RedisCache(r, key_prefix="flask_cache_")
    assert r.set("other", 1) and cache.set("a", {"x": 1}) and cache.get("a") == {"x": 1}
    for page in range(3):
        assert r.mset({f"flask_cache_{page}/{n}": n for n in range(800)})
    assert cache.clear() and not r.keys("flask_cache_*") and r.get("other") == b"1"


def rate_limits(url):
    storage, limit = limits.storage.storage_from_string(url), limits.parse("10/hour")
    assert storage.check()
    for name in ("FixedWindowRateLimiter", "SlidingWindowCounterRateLimiter"):
        limiter = getattr(limits.strategies, name)(storage)
        assert sum(in_threads(lambda limiter=limiter: limiter.hit(limit, "alice"))) == 10
        reset_time, remaining = limiter.get_window_stats(limit, "alice")
        assert (remaining, reset_time > time.time()) == (0, True)
        limiter.clear(limit, "alice")
        assert limiter.hit(limit, "alice")


USES = (
    blocking,
    transactions,
    lock,
    with_asyncio,
    django_caches,
    flask_sessions,
    flask_cache,
    rate_limits,
)

if __name__ == "__main__":
    for use in USES:
        use(sys.argv[1])
        print(use.__name__)
