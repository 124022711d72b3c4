"""Rights: the URI of a certificate, and which keys a client may use."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.rights import ALL_KEYS, ANY_CALLER, INDEX_PREFIX, Kind, Principal, read_principal
from kvtwist.core.state.scan import after_prefix
from kvtwist.errors import ConfigurationError, Forbidden
from tests.seeds import scaled

FIXED = {
    "kvtwist:node/node-1": Principal(Kind.NODE, "node-1"),
    "kvtwist:admin/anna": Principal(Kind.ADMIN, "anna"),
    "kvtwist:client/grafana": Principal(Kind.CLIENT, "grafana"),
    "kvtwist:client/django?write=": Principal(Kind.CLIENT, "django", (), ALL_KEYS),
    "kvtwist:client/web?read=shared%3A&write=app%3A": Principal(
        Kind.CLIENT, "web", (b"shared:",), (b"app:",)
    ),
    "kvtwist:client/x?read=a&read=b&write=%00%FF": Principal(
        Kind.CLIENT, "x", (b"b", b"a", b"a"), (b"\0\xff",)
    ),
}
"""Certificates are valid for years, so these texts must keep their meaning."""

INVALID = [
    "",
    "kvtwist",
    "kvtwist:node",
    "kvtwist:node/",
    "kvtwist:node/node-1:",
    "kvtwist:node/node-1?",
    "kvtwist:node/node-1?write=",
    "kvtwist:admin/anna?read=a",
    "kvtwist:Node/node-1",
    "kvtwist:any/node-1",
    "KVTWIST:node/node-1",
    "https:node/node-1",
    "kvtwist:node:node-1",
    "kvtwist:node/ node-1",
    "kvtwist:node/node-1\n",
    "kvtwist:node/node\0-1",
    "kvtwist:node/n\xf6de",
    "kvtwist:node/node%2D1",
    "kvtwist:client/web?",
    "kvtwist:client/web?write",
    "kvtwist:client/web?write=a&",
    "kvtwist:client/web?write=a&read=b",
    "kvtwist:client/web?write=b&write=a",
    "kvtwist:client/web?write=a&write=a",
    "kvtwist:client/web?write=%61",
    "kvtwist:client/web?write=app:",
    "kvtwist:client/web?write=app%3a",
    "kvtwist:client/web?write=%3",
    "kvtwist:client/web?all=a",
    "kvtwist:client/web?write=a?write=b",
    "kvtwist:client/web?write=" + "a" * 5000,
]

prefixes = st.lists(st.binary(max_size=6), max_size=3).map(tuple)


class UriTests(SynchronousTestCase):
    """The text in a certificate."""

    def test_fixed_texts(self) -> None:
        """Each text means the same as in earlier releases."""
        for uri, principal in FIXED.items():
            self.assertEqual(read_principal(uri), principal)
            self.assertEqual(principal.uri, uri)

    def test_similar_texts_are_refused(self) -> None:
        """A principal has one text, and no other text means it."""
        for uri in INVALID:
            self.assertRaises(ConfigurationError, read_principal, uri)

    @given(prefixes, prefixes)
    def test_prefixes_of_any_bytes(self, read: tuple[bytes, ...], write: tuple[bytes, ...]) -> None:
        """Every prefix survives the way into a certificate and back."""
        principal = Principal(Kind.CLIENT, "web", read, write)
        self.assertEqual(read_principal(principal.uri), principal)

    @settings(max_examples=scaled(500))
    @given(st.sampled_from([*FIXED]), st.integers(0, 60), st.text(max_size=2))
    def test_damaged_texts(self, uri: str, at: int, piece: str) -> None:
        """A changed text is refused, or means another principal."""
        damaged = uri[:at] + piece + uri[at + 1 :]
        try:
            found = read_principal(damaged)
        except ConfigurationError:
            return
        self.assertEqual(found.uri, damaged)

    def test_invalid_principals(self) -> None:
        """Names can be file names, and only clients have prefixes."""
        for name in ("", "-a", "a/b", "a b", "a" * 65, "."):
            self.assertRaises(ConfigurationError, Principal, Kind.NODE, name)
        self.assertRaises(ConfigurationError, Principal, Kind.ADMIN, "anna", (b"a",))
        self.assertRaises(ConfigurationError, Principal, Kind.CLIENT, "web", (b"a" * 5000,))


class KeyTests(SynchronousTestCase):
    """Which keys a principal may use."""

    web = Principal(Kind.CLIENT, "web", (b"shared:",), (b"app:",))

    def test_writing_includes_reading(self) -> None:
        """A client reads the keys of both lists, and writes those of one."""
        self.web.reading.check(b"shared:x")
        self.web.reading.check(b"app:x")
        self.web.writing.check(b"app:")
        error = self.assertRaises(Forbidden, self.web.writing.check, b"user:42")
        self.assertEqual(
            str(error), "web may write keys with the prefix app:, and user:42 lacks it"
        )
        for key in (b"shared:x", b"app", b"", b"xapp:", b"{app:}"):
            self.assertRaises(Forbidden, self.web.writing.check, key)

    def test_no_keys(self) -> None:
        """A client without prefixes may use no key."""
        grafana = Principal(Kind.CLIENT, "grafana")
        for rights in (grafana.reading, grafana.writing):
            self.assertFalse(rights.has_all)
            self.assertRaises(Forbidden, rights.check, b"")
            self.assertRaises(Forbidden, rights.check_range, b"", b"")

    def test_all_keys(self) -> None:
        """Nodes, admins, and clients with an empty prefix may use all keys."""
        for principal in (
            ANY_CALLER,
            Principal(Kind.ADMIN, "anna"),
            Principal(Kind.CLIENT, "x", (), ALL_KEYS),
        ):
            for rights in (principal.reading, principal.writing):
                self.assertTrue(rights.has_all)
                rights.check(b"\xff")
                rights.check_range(b"", None)
        self.assertFalse(Principal(Kind.CLIENT, "x", ALL_KEYS).writing.has_all)

    @settings(max_examples=scaled(500))
    @given(prefixes, st.binary(max_size=3), st.none() | st.binary(max_size=3), st.binary())
    def test_ranges(
        self, read: tuple[bytes, ...], start: bytes, end: bytes | None, key: bytes
    ) -> None:
        """Who may use a range may use each key in it."""
        rights = Principal(Kind.CLIENT, "web", read).reading
        try:
            rights.check_range(start, end)
        except Forbidden:
            return
        if start <= key and (end is None or key < end):
            rights.check(key)

    def test_range_of_a_prefix(self) -> None:
        """The keys with an allowed prefix are an allowed range, and so is each part of it."""
        self.web.reading.check_range(b"app:", b"app;")
        self.web.reading.check_range(b"app:7", b"app:8")
        for start, end in ((b"", b"app;"), (b"app:", None), (b"app:", b"app<"), (b"app", b"app;")):
            self.assertRaises(Forbidden, self.web.reading.check_range, start, end)
        last = Principal(Kind.CLIENT, "last", (b"\xff",)).reading
        last.check_range(b"\xff", None)


class IndexTests(SynchronousTestCase):
    """A key in the index has the rights of the key that it names."""

    web = KeyTests.web

    def test_keys(self) -> None:
        self.web.writing.check(b"kvtwist-index:app:kvtwist-queue{app}:")
        self.assertTrue(self.web.reading.has(b"kvtwist-index:shared:x"))
        for key in (
            b"kvtwist-index:shared:x",
            b"kvtwist-index:",
            b"kvtwist-index:app",
            b"kvtwist-index:other:app:",
            b"kvtwist-indexapp:",
            b"kvtwist-other:app:",
            b"kvtwist-index:kvtwist-index:app:",
        ):
            self.assertFalse(self.web.writing.has(key), key)
            self.assertRaises(Forbidden, self.web.writing.check, key)

    def test_right_to_the_index_gives_no_other_keys(self) -> None:
        rights = Principal(Kind.CLIENT, "lister", (INDEX_PREFIX,)).reading
        rights.check_range(INDEX_PREFIX, after_prefix(INDEX_PREFIX))
        self.assertRaises(Forbidden, rights.check, b"app:")
        self.assertFalse(Principal(Kind.CLIENT, "grafana").reading.has(INDEX_PREFIX))

    def test_ranges(self) -> None:
        start = b"kvtwist-index:app:"
        self.web.reading.check_range(start, after_prefix(start))
        for wrong in (
            (INDEX_PREFIX, after_prefix(start)),
            (start, after_prefix(INDEX_PREFIX)),
            (start, b"kvtwist-index:app<"),
            (start, None),
            (b"app:", after_prefix(start)),
        ):
            self.assertRaises(Forbidden, self.web.reading.check_range, *wrong)

    def test_last_prefix_ends_with_the_index(self) -> None:
        rights, start = Principal(Kind.CLIENT, "last", (b"\xff",)).reading, INDEX_PREFIX + b"\xff"
        rights.check_range(start, after_prefix(start))
        for end in (None, b"l"):
            self.assertRaises(Forbidden, rights.check_range, start, end)

    def test_error_names_only_the_certificates_prefixes(self) -> None:
        error = self.assertRaises(Forbidden, self.web.writing.check, b"kvtwist-index:x")
        self.assertIn("with the prefix app:, and kvtwist-index:x lacks it", str(error))
