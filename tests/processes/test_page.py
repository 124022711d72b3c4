"""The page in a browser: recordings, live clusters, and people who use it.

The server and the browser are real, and the cluster is made up: `cluster` says how it is.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import time
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from twisted.internet import reactor
from twisted.internet.defer import DeferredQueue
from twisted.trial.unittest import TestCase
from twisted.web.resource import Resource

from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.core.ring import hash_bytes, partition_of
from kvtwist.core.status.dashboard_messages import timeline_message
from kvtwist.core.timeline import TimelineItem
from kvtwist.errors import Unavailable
from kvtwist.web.page import page
from kvtwist.web.posts import PostResource, json_answer
from kvtwist.web.server import GetResource, HttpPort, WebRequest, html
from kvtwist.web.viewers import Viewers
from tests.browser import Browser
from tests.processes.nodes import KVCLI, Processes, free_ports, free_ports_in_a_row

SECRET = "s3cret"
HOSTILE = "</script><img src=x onerror=alert(1)>&amp;\\u003c"


def cluster(nodes: int = 3, partitions: int = 16, **more: Any) -> dict[str, Any]:
    """A message that says everything about a cluster that works. It has three copies at most."""
    names = [f"node-{number}" for number in range(1, nodes + 1)]
    copies = min(3, nodes)
    rows = {
        str(at): [
            names[at % nodes],
            2,
            1000,
            "",
            [[names[(at + n) % nodes], 1000, ""] for n in range(copies)],
        ]
        for at in range(partitions)
    }
    return {
        "t": 10.0,
        "title": "A test",
        "members": names,
        "copies": copies,
        "count": partitions,
        "nodes": {name: ["up", partitions // nodes, partitions] for name in names},
        "partitions": rows,
        "summary": ["good", "Everything works.", "All partitions can be read and written."],
        "rates": {"writes": 1234, "reads": 56.7, "slowest_ms": 8.91},
        **more,
    }  # fmt: skip


def item(number: int, at: float, text: str, **more: Any) -> dict[str, Any]:
    """An election in the timeline."""
    return {"id": number, "at": at, "kind": "election", "level": "good", "text": text, **more}


# node-2 dies at 20 s, and node-3 takes over its partition 1 in 0.3 s.
LOST = [["node-2", 1000, "away"], ["node-3", 1000, ""], ["node-1", 1000, ""]]
FAILOVER: list[dict[str, Any]] = [
    cluster(),
    {
        "t": 20.0,
        "nodes": {"node-2": ["down"]},
        "partitions": {"1": ["", 2, 1000, "its leader is away", LOST]},
        "summary": ["bad", "1 of 16 partitions cannot be used.", "It waits for a leader."],
    },
    {
        "t": 20.3,
        "partitions": {"1": ["node-3", 3, 1000, "", LOST]},
        "votes": [[1, 3, "node-3", ["node-3", "node-1"]]],
        "summary": ["warn", "Everything works, but node-2 is down.", "No other node may fail."],
        "story": [item(1, 20.0, "node-3 now leads partition 1.", took=0.3, more=["2 votes."])],
    },
    {"t": 40.0, "rates": {"writes": 1}},
]


class _Act(Resource):
    """``/act``. It keeps all requests."""

    isLeaf = True

    def __init__(self) -> None:
        super().__init__()
        self.requests: DeferredQueue[dict[str, str]] = DeferredQueue()

    def render_POST(self, request: WebRequest) -> bytes:
        if request.getHeader("X-Kvtwist-Secret") != SECRET:
            request.setResponseCode(403)
            return b"the secret is wrong: open the address that kvcli local has printed"
        self.requests.put(json.loads(request.content.read()))
        request.setResponseCode(204)
        return b""


class BrowserTests(TestCase):
    """A new tab for each test."""

    timeout = 60

    async def setUp(self) -> None:  # type: ignore[override]
        self.browser = await Browser.start()
        self.addCleanup(lambda: self.assertEqual(self.browser.errors, []))
        self.addCleanup(self.browser.stop)

    async def text(self, selector: str) -> str:
        """The text of an element."""
        text: str = await self.browser.evaluate(f"{_element(selector)}.textContent")
        return text

    async def sees(self, selector: str, text: str, **options: int) -> None:
        """Wait until an element has this text."""
        has_text = f"{_element(selector)}.textContent.includes({json.dumps(text)})"
        await self.browser.until(has_text, **options)

    async def posts_of_clicks(self, first: str, between: Any, second: str) -> list[Any]:
        """Double-click with the mouse, slowly, and with a hand that slips. Return the requests
        that change something.

        :param between: waits until the page has changed after the first click.
        :param second: the button that has then come under the pointer.
        """
        await self.browser.evaluate("""{
            const plain = post;
            window.posts = [];
            post = (path, fields, signal) => {
                if (!["overview", "listing"].includes(path)) posts.push([path, fields]);
                return plain(path, fields, signal);
            };
        }""")
        browser, began = self.browser, time.time()
        await browser.click_at(*await browser.middle_of(_element(first)), 1, began)
        await between()
        for count, later_seconds in ((1, 0.2), (2, 0.9)):
            place = await browser.middle_of(_element(second))
            await browser.click_at(*place, count, began + later_seconds)
        posts: list[Any] = await browser.evaluate("posts")
        await browser.click_at(*await browser.middle_of(_element(second)), 1, began + 2)
        self.assertEqual(await browser.evaluate("posts.length"), len(posts) + 1, "a later click")
        return posts

    async def is_in_view(self, selector):
        """Whether the whole element is in the window, and nothing covers its middle."""
        return await self.browser.evaluate(f"""{{
            const it = {_element(selector)}, box = it.getBoundingClientRect();
            const top = document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2);
            it.contains(top) && box.y >= 0 && box.bottom <= innerHeight && box.right <= innerWidth;
        }}""")

    async def reload(self):
        """Return when the new page runs."""
        await self.browser.evaluate("window.isOld = true")
        await self.browser.call("Page.reload")
        await self.browser.until("!window.isOld && document.readyState === 'complete'")

    @contextlib.asynccontextmanager
    async def hidden(self):
        """Put another tab in front."""
        call = self.browser.call
        own = (await call("Target.getTargetInfo"))["targetInfo"]
        other = await call("Target.createTarget", url="about:blank")
        try:
            await self.browser.until("document.hidden")
            yield
        finally:
            await call("Target.closeTarget", **other)
            await call("Target.activateTarget", targetId=own["targetId"])

    async def click(self, selector: str) -> None:
        await self.browser.evaluate(f"{_element(selector)}.click()")


def _element(selector: str) -> str:
    return f"document.querySelector({json.dumps(selector)})"


class PageTests(BrowserTests):
    """The page of a server in this process."""

    async def setUp(self) -> None:  # type: ignore[override]
        await super().setUp()
        self.facts: list[dict[str, Any]] = [cluster()]
        self.recording: list[dict[str, Any]] = []
        self.watched: DeferredQueue[int] = DeferredQueue()  # 1: a page is open, 0: none is
        self.viewers = Viewers(reactor, lambda: self.facts, self.watched.put)
        self.act = _Act()
        self.outage = ""
        (self.port,) = free_ports(1)
        self.listen()
        self.addCleanup(lambda: self.server.stop())

    async def keys(self):
        if self.outage:
            raise Unavailable(self.outage)
        return {"keys": [], "next": None}

    def listen(self) -> None:
        paths = {
            "/": GetResource(lambda: html(page(self.recording))),
            "/events": self.viewers,
            "/act": self.act,
            "/keys": PostResource(SECRET, (), json_answer(self.keys)),
        }
        self.server = HttpPort(reactor, Address("127.0.0.1", self.port), {}, paths)
        self.server.listen()

    async def show(self, *recording: dict[str, Any]) -> None:
        """Open a recording; without messages the live page."""
        self.recording = list(recording)
        await self.browser.open(f"http://127.0.0.1:{self.port}/#{SECRET}")


class RecordingTests(PageTests):
    """A recording needs no server."""

    async def test_any_moment(self) -> None:
        """The page shows the cluster as it was at the chosen moment, before and after a failure."""
        await self.show(*FAILOVER)
        for moment, sentence, leader in (
            (10, "Everything works.", "node-2"),
            (20.1, "1 of 16 partitions cannot be used.", "none"),
            (30, "Everything works, but node-2 is down.", "node-3"),
            (15, "Everything works.", "node-2"),
        ):
            await self.browser.evaluate(f"goTo({moment}, false)")
            self.assertEqual(await self.text("#sentence"), sentence)
            self.assertIn(leader, await self.text("#partitions [data-partition='1'] td"))

    async def test_short_problem(self) -> None:
        """While the recording plays, a problem that lasts for less than 0.8 s gets no headline."""
        await self.show(*FAILOVER)
        await self.browser.evaluate("goTo(20.1, true)")
        self.assertEqual(await self.text("#sentence"), "Everything works.")

    async def test_problem_that_changes(self) -> None:
        """A problem that lasts gets a headline after 0.8 s, even if its sentence has changed since
        it began. At the end of a slow replay, the headline does not go back to what was before."""
        await self.show(*FAILOVER)
        lost = "Everything works, but node-2 is down."
        await self.browser.evaluate("goTo(20.85, true)")
        self.assertEqual(await self.text("#sentence"), lost)
        after_replay = "replay(timeline.story(30)[0]), timeline.summary(slowUntil, 0.8)[1]"
        self.assertEqual(await self.browser.evaluate(after_replay), lost)

    async def test_timeline_is_not_ahead_of_the_ring(self) -> None:
        """An election is told when it is over: until then, a partition has no leader."""
        await self.show(*FAILOVER)
        for moment, number in ((20.1, 0), (20.3, 1)):
            await self.browser.evaluate(f"goTo({moment}, false)")
            items = "document.querySelectorAll('#story li').length"
            self.assertEqual(await self.browser.evaluate(items), number)

    async def test_reasons(self) -> None:
        """An item can bring its own answer to "Why?"."""
        await self.show({**cluster(), "story": [item(1, 10.0, "It is so.", why="Because.")]})
        await self.browser.evaluate(
            "[...document.querySelectorAll('#story button')]"
            ".find(each => each.textContent === 'Why?').click()"
        )
        self.assertEqual(await self.text("#story .fold"), "Because.")

    async def test_timeline_at_one_moment(self) -> None:
        """Two things that a person did at the same time are both in the timeline, the latest
        first."""
        acts = [item(-number, 10.0, f"Act {number}.", kind="act", level="act") for number in (1, 2)]
        await self.show(cluster(), {"t": 11.0, "story": acts})
        await self.browser.evaluate("goTo(11, false)")
        self.assertEqual(
            await self.browser.evaluate(
                "[...document.querySelectorAll('#story li > p')].map(each => each.textContent)"
            ),
            ["Act 2.", "Act 1."],
        )

    async def test_slowly(self) -> None:
        """An event can be seen again, ten times slower."""
        await self.show(*FAILOVER)
        await self.browser.evaluate("goTo(30, false)")
        await self.click("#story .links button")
        now, speed = await self.browser.evaluate("[time, speed]")
        self.assertTrue(19.5 < now < 20, now)
        self.assertEqual(speed, 0.1)
        await self.sees("#ring .vote", "1 vote for node-3")

    async def test_keys(self) -> None:
        """The page finds the same partition for a key as `kvtwist.core.ring`."""
        await self.show(cluster())
        special = ["", "a", "user:42", "{user:42}:name", "x{}y", "{a}{b}", "a}{b}", "{a", "{{a}}"]
        keys = [*special, "\u00fc\u20ac\U0001d11e", *("k" * length for length in range(1, 20))]
        for count in (1, 16, 256):
            found = await self.browser.evaluate(
                f"{json.dumps(keys)}.map(key => partitionOf(key, {count}))"
            )
            self.assertEqual(found, [partition_of(key.encode(), count) for key in keys])

    async def test_way_of_a_key(self) -> None:
        """A key is followed from its place to the answer."""
        await self.show(cluster())
        await self.browser.evaluate("byId('key').value = '{user:42}:name'")
        await self.click("#key-form button")
        steps = await self.text("#steps")
        self.assertIn(f"{hash_bytes(b'user:42'):,}", steps)
        self.assertIn(f"Partition {partition_of(b'user:42', 16)}", steps)
        self.assertIn("When 2 of 3 replicas have it on disk", steps)
        self.assertNotIn("leads", await self.text("#ring"))  # arrows would cross the labels

    async def test_a_shared_log_is_one_row(self) -> None:
        facts = cluster(shared=True)
        facts["partitions"] = dict.fromkeys(facts["partitions"], facts["partitions"]["0"])
        await self.show(facts)
        rows = "[...document.querySelectorAll('#partitions tbody th')].map(th => th.textContent)"
        self.assertEqual(await self.browser.evaluate(rows), ["all"])
        self.assertIn("share one Raft log", await self.text("#partitions-note"))

    async def test_cache(self):
        """It rewinds with the page, and its size can be unknown."""
        cache = {"bytes": 768 << 10, "bytes_max": 1 << 20, "evicted": 4321, "notes": [HOSTILE]}
        unknown = {"t": 30, "eviction": cache | {"bytes": None}}
        await self.show(cluster(), {"t": 20, "eviction": cache}, unknown)
        await self.browser.evaluate("goTo(20, false)")
        text = await self.text("#cache")
        self.assertRegex(text, "768 KiB of 1.0 MiB.*4,321 evicted.*75% full")
        self.assertIn(HOSTILE, text)
        await self.browser.evaluate("goTo(30, false)")
        self.assertNotIn("full", await self.text("#cache"))
        await self.browser.evaluate("goTo(10, false)")
        self.assertNotIn("cache", await self.text("#charts"))

    async def test_a_partition_that_moves(self) -> None:
        """It has one copy more for a while. The new copy is in the picture, but does not count."""
        facts = cluster(4)
        facts["partitions"]["1"][4].append(["node-1", 300, "new"])
        await self.show(facts)
        for partition, copies in ((0, 2), (1, 3)):
            found = f"document.querySelectorAll('#ring [data-partition=\"{partition}\"] .copy')"
            self.assertEqual(await self.browser.evaluate(f"{found}.length"), copies)
        self.assertIn("new", await self.text("#partitions [data-partition='1']"))
        steps = "stepsOf({tag: 'a', hash: 1, partition: 1}, timeline.at(10)).at(-1)[1]"
        self.assertIn("2 of 3 replicas", await self.browser.evaluate(steps))

    async def test_charts(self) -> None:
        """They end at the chosen moment, and have a gap where nothing was measured."""
        times = {20: 8, 30: None, 40: 4, 60: 90}
        await self.show(cluster(), *({"t": t, "rates": {"sync_ms": times[t]}} for t in times))
        await self.browser.evaluate("goTo(50, false)")
        self.assertRegex(await self.text("#charts"), "peak 1,234.*4.0 ms p99 sync.*peak 8.0 ms")
        line = await self.browser.evaluate(f"{_element('path.sync_ms')}.getAttribute('d')")
        self.assertEqual(line, "M300.0 0.0H400.0M500.0 50.0H600")

    async def test_short_names(self) -> None:
        """A badge has a part of its node's name, whatever the order of the members."""
        await self.show(cluster())
        for names, short in (
            ("node-10 node-2 node-1", "10 2 1"),
            ("node-1", "1"),
            ("kv-oslo kv-rome", "o r"),
            ("eu-1 eu-2 us-1", "e1 e2 u1"),
            ("ip-10-0-0-7.lan ip-10-0-0-114.lan", "7 114"),
            ("mars maui", "mar mau"),
        ):
            found = await self.browser.evaluate(f"abbreviations({names.split()})")
            self.assertEqual(found, short.split())

    async def test_without_a_majority(self) -> None:
        """The survivor does not say that it works, but it does during an election."""
        details = {"address": "a:1", "version": "0.3.0", "uptime_minutes": 1565, "keys": 1200}
        details |= {"data_bytes": 1536, "free_bytes": 40 << 30}
        dead = timeline_message(21, [TimelineItem(1, 21, "dead", "info", "node-2 is dead.")])
        second = dead | {"nodes": {"node-3": ["down"]}}
        await self.show(cluster(details={"node-1": details}), FAILOVER[1], second)
        for moment, how in ((20, "works"), (21, "has no majority for 1 partition")):
            await self.browser.evaluate(f"goTo({moment}, false)")
            self.assertEqual(await self.text("#nodes .how"), how)
        self.assertEqual(await self.text("#story li.bad p"), "node-2 is dead.")
        self.assertRegex(
            await self.text("#nodes .details"),
            "1,200 keys.*1.5 KiB.*40 GiB disk free.*a:1.*v0.3.0.*up 1 d 2 h",
        )

    async def test_save(self) -> None:
        """The saved file is a recording of the same page."""
        await self.show(*FAILOVER)
        await self.browser.evaluate("""
            URL.createObjectURL = blob => { window.saved = blob.text(); return 'data:,' };
            HTMLAnchorElement.prototype.click = () => {}; save()""")
        saved = Path(self.mktemp()).with_suffix(".html")
        saved.write_text(await self.browser.evaluate("window.saved"))
        await self.server.stop()
        await self.browser.open(saved.absolute().as_uri())
        self.assertIn("A test, saved on", await self.text("#title"))
        await self.browser.evaluate("goTo(20.1, false)")
        self.assertEqual(await self.text("#sentence"), "1 of 16 partitions cannot be used.")

    async def test_hostile_texts(self) -> None:
        """A text is shown as it is, wherever it stands."""
        hostile = [HOSTILE, 2, 3, HOSTILE, [[HOSTILE, 3, HOSTILE]]]
        await self.show(
            {
                "t": 10,
                "title": HOSTILE,
                "members": ["node-1", HOSTILE],
                "copies": 2,
                "count": 2,
                "nodes": {"node-1": ["up", 1, 1, HOSTILE], HOSTILE: [HOSTILE]},
                "partitions": {"0": hostile, HOSTILE: hostile, "1": ["", 0, 0, HOSTILE, []]},
                "summary": [HOSTILE, HOSTILE, HOSTILE],
                "rates": {"writes": HOSTILE, "reads": None, "slowest_ms": HOSTILE},
                "details": {"node-1": {"address": HOSTILE, "version": HOSTILE, "keys": HOSTILE}},
                "cuts": [[HOSTILE, "node-1"]],
                "votes": [[HOSTILE, 1, HOSTILE, ["node-1", HOSTILE]]],
                "story": [
                    item(1, 10, HOSTILE, more=[HOSTILE], kind="constructor", level="toString"),
                    item(2, 10, HOSTILE, more=[HOSTILE], took=0.1),
                ],
            }
        )
        await self.browser.evaluate(
            "document.querySelectorAll('.links button').forEach(each => each.click())"
        )
        for selector in ("#title", "#sentence", "#nodes", "#story", "#partitions"):
            self.assertIn(HOSTILE, await self.text(selector))
        self.assertEqual(await self.browser.evaluate("document.images.length"), 0)

    async def test_narrow_window(self) -> None:
        """Clusters of all sizes fit into 360 pixels, also with long names."""
        await self.browser.look_like(360, 800)
        for nodes, partitions in ((1, 16), (3, 16), (5, 64), (8, 256), (12, 1024)):
            text = json.dumps(cluster(nodes, partitions))
            for name in ("node", "a-very-long-name.of-a-machine.in-some-data-centre.example.org"):
                await self.show(json.loads(text.replace("node", name)))
                width = await self.browser.evaluate("document.documentElement.scrollWidth")
                self.assertEqual(width, 360, (nodes, name))


