"""The examples for Django, FastAPI, Flask and Celery work."""

from __future__ import annotations

import importlib.util
import signal
import socket
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Item
from kvtwist.errors import LockLost, LockTaken, OutcomeUnknown, Unavailable
from tests.client.node_thread import NodeThread
from tests.processes.nodes import CHECKOUT, SECONDS_MAX, Processes


def received_mail(server: socket.socket) -> bytes:
    """Be an SMTP server for one mail."""
    with server.accept()[0] as connection, connection.makefile("rb") as lines:
        connection.sendall(b"220 ready\r\n")
        while lines.readline().strip().lower() != b"data":
            connection.sendall(b"250 ok\r\n")
        connection.sendall(b"354 go on\r\n")
        mail = b"".join(iter(lines.readline, b".\r\n"))
        connection.sendall(b"250 ok\r\n")
        lines.readline()
        connection.sendall(b"221 bye\r\n")
        return mail


class ExampleTests(SynchronousTestCase):
    def setUp(self) -> None:
        node = NodeThread()
        self.addCleanup(node.stop)
        self.enterContext(mock.patch.dict("os.environ", KVTWIST_PEERS=node.peers))

    def load(self, name: str) -> ModuleType:
        """Import a program from the folder of examples."""
        spec = importlib.util.spec_from_file_location(name, CHECKOUT / "examples" / f"{name}.py")
        assert spec is not None and spec.loader is not None
        module = sys.modules[name] = importlib.util.module_from_spec(spec)
        self.addCleanup(sys.modules.pop, name)
        spec.loader.exec_module(module)
        return module

    def test_fastapi(self) -> None:
        """A user who has logged in is greeted, also by another server."""
        from fastapi.testclient import TestClient

        app: Any = self.load("fastapi_sessions").app
        with TestClient(app) as browser:
            self.assertEqual(browser.get("/").status_code, 401)
            browser.post("/login", params={"name": "alice"})
            self.assertEqual(browser.get("/").json(), {"hello": "alice"})
            cookies = browser.cookies
        with TestClient(app, cookies=cookies) as browser:
            self.assertEqual(browser.get("/").json(), {"hello": "alice"})
            oversized = {"Cookie": "session=" + "x" * 5000}
            self.assertEqual(browser.get("/", headers=oversized).status_code, 401)
            with mock.patch.object(app.state.kv, "get", side_effect=Unavailable):
                self.assertEqual(browser.get("/").status_code, 503)

    def test_orders(self) -> None:
        """A repeated order has one receipt, also if the mail server is down at first."""
        processes = Processes(1)  # transactions across partitions need disks
        self.addCleanup(processes.close)
        processes.found()
        self.enterContext(mock.patch.dict("os.environ", KVTWIST_PEERS=processes.peers))
        shop: Any = self.load("orders")
        self.addCleanup(shop.kv.close)
        browser, order = shop.app.test_client(), {"email": "alice@example.com"}
        self.assertEqual(browser.put("/orders/7", json={}).status_code, 400)
        self.assertEqual(browser.put("/orders/7", json={"email": "a\nb"}).status_code, 400)
        self.assertEqual(browser.put("/orders/" + "7" * 300, json=order).status_code, 404)
        with mock.patch.object(shop.receipts, "put", side_effect=OutcomeUnknown):
            self.assertEqual(browser.put("/orders/7", json=order).status_code, 503)
        for _ in range(2):
            self.assertEqual(browser.put("/orders/7", json=order).status_code, 202)

        with socket.socket() as server:
            server.bind(("127.0.0.1", 0))
            server.settimeout(SECONDS_MAX)
            variables = (
                f"KVTWIST_PEERS={processes.peers}",
                f"SMTP_SERVER=127.0.0.1:{server.getsockname()[1]}",
            )
            worker = processes.run(("env", *variables, sys.executable, shop.__file__), "worker")
            worker.wait_for("'order:7'.* attempt 1, .* comes back in [5-7]")
            server.listen()
            self.assertIn(b"To: alice@example.com", received_mail(server))
        shop.kv.wait("receipts-sent", 0, timeout_seconds=SECONDS_MAX)
        worker.signal(signal.SIGTERM)
        self.assertEqual(worker.wait(), 0)
        self.assertEqual(browser.get("/orders/7").json, order | {"is_mailed": True})
        self.assertEqual(browser.put("/orders/7", json=order).status_code, 409)
        self.assertEqual(shop.receipts.list(), [])

    def test_django(self) -> None:
        """The sixth attempt within a minute is refused, also with the right password."""
        kv: Any = self.load("django_login").kv
        from django.test import Client as Browser
        from django.test import override_settings

        # Another test may have configured Django first.
        self.enterContext(override_settings(ROOT_URLCONF="django_login", ALLOWED_HOSTS=["*"]))
        browser = Browser()

        def log_in(password: str) -> int:
            answer = browser.post("/login", {"name": "alice", "password": password})
            return int(answer.status_code)

        self.assertEqual(log_in("wonderland"), 200)
        self.assertEqual([log_in("guess") for _ in range(5)], [403] * 5)
        self.assertEqual(log_in("wonderland"), 429)

        kv.put("attempts:alice", "9")
        self.assertEqual(log_in("wonderland"), 429)
        self.assertIsNotNone(kv.get("attempts:alice").ttl_seconds)
        for name in ("nobody", "x" * 5000):  # and no password
            self.assertEqual(browser.post("/login", {"name": name}).status_code, 403)
        with mock.patch.object(kv, "increment", side_effect=Unavailable):
            self.assertEqual(log_in("wonderland"), 503)
        kv.close()

    def test_celery(self) -> None:
        """One worker makes the report, a second one is refused, and a late one saves nothing."""
        module: Any = self.load("celery_report")
        kv, make_report = module.kv, module.make_report
        kv.put_many({f"order:monday:{number}": b"" for number in range(3)})
        make_report.apply(("monday",)).get()
        self.assertEqual(kv.get("{report:monday}").value, b"3 orders")

        with kv.lock("{report:monday}:lock"):
            self.assertRaises(LockTaken, make_report.apply(("monday",)).get)

        def lose_lock(prefix: str) -> Iterator[Item]:
            kv.delete("{report:monday}:lock")
            return iter(())

        with mock.patch.object(kv, "scan", lose_lock):
            self.assertRaises(LockLost, make_report.apply(("monday",)).get)
        self.assertEqual(kv.get("{report:monday}").value, b"3 orders")
        kv.close()
