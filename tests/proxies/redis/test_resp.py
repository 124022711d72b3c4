"""The parser and the encoder."""

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.proxies.redis.resp import OK, OVERSIZED, Error, NullArray, Parser, encode
from tests.proxies.redis.replies import request
from tests.seeds import scaled


def parsed(*chunks, bytes_max=1000):
    parser, requests = Parser(bytes_max), []
    for chunk in chunks:
        parser.feed(chunk)
        requests += iter(parser.next, None)
    return requests


class ParserTests(SynchronousTestCase):
    @settings(max_examples=scaled(100))
    @given(st.lists(st.lists(st.binary(max_size=20), min_size=1, max_size=4)), st.integers(1, 30))
    def test_any_chunks(self, requests, size):
        data = b"".join(map(request, requests))
        chunks = [data[at : at + size] for at in range(0, len(data), size)]
        self.assertEqual(parsed(*chunks), requests)

    def test_inline(self):
        for line, words in {
            b"PING\n": [b"PING"],
            b"\r\n \r\n*0\r\n*-1\r\n  set\ta  b \r\n": [b"set", b"a", b"b"],
            b'set "a b" "\\x00\\n\\"\\q" ""\r\n': [b"set", b"a b", b'\0\n"q', b""],
            b"set 'it\\'s' 'a\\n' x\"y z\"\r\n": [b"set", b"it's", b"a\\n", b"xy z"],
        }.items():
            self.assertEqual(parsed(line), [words])

    def test_what_is_no_request(self):
        for data in (
            b"*x\r\n",
            b"*1\n",
            b"*" + b"1" * 20,
            b"*1\r\n:1\r\n",
            b"*1\r\n$-1\r\n",
            b"*1\r\n$1_0\r\n",
            b"*1\r\n$1\r\nab\r\n",
            b'get "a\r\n',
            b'get "a"b\r\n',
            b"a" * 1000,
        ):
            error = self.assertRaises(Error, parsed, data)
            self.assertIn("ERR Protocol error", str(error))

    def test_oversized_requests_are_skipped(self):
        """Nothing of them is kept, and the next request is read."""
        for words in ([b"set", b"k", b"v" * 5000, b"nx"], [b""] * 1000, [b"v" * 400] * 3):
            parser, data, requests = Parser(1000), request(words) + b"PING\r\n", []
            for at in range(0, len(data), 100):
                parser.feed(data[at : at + 100])
                requests += iter(parser.next, None)
                self.assertLess(parser.held_bytes, 1200)
            self.assertIs(requests[0], OVERSIZED)
            self.assertEqual(requests[1:], [[b"PING"]])

    def test_the_limit_is_exact(self):
        self.assertEqual(parsed(request([b"v" * 936])), [[b"v" * 936]])
        self.assertIs(parsed(request([b"v" * 937]))[0], OVERSIZED)


class EncodeTests(SynchronousTestCase):
    def test_both_versions(self):
        reply = [OK, -1, b"", None, NullArray(), {b"k": []}, Error("ERR a\r\n+OK")]
        head, error = b"*7\r\n+OK\r\n:-1\r\n$0\r\n\r\n", b"$1\r\nk\r\n*0\r\n-ERR a  +OK\r\n"
        self.assertEqual(encode(reply, 2), head + b"$-1\r\n*-1\r\n*2\r\n" + error)
        self.assertEqual(encode(reply, 3), head + b"_\r\n_\r\n%1\r\n" + error)