class LivePageTests(PageTests):
    """A page that gets messages from a server."""

    async def test_news(self) -> None:
        """The page shows what changes, and can go back in time and return."""
        await self.show()
        await self.sees("#sentence", "Everything works.")
        self.viewers.send([{"t": 11.0, "nodes": {"node-2": ["down"]}}])
        await self.sees("#nodes .away", "node-2")
        await self.browser.evaluate("goTo(10.5, false)")
        self.assertFalse(await self.browser.evaluate("!!document.querySelector('#nodes .away')"))
        self.assertIn("s ago", await self.text("#ago"))
        await self.click("#now")
        await self.sees("#nodes .away", "node-2")

    async def test_item_after_the_last_message(self) -> None:
        """Messages are dated back, but what a person does is not. It is shown when it is due."""
        self.facts = [cluster(story=[item(-1, 10.3, "You killed it.", level="act")])]
        await self.show()
        await self.sees("#story", "You killed it.")

    async def test_server_that_is_gone(self) -> None:
        """The page says that its server is gone, and where to look instead. It continues when the
        server is back."""
        self.facts = [{**cluster(), "from": "node-1"}]
        await self.show()
        await self.sees("#sentence", "Everything works.")
        await self.server.stop()
        await self.sees("#sentence", "This page came from node-1, which does not answer.")
        self.assertIn("another node, for example node-2", await self.text("#more"))
        self.assertEqual(await self.text("#nodes .how"), "does not answer")
        self.assertEqual(await self.text("#nodes li:nth-child(2) .how"), "last known: works")
        self.facts = [{**cluster(), "t": 1.0, "title": "Another run"}]
        self.listen()
        await self.sees("#title", "Another run")
        await self.sees("#sentence", "Everything works.")

    async def test_quiet_cluster(self) -> None:
        """Without any news, the page stays connected, and its clock goes on."""
        await self.show()
        await self.sees("#sentence", "Everything works.")
        await self.browser.until("time > 11 + SILENT_SECONDS")
        self.assertEqual(await self.text("#sentence"), "Everything works.")

    async def test_stream_that_stalls(self) -> None:
        """As in a hung tunnel. The page names the time of its last news, and recovers."""
        await self.show()
        await self.sees("#sentence", "Everything works.")
        (viewer,) = self.viewers._viewers
        viewer.pauseProducing()
        await self.sees("#sentence", "The server of this page does not answer.")
        await self.browser.until("Math.abs(time - heardAt - clockOffset) < 0.01")
        viewer.resumeProducing()
        await self.sees("#sentence", "Everything works.")

    async def test_stream_that_never_resumes(self) -> None:
        """The page opens another. Its long timers are shortened here."""
        await self.show()
        await self.sees("#sentence", "Everything works.")
        (viewer,) = self.viewers._viewers
        viewer.pauseProducing()
        self.facts = [{**cluster(), "t": 20.0, "title": "A new stream"}]
        await self.browser.evaluate("""{
            const plain = setTimeout;
            setTimeout = (call, ms) => plain(call, Math.min(ms, 2000));
            expectMessage();
        }""")
        await self.sees("#title", "A new stream")

    async def test_double_click_on_wake(self) -> None:
        """The button for Kill takes its place."""
        self.facts = [cluster(can=["kill", "wake"])]
        self.facts[0]["nodes"]["node-2"] = ["frozen"]
        await self.show()
        button = "#nodes li:nth-child(2) button"
        await self.sees(button, "Wake")

        async def wakes():
            self.viewers.send([{"t": 10.1, "nodes": {"node-2": ["up", 5, 16]}}])
            await self.sees(button, "Kill")
            self.assertNotEqual(
                await self.browser.evaluate("document.activeElement.tagName"),
                "BUTTON",
                "Enter would kill it",
            )

        posts = await self.posts_of_clicks(button, wakes, button)
        self.assertEqual(posts, [["act", {"do": "wake", "node": "node-2"}]])

    async def test_double_click_on_add(self) -> None:
        self.facts = [cluster(can=["add"])]
        await self.show()
        await self.browser.until(f"!{_element('#add-node')}.hidden")
        posts = await self.posts_of_clicks("#add-node", self.act.requests.get, "#add-node")
        self.assertEqual(posts, [["act", {"do": "add", "node": ""}]])

    async def test_hidden_page(self) -> None:
        """A hidden page closes its stream, because a browser has only six for each server."""
        await self.show()
        self.assertEqual(await self.watched.get(), 1)
        await self.sees("#sentence", "Everything works.")
        async with self.hidden():
            self.assertEqual(await self.watched.get(), 0)
            timeline = [item(1, 15.0, "An election that the page did not see")]
            self.facts = [{**cluster(), "t": 20.0, "story": timeline}]
        self.assertEqual(await self.watched.get(), 1)
        await self.sees("#story", "did not see")
        self.assertNotIn("See it 10 times slower", await self.text("#story"))

    async def test_timeline_outlasts_the_server(self):
        """The next server numbers its items anew, and knows only a part of the past."""
        self.facts = [cluster(began=1, story=[item(1, 8, "First."), item(2, 9, "Second.")])]
        await self.show()
        await self.sees("#story", "Second.")
        await self.server.stop()
        timeline = [item(1, 9, "Second, from one witness."), item(2, 19, "Third.")]
        self.facts = [cluster(t=20, began=18, story=timeline)]
        self.listen()
        await self.sees("#story", "Third.")
        texts = "[...document.querySelectorAll('#story li > p')].map(each => each.textContent)"
        self.assertEqual(await self.browser.evaluate(texts), ["Third.", "Second.", "First."])

    async def test_keys_return_after_an_outage(self):
        self.facts, self.outage = [cluster(can=["browse"])], "no majority"
        await self.show()
        await self.sees("#keys-trouble", "no majority")
        self.outage = ""
        await self.sees("#keys-note", "Page 1")
        self.assertEqual(await self.text("#keys-trouble"), "")

    async def test_a_new_secret(self):
        """The errors of the old one are in view on a phone, and go with it."""
        self.facts = [cluster(can=["browse", "kill"])]
        await self.browser.look_like(360, 640)
        await self.show()
        await self.sees("#keys-note", "Page 1")
        await self.browser.evaluate("location.hash = 'old'")
        await self.sees("#keys-trouble", "open the address")
        await self.click("#nodes button")
        await self.sees("#trouble", "the secret is wrong")
        self.assertTrue(await self.is_in_view("#trouble"))
        await self.browser.evaluate(f"location.hash = '{SECRET}'")
        await self.sees("#keys-note", "Page 1")
        self.assertEqual(await self.text("#trouble") + await self.text("#keys-trouble"), "")

    async def test_buttons(self) -> None:
        """A node can be killed with its button, if the server allows it and knows the secret."""
        await self.show()
        await self.sees("#nodes", "node-2")
        self.assertEqual(
            await self.browser.evaluate("document.querySelectorAll('.buttons').length"), 0
        )
        self.viewers.send([{"t": 11.0, "can": ["kill", "start"]}])
        await self.sees("#nodes .buttons", "Kill")
        self.assertNotIn("Freeze", await self.text("#nodes"))
        await self.click("#nodes li:nth-child(2) button")
        self.assertEqual(await self.act.requests.get(), {"do": "kill", "node": "node-2"})
        await self.browser.evaluate("location.hash = 'wrong'")
        await self.click("#nodes li:nth-child(2) button")
        await self.sees("#trouble", "the secret is wrong")

    async def test_members_that_come_and_go(self) -> None:
        """The page says which members join, leave or are lost. A button adds one."""
        nodes = {
            "node-1": ["up", 4, 16, "joining"],
            "node-2": ["up", 4, 16, "leaving"],
            "node-3": ["down", 0, 16, "lost"],
        }
        self.facts = [{**cluster(), "nodes": nodes}]
        await self.show()
        await self.sees("#nodes li:nth-child(1)", "works, joins")
        await self.sees("#nodes li:nth-child(2)", "works, leaves")
        await self.sees("#nodes li:nth-child(3)", "is down, its replicas are rebuilt elsewhere")
        for local_only in ("#add-node", "#keys-panel"):
            self.assertTrue(await self.browser.evaluate(f"{_element(local_only)}.hidden"))
        self.viewers.send([{"t": 11.0, "can": ["kill", "add"]}])
        await self.browser.until(f"!{_element('#add-node')}.hidden")
        await self.click("#add-node")
        self.assertEqual(await self.act.requests.get(), {"do": "add", "node": ""})

    async def test_keyboard(self) -> None:
        """Everything can be reached with the keyboard, and news do not take the focus away."""
        self.facts = [{**cluster(), "can": ["kill"], "story": [item(1, 10, "An election")]}]
        await self.show()
        await self.sees("#nodes .buttons", "Kill")
        reachable = "button, input, select, [tabindex]"
        wanted = await self.browser.evaluate(
            f"[...document.querySelectorAll({json.dumps(reachable)})]"
            ".filter(each => each.checkVisibility()).length"
        )
        reached = set()
        for _ in range(wanted):
            await self.browser.press("Tab", 9)
            reached.add(
                await self.browser.evaluate(
                    f"[...document.querySelectorAll({json.dumps(reachable)})]"
                    ".indexOf(document.activeElement)"
                )
            )
        self.assertEqual(len(reached - {-1}), wanted)

        await self.browser.evaluate(
            "document.querySelector('#nodes li:nth-child(2) button').focus()"
        )
        self.viewers.send([{"t": 11.0, "nodes": {"node-2": ["up", 99, 99]}}])
        await self.sees("#nodes", "leads 99")
        self.viewers.send([{"t": 12.0, "story": [item(2, 12.0, "Another one")]}])
        await self.sees("#story", "Another one")
        await self.browser.press("Enter", 13, "\r")
        self.assertEqual(await self.act.requests.get(), {"do": "kill", "node": "node-2"})


