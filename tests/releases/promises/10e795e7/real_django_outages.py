"""The table "Serve pages during an outage" of 0.9.0's guide to Django."""

import subprocess
import sys

from tests.releases.promises.tools import HANG_SECONDS, equal

_SETUP = """
import sys
from django.conf import settings
from django.core.cache import caches
from kvtwist.errors import ManyFailed, OutcomeUnknown, Unavailable
from unittest import TestCase

plain = {"BACKEND": "kvtwist.django.cache.KvtwistCache"}
settings.configure(
    SECRET_KEY="secret",
    KVTWIST={"peers": sys.argv[1], "timeout_seconds": 0.3},
    CACHES={"default": plain, "pages": plain | {"OPTIONS": {"IGNORE_EXCEPTIONS": True}}},
)
cache, equal = caches["pages"], TestCase().assertEqual

def fails(call, *arguments):
    TestCase().assertRaises((Unavailable, OutcomeUnknown, ManyFailed), call, *arguments)
"""


def _during_an_outage(servers, program):
    command = (sys.executable, "-P", "-c", _SETUP + program, servers.unused_address())
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_SECONDS)
    equal(done.returncode, 0, done.stderr)


def by_default_the_cache_raises(servers):
    program = """
fails(caches["default"].get, "a")
fails(caches["default"].set, "a", 1)
"""
    _during_an_outage(servers, program)


def reads_miss(servers):
    program = """
equal(cache.get("a", "default"), "default")
equal(cache.get_many(["a", "b"]), {})
equal(cache.has_key("a"), False)
"""
    _during_an_outage(servers, program)


def sets_are_skipped(servers):
    program = """
cache.set("a", 1)
equal(sorted(cache.set_many({"a": 1, "b": 2})), ["a", "b"])
equal(cache.get_or_set("a", "default"), "default")
"""
    _during_an_outage(servers, program)


def calls_whose_effect_matters_still_raise(servers):
    program = """
equal(cache.get("a"), None)
for call in (cache.incr, cache.decr, cache.touch, cache.delete, cache.incr_version):
    fails(call, "a")
fails(cache.add, "a", 1)
fails(cache.delete_many, ["a", "b"])
fails(cache.clear)
fails(cache.set, "a", 1, 0)
"""
    _during_an_outage(servers, program)
