"""The options of ``twistd kvhttp``. `tests.proxies.redis.test_tap` has those that both proxies
share."""

import io
import os
import sys
from dataclasses import fields
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.proxies.http.consul.settings import Settings
from kvtwist.proxies.http.tap import Options


def parsed(*words):
    options = Options()
    options.parseOptions(["--peers=:8001", *words])
    return options


class OptionTests(SynchronousTestCase):
    def test_each_setting_is_an_option(self):
        names = {each.name.removesuffix("_seconds").replace("_", "-") for each in fields(Settings)}
        self.assertEqual(names - parsed().keys(), {"address"})
        self.assertEqual(parsed().settings, Settings())

    def test_values(self):
        with mock.patch.dict(os.environ, KVHTTP_VALUE_BYTES_MAX="1KiB"):
            options = parsed("--prefix=a/", "--meta-prefix=m/", "--allowed-hosts=KV, b")
        expected = Settings(prefix=b"a/", meta_prefix=b"m/", value_bytes_max=1024)
        self.assertEqual((options.settings, options.config.hosts), (expected, ("kv", "b")))

    def test_an_explicit_timeout_also_limits_reads(self):
        def seconds(*words):
            options = parsed(*words)
            settings, stop = options.settings, options.config.timeout_seconds
            return settings.timeout_seconds, settings.read_timeout_seconds, stop

        self.assertEqual(seconds(), (3, 14, 14))
        self.assertEqual(seconds("--timeout=3"), (3, 3, 3))
        with mock.patch.dict(os.environ, KVHTTP_TIMEOUT="3"):
            self.assertEqual(seconds(), (3, 3, 3))
            self.assertEqual(seconds("--read-timeout=1m"), (3, 60, 60))

    def test_consuls_habits(self):
        settings = parsed("--datacenter=eu-1", "--clean-paths", "--insecure").settings
        self.assertEqual(settings, Settings(datacenter="eu-1", clean_paths=True))
        self.assertTrue(parsed("--always-write", "--insecure").settings.always_write)

    def test_refusals(self):
        for word, text in (
            ("--addr=0.0.0.0:8500", "--token-file or --tls-client-ca; or --insecure"),
            (f"--token-file={os.devnull}", "must have one line"),
            ("--allowed-hosts=kv:8500", "without ports"),
            ("--held-bytes-max=4MiB", "--listing-bytes-max"),
            ("--meta-prefix=", "must not be empty"),
            ("--datacenter=a.b", "lower-case letters"),
            ("--read-timeout=0", "--read-timeout"),
            ("--http=:8500", "another port"),
        ):
            with mock.patch.object(sys, "__stderr__", io.StringIO()) as errors:
                self.assertEqual(self.assertRaises(SystemExit, parsed, word).code, 2)
            self.assertIn(text, errors.getvalue())
