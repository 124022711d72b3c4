"""The page of ``kvcli local``: when there is one, and who can press its buttons."""

from __future__ import annotations

import json
from unittest import mock

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.server import Site

from kvtwist.cli.local import dashboard as local_page
from kvtwist.cli.local import local
from kvtwist.cli.show import Printer
from kvtwist.errors import ConfigurationError


def post(resource, body, secret="s3cret"):
    """Returns the transport that gets the answer."""
    channel, transport = Site(resource, reactor=Clock()).buildProtocol(None), StringTransport()
    channel.makeConnection(transport)
    head = f"POST / HTTP/1.0\r\nX-Kvtwist-Secret: {secret}\r\nContent-Length: {len(body)}"
    channel.dataReceived(head.encode() + b"\r\n\r\n" + body)
    return transport


class ActTests(SynchronousTestCase):
    """``POST /act``."""

    def setUp(self) -> None:
        self.acts: list[tuple[str, str]] = []

    def act(self, what: str, name: str) -> None:
        if name == "node-9":
            raise ConfigurationError("there is no node-9")
        self.acts.append((what, name))

    def post(self, body: bytes, secret: str = "s3cret") -> str:
        """Press a button. Returns the whole answer."""
        return post(local_page.act_resource("s3cret", self.act), body, secret).value().decode()

    def test_button(self) -> None:
        """A button does something, and needs no answer."""
        answer = self.post(json.dumps({"do": "kill", "node": "node-2"}).encode())
        self.assertIn(" 204 ", answer)
        self.assertEqual(self.acts, [("kill", "node-2")])

    def test_refusals(self) -> None:
        """Each refusal says why, and nothing is done."""
        kill = b'{"do": "kill", "node": "node-2"}'
        deep = b"[" * 100_000
        for answer, status, why in (
            (self.post(kill, "guess"), 403, "open the address"),
            (self.post(kill, ""), 403, "open the address"),
            (self.post(kill, "\xff"), 403, "open the address"),
            (self.post(kill.replace(b"-2", b"-9")), 409, "there is no node-9"),
            *((self.post(each), 400, "send {") for each in (b"", b"\xff", b"[]", b"{}", deep)),
        ):
            self.assertIn(f" {status} ", answer)
            self.assertIn(why, answer)
        self.assertEqual(self.acts, [])


class StoppedTests(SynchronousTestCase):
    """Ctrl-C before the cluster is ready."""

    def test_no_page(self) -> None:
        """There is no page of a cluster that stops. It would open a browser."""
        self.patch(local, "Interruption", mock.Mock())
        self.patch(local, "_open_page", self.fail)
        cluster = mock.Mock(is_stopping=True, all_ended=succeed(None))
        cluster.is_ready = mock.AsyncMock(return_value=False)
        running = local._run(Clock(), cluster, Printer(False), 3, 8101, {}, ())
        self.assertEqual(self.successResultOf(Deferred.fromCoroutine(running)), 0)