class QueueDashboardTests(BrowserTests):
    """``kvcli queue dashboard``, with a real node."""

    async def setUp(self):
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        await super().setUp()
        self.processes.found()
        self.client = Client(reactor, self.processes.peers)
        self.addCleanup(self.client.close)
        (self.port,) = free_ports(1)
        words = (f"--peers={self.processes.peers}", "queue", "dashboard", f"--port={self.port}")
        self.server = self.processes.run((*KVCLI, *words, "--count-max=55"), "dashboard")
        await self.browser.open(self.server.wait_for("http://localhost.*").split()[-1])
        await self.sees("#sentence", "There are no queues.")

    async def test_find_retry_and_cancel(self):
        """The page refreshes itself, fits a phone, and keeps texts as text."""
        jobs, job_id = self.client.queue(HOSTILE[:44], attempts_max=1), f"\0{HOSTILE}"
        await jobs.put(HOSTILE, id=job_id)
        with contextlib.suppress(ValueError):
            async with jobs.take():
                raise ValueError(HOSTILE)
        await jobs.put(b"\xff" * 2000, delay_seconds=10**12)
        mail = self.client.queue("mail")
        for number in range(60):
            await mail.put(f"order {number}")
        await self.client.queue("sms").put("hello")
        await (await self.client.queue("sms").take().take()).retry()
        await self.sees("#queues", "1 job retrying after 1 failure")
        await self.sees("#queues tbody tr", "mailNo worker listed")
        await self.sees("#queues tbody tr", "55+")
        await self.click("#queues .unserved")
        await self.sees("#jobs-note", "The first 50 waiting jobs")
        async with mail.take() as job:
            await job.progress(HOSTILE)
            await self.click("#states :nth-child(4)")
            await self.sees("#jobs .progress", HOSTILE)
            self.assertIn(str(os.getpid()), await self.text("#jobs [data-title=worker]"))
            self.assertEqual(await self.text("#jobs .error"), "")

        await self.browser.evaluate("byId('filter').value = 'SCRIPT'; byId('filter').oninput()")
        await self.click("#queues th button")
        await self.sees("#jobs", f"ValueError: {HOSTILE}")
        await self.sees("#jobs .traceback", "in test_find_retry_and_cancel")
        self.assertEqual(await self.browser.evaluate("document.images.length"), 0)
        for width in (1000, 360):
            await self.browser.look_like(width, 800)
            self.assertLess(
                await self.browser.evaluate("byId('jobs').parentNode.scrollWidth"), width
            )
        await self.browser.evaluate("window.confirm = () => false")
        await self.click("#jobs .dead .cancel")
        await self.click("#jobs .dead .retry")
        await self.sees("#outcome", "Retried")
        self.assertEqual((await jobs.show(job_id)).state, "waiting")
        await self.sees("#jobs", "waiting")
        await self.browser.evaluate("window.confirm = () => true")
        await self.click("#jobs .waiting .cancel")
        await self.sees("#outcome", "Cancelled")
        self.assertIsNone(await jobs.show(job_id))

    async def test_the_chosen_queue(self):
        """It outlasts a reload, but not a filter that hides it. Its name is whole."""
        long_name = "n" * 100 + "-end"
        await self.client.queue("mail").put("letter")
        await self.client.queue(long_name).put("parcel")
        await self.browser.look_like(360, 800)
        await self.sees("#queues", long_name)
        await self.click("#queues tr:nth-child(2) th button")
        await self.sees("#jobs", "parcel")
        width = "Math.max(byId('queues').parentNode.scrollWidth, document.body.scrollWidth)"
        self.assertLessEqual(await self.browser.evaluate(width), 360)
        await self.reload()
        await self.sees("#jobs", "parcel")
        await self.browser.evaluate("byId('filter').value = 'mail'; byId('filter').oninput()")
        await self.sees("#jobs", "letter")
        await self.browser.evaluate("byId('job-id').value = 'gone'; byId('find').requestSubmit()")
        await self.sees("#jobs-note", "The job may be done.")
        await self.browser.evaluate("byId('filter').value = 'none'; byId('filter').oninput()")
        self.assertTrue(await self.browser.evaluate("byId('jobs-panel').hidden"))
        self.assertTrue(await self.is_in_view("#filter"))

    async def test_a_failed_retry_is_in_view(self):
        """Also when the outage has hidden all panels."""
        await self.client.queue("mail").put("", id="a", delay_seconds=3600)
        await self.sees("#jobs", "Run now")
        await self.browser.evaluate("window.press = document.querySelector('.retry').onclick")
        self.server.signal(signal.SIGINT)
        await self.sees("#sentence", "The queues cannot be read.")
        await self.browser.evaluate("press({})")
        await self.sees("#outcome", "The request to retry the job a was not confirmed")
        self.assertTrue(await self.is_in_view("#outcome"))

    async def test_hidden_page(self):
        """It stops polling, and catches up when it is shown."""
        async with self.hidden():
            await self.client.queue("mail").put("hello")
            await self.browser.until("overview.silentMs > 2 * POLL_MS")
            self.assertEqual(await self.text("#queues"), "")
        await self.sees("#jobs", "hello")

    async def check_double_click(self, jobs, state):
        """The rows move after the first click."""
        await self.sees("#states", f"{state.capitalize()} 3")
        await self.browser.evaluate(f"choose(chosen.address, '{state}')")
        await self.sees("#jobs-note", f"3 {state} jobs")
        button = f"#jobs tr:nth-child(2 of .{state}) .retry"
        chosen = await self.text(f"#jobs tr:nth-child(2 of .{state}) th")

        async def has_run():
            await self.sees("#outcome", f"Retried the job {chosen}.")
            await self.sees("#jobs-note", f"2 {state} jobs")
            self.assertEqual([job.id for job in await jobs.list("waiting")], [chosen])

        posts = await self.posts_of_clicks(button, has_run, button)
        self.assertEqual([(path, fields["id"]) for path, fields in posts], [("retry", chosen)])

    async def test_double_click_on_run_now(self):
        jobs = self.client.queue("mail")
        for name in "abc":
            await jobs.put("", id=name, delay_seconds=3600)
        await self.check_double_click(jobs, "delayed")

    async def test_double_click_on_retry(self):
        jobs = self.client.queue("mail", attempts_max=1)
        for name in "abc":
            await jobs.put("", id=name)
            with contextlib.suppress(ValueError):
                async with jobs.take():
                    raise ValueError
        await self.check_double_click(jobs, "dead")

    async def test_server_that_hangs(self):
        self.addCleanup(self.server.signal, signal.SIGCONT)
        self.server.signal(signal.SIGSTOP)
        await self.sees("#sentence", "Waiting for an answer.", wait_ms=30_000)
        self.server.signal(signal.SIGCONT)
        await self.sees("#sentence", "There are no queues.")

    async def test_problem_replaces_the_data(self):
        await self.client.queue("mail").put("hello")
        await self.sees("#jobs", "hello")
        for headers, status in (({}, 200), ({"Host": "other.example"}, 403)):
            with contextlib.closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as http:
                http.request("GET", "/", headers=headers)
                self.assertEqual(http.getresponse().status, status)
        await self.browser.evaluate("window.secret = location.hash; location.hash = 'wrong'")
        await self.sees("#more", "open the address")
        self.assertEqual(await self.text("#queues") + await self.text("#jobs"), "")
        await self.browser.evaluate("location.hash = window.secret")
        await self.sees("#jobs", "hello")
        self.server.signal(signal.SIGINT)
        await self.sees("#more", "The server does not answer.")
        self.assertEqual(await self.text("#queues") + await self.text("#jobs"), "")


