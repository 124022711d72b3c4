"""Headless Chromium for tests of the page.

The tests speak the DevTools protocol with it, over two pipes: JSON messages that end with a zero
byte. So no port and no other package is needed. https://chromedevtools.github.io/devtools-protocol/
"""

from __future__ import annotations

import atexit
import base64
import itertools
import json
import os
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path
from typing import Any, Final

from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SkipTest

NAMES: Final = ("chromium", "chromium-browser", "google-chrome", "chrome")
ARGUMENTS: Final = (
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--hide-scrollbars",
    "about:blank",
)
ON_PIPES: Final = ("sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh")
"""Chromium reads the protocol from file descriptor 3, and writes it to 4."""

WAIT_MS: Final = 10_000


class Chromium:
    """The process. Tests share it, because its start costs more than most of them.

    It is not a process of the reactor, which trial would end after each test.
    """

    def __init__(self) -> None:
        program = os.environ.get("CHROMIUM") or next(filter(None, map(shutil.which, NAMES)), None)
        if program is None:
            raise SkipTest("there is no Chromium on the PATH, and CHROMIUM does not name one")
        self._numbers = itertools.count(1)
        self._received = b""
        self._profile = tempfile.mkdtemp(prefix="kvtwist-browser-")
        # Chromium does not start as root with its own protection.
        root = ["--no-sandbox"] if os.geteuid() == 0 else []
        self.process: Any = subprocess.Popen(
            (*ON_PIPES, program, *root, f"--user-data-dir={self._profile}", *ARGUMENTS),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        atexit.register(self._stop)

    def _stop(self) -> None:
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self._profile, ignore_errors=True)

    def send(self, **message: Any) -> int:
        """Return the id that the answer will have."""
        number = next(self._numbers)
        self.process.stdin.write(json.dumps({"id": number, **message}).encode() + b"\0")
        self.process.stdin.flush()
        return number

    def receive(self) -> list[Any]:
        if not (data := self.process.stdout.read1()):
            raise EOFError("Chromium has ended")
        *messages, self._received = (self._received + data).split(b"\0")
        return [*map(json.loads, messages)]


_shared_chromium = cache(Chromium)


class Browser:
    """A new tab. Only one can be open at a time."""

    def __init__(self) -> None:
        self._chromium = _shared_chromium()
        self._answers: dict[int, Deferred[Any]] = {}
        self._session: dict[str, str] = {}
        self._target = ""
        self.errors: list[str] = []  # exceptions and refused scripts of the page

    @classmethod
    async def start(cls) -> Browser:
        """Open the tab.

        :raises SkipTest: if there is no browser on this machine.
        """
        browser = cls()
        reactor.addReader(browser)
        made = await browser.call("Target.createTarget", url="about:blank")
        browser._target = made["targetId"]
        attached = await browser.call(
            "Target.attachToTarget", targetId=made["targetId"], flatten=True
        )
        browser._session = {"sessionId": attached["sessionId"]}
        for domain in ("Page", "Runtime", "Log"):
            await browser.call(f"{domain}.enable")
        return browser

    async def stop(self) -> None:
        self._session = {}
        await self.call("Target.closeTarget", targetId=self._target)
        reactor.removeReader(self)

    # -- What a test does

    async def open(self, url: str) -> None:
        # A browser does not load the page again if the new address is the old one.
        await self.call("Page.navigate", url="about:blank")
        await self.call("Page.navigate", url=url)
        await self.until("document.readyState === 'complete'")

    async def evaluate(self, expression: str) -> Any:
        """Return the value of a JavaScript expression, or of its promise."""
        answer = await self.call(
            "Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True
        )
        if "exceptionDetails" in answer:
            raise AssertionError(f"{expression}\n{answer['exceptionDetails']}")
        return answer["result"].get("value")

    async def until(self, condition: str, wait_ms: int = WAIT_MS) -> None:
        """Wait until a JavaScript expression is true."""
        is_true = await self.evaluate(f"""new Promise(done => {{
            const since = performance.now();
            const look = () => {{
                let isTrue = false;
                try {{ isTrue = Boolean({condition}); }} catch {{}}
                if (isTrue || performance.now() - since > {wait_ms}) done(isTrue);
                else setTimeout(look, 20);
            }};
            look();
        }})""")
        if not is_true:
            raise AssertionError(f"not true after {wait_ms} ms: {condition}")

    async def press(self, key: str, code: int, text: str = "") -> None:
        """Press a key, for example ``press("Tab", 9)``."""
        common = {"key": key, "code": key, "windowsVirtualKeyCode": code}
        await self.call("Input.dispatchKeyEvent", type="keyDown", text=text, **common)
        await self.call("Input.dispatchKeyEvent", type="keyUp", **common)

    async def middle_of(self, element: str) -> tuple[float, float]:
        """Scroll to the element of a JavaScript expression, and return its place in the window."""
        x, y = await self.evaluate(f"""{{
            {element}.scrollIntoView({{block: "nearest"}});
            const {{x, y, width, height}} = {element}.getBoundingClientRect();
            [x + width / 2, y + height / 2];
        }}""")
        return x, y

    async def click_at(self, x: float, y: float, count: int, at_seconds: float) -> None:
        """Click with the mouse.

        :param count: 2 for the second click of a double click.
        :param at_seconds: the event's Unix time, which a busy machine does not change.
        """
        common = {"x": x, "y": y, "button": "left", "clickCount": count, "timestamp": at_seconds}
        for kind in ("mousePressed", "mouseReleased"):
            await self.call("Input.dispatchMouseEvent", type=kind, **common)

    async def look_like(
        self, width: int, height: int, *, dark: bool = False, still: bool = False, scale: float = 1
    ) -> None:
        """Set the size of the window, and the user's wishes for colours and motion."""
        await self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width, height=height, deviceScaleFactor=scale, mobile=width < 500,
        )  # fmt: skip
        features = [
            {"name": "prefers-color-scheme", "value": "dark" if dark else "light"},
            {"name": "prefers-reduced-motion", "value": "reduce" if still else ""},
        ]
        await self.call("Emulation.setEmulatedMedia", features=features)

    async def screenshot(self, path: Path) -> None:
        answer = await self.call("Page.captureScreenshot")
        path.write_bytes(base64.b64decode(answer["data"]))

    # -- The protocol

    def call(self, method: str, **params: Any) -> Deferred[Any]:
        number = self._chromium.send(method=method, params=params, **self._session)
        answer = self._answers[number] = Deferred()
        return answer

    # -- An IReadDescriptor

    def fileno(self) -> int:
        return self._chromium.process.stdout.fileno()

    def logPrefix(self) -> str:
        return "browser"

    def doRead(self) -> None:
        for message in self._chromium.receive():
            answer = self._answers.pop(message.get("id"), None)
            if answer is not None and "error" in message:
                answer.errback(AssertionError(message["error"]["message"]))
            elif answer is not None:
                answer.callback(message["result"])
            elif message.get("method") == "Runtime.exceptionThrown":
                self.errors.append(json.dumps(message["params"]["exceptionDetails"]))
            elif message.get("method") == "Log.entryAdded":
                entry = message["params"]["entry"]
                if entry["source"] != "network":  # a server that is gone is no error of the page
                    self.errors.append(entry["text"])

    def connectionLost(self, reason: Any) -> None:
        _shared_chromium.cache_clear()
        for answer in self._answers.values():
            answer.errback(reason)
