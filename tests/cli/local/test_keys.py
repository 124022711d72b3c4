"""``POST /keys``: what the key browser gets."""

from __future__ import annotations

import json

from kvtwist.cli.local import keys
from kvtwist.cli.local.dashboard import keys_resource
from kvtwist.proxies.http.consul.api import Api
from kvtwist.proxies.http.consul.settings import Settings
from kvtwist.proxies.http.messages import Request
from tests.cli.local.test_dashboard import post
from tests.cluster import CLIENT_IP
from tests.durable import DurableCase


def ask(case, resource, fields, secret="s3cret"):
    """The status and the text of the answer."""
    transport = post(resource("s3cret", case.client), json.dumps(fields).encode(), secret)
    for _ in range(200):
        if not transport.value():
            case.cluster.run(0.05)
    head, _, text = transport.value().decode().partition("\r\n\r\n")
    return int(head.split()[1]), text


class KeysTests(DurableCase):
    partitions = 2

    def ask(self, prefix="", start="", secret="s3cret"):
        return ask(self, keys_resource, {"prefix": prefix, "start": start}, secret)

    def pages(self, prefix=""):
        pages = [json.loads(self.ask(prefix)[1])]
        while pages[-1]["next"]:
            pages.append(json.loads(self.ask(prefix, pages[-1]["next"])[1]))
        return [page["keys"] for page in pages]

    def test_pages(self):
        """Each key comes once, also if a page begins at a binary one. Long values end a page."""
        written = [b"k\xff%02d" % number for number in range(40)]
        self.result(self.client.put_many(dict.fromkeys([b"j", *written, b"l"], b"12345")))
        first, second = self.pages("k")
        shown = [row["key"]["text"] for row in first + second]
        self.assertEqual(shown, [f"k\\xff{number:02}" for number in range(40)])
        self.patch(keys, "READ_BYTES_MAX", 75)
        self.assertEqual([*map(len, self.pages("k"))], [15, 15, 10])

    def test_queues_are_left_out(self):
        for name in ("b", "m"):
            for _ in range(15):
                self.result(self.client.queue(name).put(""))
        written = sorted(f"{letter}{number}" for letter in "acx" for number in range(9))
        self.result(self.client.put_many(dict.fromkeys(written, "")))
        first, second = self.pages()
        self.assertEqual(
            (len(first), [row["key"]["text"] for row in first + second]), (20, written)
        )
        self.assertEqual([*map(len, self.pages("b:kvtwist-queue{"))], [20, 10])
        self.assertEqual([*map(len, self.pages("kvtwist-index:"))], [2])

    def test_values(self):
        for value, text, is_binary, is_cut in (
            (b"", "", False, False),
            (b"<b>\\x00\r\n", "<b>\\x00\r\n", False, False),
            (b"\0\\", "\\x00\\\\", True, False),
            (b"a\xe2\x82", "a\\xe2\\x82", True, False),
            ("\u20ac".encode() * 500, "\u20ac" * 341, False, True),
        ):
            self.put("k", value)
            wanted = {"text": text, "bytes": len(value), "is_binary": is_binary, "is_cut": is_cut}
            self.assertEqual(self.pages()[0][0]["value"], wanted)

    def test_lock(self):
        self.result(self.client.lock("a", ttl_seconds=30).take())
        self.put("copy", self.get("a"))
        ((lock, copy),) = self.pages()
        self.assertRegex(lock["holder"], r"process \d+ on \S")
        self.assertEqual(round(lock["ttl_seconds"]), 30)
        self.assertEqual((copy["holder"], copy["ttl_seconds"]), (None, None))

    def test_session(self):
        """A session of the HTTP proxy is the holder only while it lives."""

        def put(path, body=b"", **query):
            answer = self.result(api.answer(Request(b"PUT", path.encode(), query, body)))
            return json.loads(answer.body)

        host = self.cluster.network.host(CLIENT_IP)
        for prefix in ("", "{http}:"):
            api = Api(host, self.client, Settings(prefix=prefix.encode()))
            name = put("/v1/session/create", b'{"Name": "pg-1"}')["ID"]
            put("/v1/kv/leader", acquire=name)
            self.assertEqual(self.pages(f"{prefix}leader")[0][0]["holder"], f"session {name} pg-1")
            put(f"/v1/session/destroy/{name}")
            self.assertIsNone(self.pages(f"{prefix}leader")[0][0]["holder"])

    def test_records_that_no_proxy_wrote(self):
        self.put("k", "v")
        for sidecar in ('[0, 1, "id", "release"]', "[" * 100_000):
            self.put("kvhttp:m/k{k}", sidecar)
            for session in ("", "{}", '{"Name": null}', "[" * 100_000):
                self.put("kvhttp:s/{id}", session)
                self.assertIsNone(self.pages("k")[0][0]["holder"])

    def test_refusals(self):
        self.assertEqual(self.ask(secret="guess")[0], 403)
        self.assertEqual([self.ask(start="x")[0], self.ask("\ud800")[0]], [400, 400])
        self.cluster.crash(1)
        status, text = self.ask()
        self.assertEqual(status, 503)
        self.assertRegex(text, "majority.*cannot be listed: .*8001")