class LocalClusterTests(BrowserTests):
    """The page of ``kvcli local``, with real nodes."""

    async def setUp(self) -> None:  # type: ignore[override]
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        await super().setUp()
        page_port = self.enterContext(free_ports_in_a_row(5))  # the last is for node-4
        port = page_port + 1
        self.peers = f":{port}"
        command = (*KVCLI, "local", "3", f"--port={port}", f"--dashboard-port={page_port}")
        self.local = self.processes.run((*command, "--groups=each"), "local")
        self.addCleanup(self.stop)
        line = self.local.wait_for("http://localhost.*")
        await self.browser.open(line[line.index("http://") :])
        await self.sees("#sentence", "Everything works.")

    def stop(self) -> None:
        """Wait until the nodes have ended. Until then they write into their directories."""
        if self.local.status is None:
            self.local.signal(signal.SIGINT)
            self.local.wait()

    async def press(self, button: str) -> None:
        """Press a button of node-2, as soon as it is there."""
        await self.browser.until(
            "window.wanted = [...document.querySelectorAll('#nodes li:nth-child(2) button')]"
            f".find(each => each.textContent.startsWith({json.dumps(button)}))"
        )
        await self.browser.evaluate("window.wanted.click()")

    async def saved(self) -> Any:
        """The recording."""
        return await self.browser.evaluate("""
            URL.createObjectURL = blob => { window.saved = blob.text(); return 'data:,' };
            HTMLAnchorElement.prototype.click = () => {}; save(); window.saved""")

    async def test_kill_and_freeze(self) -> None:
        """If a node is killed or frozen on the page, others take over, and the node comes back."""
        for bad, good in (("Kill", "Start"), ("Freeze", "Wake")):
            await self.press(bad)
            await self.sees("#nodes .away", "node-2")
            await self.browser.until(
                "Object.values(timeline.latest.partitions)"
                ".every(([leader]) => leader && leader !== 'node-2')"
            )
            await self.press(good)
            await self.sees("#sentence", "Everything works.")
        self.assertEqual(await self.text("#trouble"), "")

    async def test_server_that_hangs(self) -> None:
        self.addCleanup(self.local.signal, signal.SIGCONT)
        self.local.signal(signal.SIGSTOP)
        await self.sees("#sentence", "The server of this page does not answer.")
        self.local.signal(signal.SIGCONT)
        await self.sees("#sentence", "Everything works.")

    async def test_key_browser(self) -> None:
        """It turns pages and fits a phone. Keys and values stay text, and out of recordings."""
        client = Client(reactor, self.peers)
        self.addCleanup(client.close)
        await client.put_many({f"a{number:02}": "x" * 2000 for number in range(20)})
        await client.put(f"b{HOSTILE}", HOSTILE, ttl_seconds=9000)
        await self.browser.look_like(360, 800)
        await self.click("#keys-form button")
        await self.sees("#keys-note", "Page 1: 20 keys")
        self.assertLess(await self.browser.evaluate("byId('keys').scrollWidth"), 360)
        await self.click("#keys-buttons :last-child")
        await self.sees("#keys", f"b{HOSTILE}{HOSTILE}2 h")
        self.assertNotIn("alert(1)", await self.saved())
        await self.browser.evaluate("byId('prefix').value = 'a1'")
        await self.click("#keys-form button")
        await self.sees("#keys-note", "Page 1: 10 keys")
        await self.browser.evaluate("location.hash = 'wrong'")
        await self.click("#keys-buttons :first-child")
        await self.sees("#keys-trouble", "open the address")
        self.assertEqual(await self.text("#keys"), "")

    async def test_queues(self) -> None:
        """A button leads to the queue dashboard. Jobs stay out of the keys and of recordings."""
        client = Client(reactor, self.peers)
        self.addCleanup(client.close)
        await client.with_prefix("app:").queue("mail").put(HOSTILE)
        await self.click("#keys-form button")
        await self.sees("#keys-note", "0 keys")
        self.assertNotIn("alert(1)", await self.saved())
        await self.browser.evaluate("window.open = to => window.to = new URL(to, location).href")
        await self.click("#open-queues:not([hidden])")
        await self.browser.open(await self.browser.evaluate("window.to"))
        await self.sees("#queues", "app:mail prefix app:")
        await self.sees("#jobs", HOSTILE)

    async def test_all_nodes_are_down(self):
        """A reload keeps the timeline, and the buttons that start the nodes."""
        for number in (1, 2, 3):
            await self.click(f"#nodes li:nth-child({number}) button")
            await self.sees(f"#nodes li:nth-child({number})", "is down")
        await self.reload()
        await self.sees("#sentence", "node-1, node-2 and node-3 are down")
        await self.sees("#story", "You killed node-3.")
        self.assertNotIn("complete", await self.text("#partitions"))
        await self.press("Start")
        await self.sees("#story", "You started node-2 again.")

    async def test_add_a_node(self) -> None:
        """A node that is added on the page becomes a member."""
        await self.click("#add-node")
        await self.sees("#story", "You added node-4.")
        await self.sees("#nodes li:nth-child(4)", "works, joins")

    async def test_stop_with_a_frozen_node(self) -> None:
        """Ctrl-C also ends a node that was frozen on the page."""
        await self.press("Freeze")
        await self.sees("#nodes .away", "node-2")
        self.local.signal(signal.SIGINT)
        self.assertEqual(self.local.wait(), 0, self.local.output)
