"""The options of ``twistd kvredis``."""

import io
import os
import re
import sys
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import ConfigurationError
from kvtwist.proxies.redis.commands.declaration import COMMANDS
from kvtwist.proxies.redis.config import check_lua
from kvtwist.proxies.redis.lua.scripts import EVALS
from kvtwist.proxies.redis.session import _OWN
from kvtwist.proxies.redis.tap import Options
from tests.certificates import Certificates

DOCUMENT = Path(__file__).resolve().parents[3] / "docs/reference/redis.md"


class OptionTests(SynchronousTestCase):
    def setUp(self):
        self.pem = Certificates().node("front")
        self.password = self.pem.with_name("password")
        self.password.write_text("secret\n")

    def parsed(self, *words):
        options = Options()
        options.parseOptions(["--peers=:8001", *words])
        return options

    def refusal(self, *words):
        with mock.patch.object(sys, "__stderr__", io.StringIO()) as errors:
            self.assertEqual(self.assertRaises(SystemExit, self.parsed, *words).code, 2)
        self.assertEqual(errors.getvalue().count("\n"), 1)
        return errors.getvalue()

    def test_beyond_loopback(self):
        public, tls = "--addr=0.0.0.0:6379", f"--tls-cert={self.pem}"
        password, clients = f"--password-file={self.password}", f"--tls-client-ca={self.pem}"
        for words in ((), (tls,), (password,)):
            self.assertIn("other machines can reach", self.refusal(public, *words))
        for words in ((tls, password), (tls, clients), ("--insecure",)):
            self.assertEqual(self.parsed(public, *words).config.listen.host, "0.0.0.0")

    def test_a_certificate_needs_a_login(self):
        """Even on loopback. Both proxies have this code."""
        cert, tls = f"--cert={self.pem}", f"--tls-cert={self.pem}"
        for words in ((), (tls,)):
            self.assertRegex(self.refusal(cert, *words), "--cert .* add --password-file")
        with mock.patch.dict(os.environ, KVTWIST_CERT=str(self.pem)):
            self.assertIn("KVTWIST_CERT", self.refusal())
        logins = (f"--password-file={self.password}",), (tls, f"--tls-client-ca={self.pem}")
        for words in (*logins, ("--insecure",)):
            self.assertEqual(self.parsed(cert, *words).cert, self.pem)

    def test_flags_over_variables_over_the_file(self):
        file = self.pem.with_name("proxy.toml")
        file.write_text('addr = ":1"\ndatabases = 2\ntimeout = "3s"\npassword-file = "password"\n')
        with mock.patch.dict(os.environ, KVREDIS_DATABASES="4", KVREDIS_ADDR=":5"):
            config = self.parsed(f"--config={file}", "--addr=:6").config
        found = config.listen.port, config.databases.total, config.timeout_seconds
        self.assertEqual(found, (6, 4, 3.0))
        self.assertIsNotNone(config.password)

    def test_errors_name_their_source(self):
        for name, value in ("KVREDIS_ADDR", "6379"), ("KVREDIS_DATABASES", "5000"):
            with mock.patch.dict(os.environ, {name: value}):
                self.assertIn(name, self.refusal())

    def test_errors_name_no_other_source(self):
        with mock.patch.dict(os.environ, KVREDIS_DATABASES="2"):
            self.assertNotIn("KVREDIS", self.refusal("--password-file=."))

    def test_a_prefix_that_the_locale_lacks(self):
        with mock.patch.object(os, "fsencode", lambda text: text.encode("ascii")):
            self.assertEqual(self.parsed("--prefix=é:").config.databases.prefix, "é:".encode())

    def test_unknown_variable(self):
        """It only causes a warning."""
        with (
            mock.patch.dict(os.environ, KVREDIS_TIMEOUTS="1"),
            mock.patch.object(sys, "__stderr__", io.StringIO()) as errors,
        ):
            self.parsed()
        self.assertIn("is ignored: did you mean KVREDIS_TIMEOUT?", errors.getvalue())

    def test_bad_values(self):
        for word, says in {
            "--addr=6379": "no port",
            "--password-file=": "a path is empty",
            "--prefix=": "--prefix has 1 to",
            "--prefix=app1": "ends with no digit",
            "--databases=0": "--databases=0",
            "--databases=2000": "at most 1024",
            "--held-bytes-max=1": "at least --request-bytes-max",
            "--timeout=0": "--timeout=0",
            "--script-seconds-max=soon": "--script-seconds-max=soon",
            "--password-file=none": "cannot read --password-file=none",
            f"--password-file={self.pem}": "must have one line",
            f"--tls-cert={self.password}": "must have a certificate and its",
            f"--tls-client-ca={self.pem}": "needs --tls-cert",
            "--nodaemon": "put it before kvredis",
        }.items():
            self.assertIn(says, self.refusal(word))

    def test_units(self):
        config = self.parsed("--timeout=500ms", "--held-bytes-max=1GiB").config
        self.assertEqual((config.timeout_seconds, config.limits.held_bytes_max), (0.5, 1 << 30))

    def test_password_files(self):
        for encoding in ("utf-8", "utf-8-sig"):
            self.password.write_bytes("sä cret\r\n\r\n".encode(encoding))
            config = self.parsed(f"--password-file={self.password}").config
            self.assertEqual(config.password, "sä cret".encode())
        self.password.write_text("secret", "utf-16")
        self.assertIn("save it as UTF-8", self.refusal(f"--password-file={self.password}"))
        self.password.write_text("\n")
        self.assertIn("must have one line", self.refusal(f"--password-file={self.password}"))

    def test_without_lua(self):
        with mock.patch.dict(sys.modules, lupa=None):
            self.assertIn("extra redis", str(self.assertRaises(ConfigurationError, check_lua)))


class DocumentTests(SynchronousTestCase):
    def test_it_lists_all_commands(self):
        section = DOCUMENT.read_text().partition("\n## Commands")[2].partition("\n## ")[0]
        rows = "".join(line for line in section.splitlines() if line.startswith("|"))
        listed = {name.lower().encode() for name in re.findall(r"`([A-Z_]+)[ `]", rows)}
        self.assertEqual(listed, {*COMMANDS, *EVALS, *_OWN})
