"""The section "Test the application" of 0.10.0's guide to Django: tests that bypass the runner."""

import subprocess
import sys

from tests.releases.promises.tools import HANG_SECONDS, equal

_PROGRAM = """
import sys, django
from django.conf import settings
from django.core.cache import cache
from django.test.utils import setup_test_environment

settings.configure(
    SECRET_KEY="secret",
    KVTWIST={"peers": sys.argv[1], "timeout_seconds": 30},
    CACHES={"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache"}},
    TEST_RUNNER="kvtwist.testing.django_runner.KvtwistRunner",
    KVTWIST_REQUIRE_TEST_CLUSTER=sys.argv[2] == "True",
)
django.setup()
cache.set("bypassed", "real")
setup_test_environment()
try:
    print(cache.get("bypassed"))
except django.core.exceptions.ImproperlyConfigured:
    print("refused")
"""


def _bypass(servers, is_required):
    command = (sys.executable, "-P", "-c", _PROGRAM, servers.peers, str(is_required))
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_SECONDS)
    equal(done.returncode, 0, done.stderr)
    return done


def by_default_the_cache_warns_and_uses_the_real_cluster(servers):
    done = _bypass(servers, is_required=False)
    equal(done.stdout, "real\n")
    assert "real cluster" in done.stderr, done.stderr


def with_the_setting_the_cache_refuses(servers):
    equal(_bypass(servers, is_required=True).stdout, "refused\n")
