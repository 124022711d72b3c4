"""The parser works if Twisted renames the private attributes of `HTTPChannel`."""

from twisted.trial.unittest import SynchronousTestCase
from twisted.web import http

from kvtwist.proxies.http import parser
from tests.private_names import with_renamed


class RenamedTests(SynchronousTestCase):
    def without(self, *names):
        return with_renamed(parser, http, *names).Parser(lambda _: 100, lambda: None)

    def test_request_line(self):
        reader = self.without("_command", "_path", "_version")
        first, rest = reader.feed(b"GET /a HTTP/1.1\r\nA: b c\r\n\r\n\r\nPUT /b HTTP/1.0\r\n\r\n")
        second, _ = reader.feed(rest)
        found = [(each.method, each.path, each.connection) for each in (first, second)]
        self.assertEqual(found, [(b"GET", b"/a", b""), (b"PUT", b"/b", parser.CLOSE)])

    def test_a_partial_body_is_freed(self):
        reader = self.without("_transferDecoder")
        reader.feed(b"PUT / HTTP/1.1\r\nContent-Length: 9\r\n\r\nhalf")
        reader.discard()
        self.assertEqual(reader.requests[0].body, b"")
