"""The row on ``add`` in the table "Serve pages during an outage" of 0.10.0's guide to Django."""

import subprocess
import sys

from tests.releases.promises.tools import HANG_SECONDS, equal

_PROGRAM = """
import sys
from django.conf import settings
from django.core.cache import cache
from kvtwist.errors import OutcomeUnknown, Unavailable
from unittest import TestCase

options = {"IGNORE_EXCEPTIONS": True, "IGNORE_ADD_EXCEPTIONS": True}
settings.configure(
    SECRET_KEY="secret",
    KVTWIST={"peers": sys.argv[1], "timeout_seconds": 0.3},
    CACHES={"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache", "OPTIONS": options}},
)
assert cache.add("a", 1) is False
for call in (cache.incr, cache.touch, cache.delete):
    TestCase().assertRaises((Unavailable, OutcomeUnknown), call, "a")
"""


def with_its_option_add_returns_false(servers):
    command = (sys.executable, "-P", "-c", _PROGRAM, servers.unused_address())
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_SECONDS)
    equal(done.returncode, 0, done.stderr)
