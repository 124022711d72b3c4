"""The page of ``kvcli local``. It has buttons that kill, freeze, start and add nodes.

``kvcli`` serves it, and no node does. So it survives every node that is killed.

Any program on this machine could send what a button sends. So the address of the page ends with a
secret, and each button sends it.
"""

from __future__ import annotations

import json
import os
import secrets
import sys
import threading
import time
import webbrowser
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from twisted.web import http
from twisted.web.resource import Resource

from kvtwist.client import Client
from kvtwist.core.address import LOOPBACK, Address, parse_addresses
from kvtwist.errors import ConfigurationError
from kvtwist.web.page import page
from kvtwist.web.server import GetResource, HttpPort, WebRequest, html
from kvtwist.web.source import ClusterSource
from kvtwist.web.watcher import Watcher


class LocalPage:
    """The page of a cluster on this machine.

    :param peers: the addresses of all nodes.
    :param states: returns why each node may not answer.
    :param acts: the buttons that the page may show.
    :param act: does one of *acts*, to the node with this name, and returns a sentence that says it.

    :ivar url: its address, with the secret.
    """

    def __init__(
        self,
        reactor: Any,
        port: int,
        peers: str,
        states: Callable[[], Mapping[str, str]],
        acts: Sequence[str],
        act: Callable[[str, str], str],
    ) -> None:
        self._act_on_node = act
        self._client = Client(reactor, peers, insecure=True)
        addresses = parse_addresses(peers)
        source = ClusterSource(reactor, self._client.ask, lambda: addresses, states)
        facts = {"title": "A cluster on this machine", "can": [*acts]}
        self._watcher = Watcher(reactor, source, time.time, facts)
        secret = secrets.token_urlsafe(16)
        self.url = f"http://localhost:{port}/#{secret}"
        live = html(page())
        paths = {
            "/": GetResource(lambda: live),
            "/events": self._watcher.viewers,
            "/act": _Act(secret, self._act),
        }
        here = Address(LOOPBACK, port)
        self._port = HttpPort(reactor, here, {}, paths, self._watcher.stop)

    def open(self) -> None:
        """Listen.

        :raises ConfigurationError: when the port cannot be used.
        """
        self._port.listen()

    async def close(self) -> None:
        await self._port.stop()
        await self._client.close()

    def _act(self, what: str, name: str) -> None:
        self._watcher.tell(self._act_on_node(what, name))
        self._watcher.look_soon()


class _Act(Resource):
    """``POST /act``: a button was pressed. The body is for example ``{"do": "kill", "node":
    "node-2"}``."""

    isLeaf = True

    def __init__(self, secret: str, act: Callable[[str, str], None]) -> None:
        super().__init__()
        self._secret = secret.encode()
        self._act = act

    def render_POST(self, request: WebRequest) -> bytes:
        """Do it. Otherwise answer with the reason."""
        given = request.requestHeaders.getRawHeaders(b"X-Kvtwist-Secret") or [b""]
        if not secrets.compare_digest(given[0], self._secret):
            return _refuse(request, http.FORBIDDEN, "open the address that kvcli local has printed")
        try:
            asked = json.loads(request.content.read())
            what, name = str(asked["do"]), str(asked["node"])
        except (ValueError, KeyError, TypeError, RecursionError):
            return _refuse(request, http.BAD_REQUEST, 'send {"do": ..., "node": ...}')
        try:
            self._act(what, name)
        except ConfigurationError as error:
            return _refuse(request, http.CONFLICT, str(error))
        request.setResponseCode(http.NO_CONTENT)
        return b""


def _refuse(request: WebRequest, status: int, why: str) -> bytes:
    request.setResponseCode(status)
    request.setHeader("Content-Type", "text/plain; charset=utf-8")
    return f"{why}\n".encode()


def open_browser(url: str) -> None:
    """Show *url* in a browser, if a person sits before a screen. This does not wait for it."""
    has_screen = sys.platform == "darwin" or any(map(os.environ.get, _SCREENS))
    if has_screen and sys.stdout.isatty():
        threading.Thread(target=_open_browser, args=(url,), daemon=True).start()


_SCREENS: Sequence[str] = ("DISPLAY", "WAYLAND_DISPLAY")


def _open_browser(url: str) -> None:
    try:
        browser = webbrowser.get()
    except webbrowser.Error:
        return
    if type(browser) is not webbrowser.GenericBrowser:  # that one would use this terminal
        browser.open(url)
