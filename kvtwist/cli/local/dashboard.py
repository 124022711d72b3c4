"""The page of ``kvcli local``. It can kill, freeze, start and add nodes, and list keys and jobs.

``kvcli`` serves it, and no node does. So it survives every node that is killed.
"""

from __future__ import annotations

import os
import sys
import threading
import time
import webbrowser
from collections.abc import Awaitable, Callable, Mapping, Sequence
from math import inf
from typing import Any

from twisted.web import http
from twisted.web.resource import Resource

from kvtwist.cli.local.keys import page_of_keys
from kvtwist.cli.queues.dashboard.command import COUNT_MAX
from kvtwist.cli.queues.dashboard.rows import counts_row, parse_queue_address
from kvtwist.cli.queues.dashboard.server import QueueDashboard, first_jobs
from kvtwist.cli.queues.names import queue_of
from kvtwist.client import Client
from kvtwist.core.address import LOOPBACK, Address, parse_addresses
from kvtwist.errors import ConfigurationError
from kvtwist.web.page import page
from kvtwist.web.posts import PostResource, json_answer, new_secret, refusal
from kvtwist.web.server import GetResource, HttpPort, Reply, html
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
        self._client = Client(reactor, peers, insecure=True, cluster_id="")
        addresses = parse_addresses(peers)
        source = ClusterSource(reactor, self._client.ask, lambda: addresses, states)
        facts = {"title": "A cluster on this machine", "can": [*acts, "browse"]}
        self._watcher = Watcher(reactor, source, time.time, facts)
        secret = new_secret()
        self.url = f"http://localhost:{port}/#{secret}"
        live = html(page())
        paths = {
            "/": GetResource(lambda: live),
            "/events": self._watcher.viewers,
            "/act": act_resource(secret, self._act),
            "/keys": keys_resource(secret, self._client),
            "/queues": queues_resource(secret, self._client),
            "/jobs": jobs_resource(secret, self._client),
            **QueueDashboard(self._client, b"", COUNT_MAX).paths(secret, "/queue-dashboard"),
        }
        here = Address(LOOPBACK, port)
        self._port = HttpPort(reactor, here, {}, paths, self._watcher.stop)

    def open(self) -> None:
        """Listen.

        :raises ConfigurationError: when the port cannot be used.
        """
        self._port.listen("--dashboard-port")

    async def close(self) -> None:
        await self._port.stop()
        await self._client.close()

    def _act(self, what: str, name: str) -> None:
        self._watcher.act(lambda: self._act_on_node(what, name))


def act_resource(secret: str, act: Callable[[str, str], None]) -> Resource:
    """``POST /act``: a button was pressed, for example ``{"do": "kill", "node": "node-2"}``."""

    async def answer(what: str, name: str) -> Reply:
        try:
            act(what, name)
        except ConfigurationError as error:
            return refusal(http.CONFLICT, str(error))
        return Reply("", status=http.NO_CONTENT)

    return PostResource(secret, ("do", "node"), answer)


def keys_resource(secret: str, client: Client) -> Resource:
    """``POST /keys``: a page of the key browser."""

    def read(prefix: str, start: str) -> Awaitable[dict[str, Any]]:
        return page_of_keys(client, prefix.encode(), bytes.fromhex(start))

    advice = 'send a UTF-8 "prefix", and its "next" as "start"'
    return PostResource(secret, ("prefix", "start"), _listing("keys", read, advice))


def queues_resource(secret: str, client: Client) -> Resource:
    """``POST /queues``: all queues, with exact counts. It is a released route, for programs."""

    async def read() -> dict[str, Any]:
        return {"queues": [*map(counts_row, await client._queue_stats(b"", False, inf))]}

    return PostResource(secret, (), _listing("queues", read))


def jobs_resource(secret: str, client: Client) -> Resource:
    """``POST /jobs``: the first jobs of a queue. It is a released route, for programs."""

    def read(address: str, state: str) -> Awaitable[dict[str, Any]]:
        return first_jobs(queue_of(client, *parse_queue_address(address)), state, limit=20)

    advice = 'send the "address" of a queue, and a "state" or ""'
    return PostResource(secret, ("address", "state"), _listing("jobs", read, advice))


def _listing(
    what: str, read: Callable[..., Awaitable[dict[str, Any]]], advice: str = ""
) -> Callable[..., Awaitable[Reply]]:
    why = "A listing needs a majority of the replicas of each partition."
    return json_answer(read, f"{why} The {what} cannot be listed: ", advice)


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
