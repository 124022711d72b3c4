"""``kvcli cert``: the files that it makes."""

from __future__ import annotations

import json
import os
from pathlib import Path

from cryptography import x509

from kvtwist.cli.cert.ca import read_certificate
from kvtwist.cli.cert.issued import Issued, append
from kvtwist.core.rights import read_principal
from kvtwist.errors import ConfigurationError
from tests.cli.test_main import CommandLineTestCase


class CertTests(CommandLineTestCase):
    """Each test has a directory of its own."""

    def setUp(self) -> None:
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.directory)

    def cert(self, *arguments: str, stdin: bytes = b"") -> str:
        """Run a command that succeeds, and return its output."""
        code, out, err = self.kvcli("cert", *arguments, stdin=stdin)
        self.assertEqual(code, 0, err)
        return out

    def uri_in(self, name: str) -> str:
        return read_certificate(Path(name).read_bytes()).principal.uri

    def test_first_commands(self) -> None:
        """Two commands make all files for three nodes, and only their owner can read them."""
        self.cert("init")
        self.cert("node", "node-1", "node-2", "node-3")
        modes = {path.name: path.stat().st_mode & 0o777 for path in self.directory.iterdir()}
        issued = modes.pop("issued.txt")
        self.assertEqual(issued & 0o022, 0)
        secret = ("authority", "admin", "node-1", "node-2", "node-3")
        self.assertEqual(modes, {f"{name}.pem": 0o600 for name in secret} | {"ca.pem": 0o644})
        self.assertEqual(self.uri_in("node-2.pem"), "kvtwist:node/node-2")
        self.assertEqual(self.uri_in("admin.pem"), "kvtwist:admin/admin")

    def test_files_from_windows(self) -> None:
        """All files that the commands read may have passed through PowerShell."""
        self.cert("init")
        shown, serials = self.cert("show", "admin.pem"), Issued(Path()).serials_of(["admin"])
        for path in self.directory.iterdir():
            path.write_text(path.read_text().replace("\n", "\n\n"), "utf-8-sig", newline="\r\n")
        self.assertEqual(self.cert("show", "admin.pem"), shown)
        self.assertEqual(Issued(Path()).serials_of(["admin"]), serials)
        self.cert("node", "n", "--also-trust=ca.pem", "--days=2w")
        self.assertEqual(self.uri_in("n.pem"), "kvtwist:node/n")
        self.assertEqual(len(Issued(Path()).serials_of(["admin", "n"])), 2)

    def test_a_list_in_utf_16_is_neither_read_nor_appended_to(self) -> None:
        self.cert("init")
        path = Path("issued.txt")
        holder = next(iter(Issued(Path()).holders.values()))
        path.write_bytes(data := path.read_text().encode("utf-16-le"))
        for use in (lambda: Issued(Path()), lambda: append(Path(), "1", "revoked", holder)):
            self.assertIn("as UTF-8", str(self.assertRaises(ConfigurationError, use)))
        self.assertEqual(path.read_bytes(), data)

    def test_an_edited_list(self) -> None:
        self.cert("init")
        path = Path("issued.txt")
        path.write_text(f"# ours\n{path.read_text().strip()}")
        self.cert("client", "web")
        self.assertEqual(len(Issued(Path()).holders), 2)
        self.assert_usage_error("cert", "revoke", "--again", says="marks no revocation")
        self.assert_usage_error("cert", "revoke", says="either NAME or --again")
        path.write_text(f"{path.read_text()}a note\n")
        self.assert_usage_error("cert", "revoke", "web", says="line 4 of issued.txt")

    def test_a_prefix_that_covers_the_queue_index(self) -> None:
        self.cert("init")
        for option, warns in (
            ("--write=kv", 1),
            ("--read=k", 1),
            ("--write=kv:", 0),
            ("--read=", 0),
        ):
            code, _, err = self.kvcli("cert", "client", "web", "--force", option)
            self.assertEqual((code, err.count("also covers 'kvtwist-index:'")), (0, warns))

    def test_rights_of_clients(self) -> None:
        """A client gets all keys, keys with some prefixes, or none."""
        self.cert("init")
        self.cert("client", "django")
        self.cert("client", "web", "--write=app:", "--read=shared:")
        self.cert("client", "grafana", "--no-keys")
        self.cert("admin", "anna")
        self.assertEqual(self.uri_in("django.pem"), "kvtwist:client/django?write=")
        self.assertEqual(self.uri_in("web.pem"), "kvtwist:client/web?read=shared%3A&write=app%3A")
        self.assertEqual(self.uri_in("grafana.pem"), "kvtwist:client/grafana")
        out = self.cert("show", "web.pem", "anna.pem")
        self.assertRegex(out, r"web +client: reads shared:, reads and writes app: +20..-..-.. ")
        shown = json.loads(self.cert("show", "--json", "web.pem"))
        self.assertEqual((shown["name"], shown["write"]), ("web", ["app:"]))

    def test_issued_list(self) -> None:
        """The list has each certificate with its serial number, so that it can be revoked."""
        self.cert("init")
        self.cert("node", "node-1")
        lines = [line.split() for line in Path("issued.txt").read_text().splitlines()]
        self.assertEqual([read_principal(uri).name for _, _, uri in lines], ["admin", "node-1"])
        serial = read_certificate(Path("node-1.pem").read_bytes()).serial
        self.assertEqual(int(lines[1][0], 16), serial)

    def test_validity(self) -> None:
        """Nodes' certificates are valid for ten years, others for one, and none longer than the
        CA."""
        self.cert("init")
        self.cert("node", "node-1")
        self.cert("client", "web", "--days=7")
        self.cert("client", "old", "--days=99999")
        days, ends = {}, {}
        for name in ("ca", "node-1", "admin", "web", "old"):
            made = x509.load_pem_x509_certificate(Path(f"{name}.pem").read_bytes())
            days[name] = (made.not_valid_after_utc - made.not_valid_before_utc).days - 1
            ends[name] = made.not_valid_after_utc
        del days["old"]  # it may have begun a second later than the CA
        self.assertEqual(days, {"ca": 7300, "node-1": 3650, "admin": 365, "web": 7})
        self.assertEqual(ends["old"], ends["ca"])

    def test_passphrase(self) -> None:
        """An encrypted CA needs its passphrase."""
        self.cert("init", "--passphrase", stdin=b"secret\nsecret\n")
        self.assertIn(b"ENCRYPTED", Path("authority.pem").read_bytes())
        self.cert("node", "node-1", stdin=b"secret\n")
        code, _, err = self.kvcli("cert", "node", "node-2", stdin=b"wrong\n")
        self.assertEqual(code, 2)
        self.assertIn("the passphrase is wrong", err)

    def test_two_cas(self) -> None:
        """For a change of CAs, a file trusts the old one, too."""
        self.cert("init")
        Path("old").mkdir()
        for path in [*self.directory.glob("*.pem")]:
            path.rename(Path("old") / path.name)
        self.cert("init")
        self.cert("node", "node-1", "--also-trust=old/ca.pem")
        found = x509.load_pem_x509_certificates(Path("node-1.pem").read_bytes())
        trusted_cas = [Path(path).read_bytes() for path in ("ca.pem", "old/ca.pem")]
        self.assertEqual(found[1:], [*map(x509.load_pem_x509_certificate, trusted_cas)])

    def test_serials_to_revoke(self) -> None:
        """A name means all its certificates until now. A serial number means one."""
        self.cert("init")
        self.cert("client", "web", "other")
        self.cert("client", "web", "--force")
        serials = [line.split()[0] for line in Path("issued.txt").read_text().splitlines()]
        _, first, other, second = serials
        self.assertEqual(Issued(Path()).serials_of(["web"]), [first, second])
        self.assertEqual(Issued(Path()).serials_of(["other", second]), [other, second])
        self.assert_usage_error("cert", "revoke", "web", "nobody", says="no certificate of nobody")

    def test_mistakes(self) -> None:
        """Each mistake gives one line that says what to do."""
        self.assert_usage_error("cert", "node", "node-1", says="run 'kvcli cert init' first")
        self.cert("init")
        self.assert_usage_error("cert", "init", says="there is an authority.pem already")
        self.cert("node", "node-1")
        self.assert_usage_error("cert", "node", "node-1", says="use --force")
        self.cert("node", "node-1", "--force")
        self.assert_usage_error("cert", "node", "a/b", says="cannot be the name")
        self.assert_usage_error("cert", "node", "authority", says="choose another name")
        self.assert_usage_error("cert", "client", "x", "--no-keys", "--read=a", says="excludes")
        self.assert_usage_error("cert", "show", "nothing.pem", says="No such file")
        self.assert_usage_error("cert", "show", "issued.txt", says="no certificate")
        Path("authority.pem").write_text("?")
        self.assert_usage_error("cert", "node", "node-2", says="it is damaged")
