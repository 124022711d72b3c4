"""URLs and transport options."""

import os
import pickle
import subprocess
import sys
from importlib.util import find_spec
from unittest import mock

from celery import chord
from celery.exceptions import ImproperlyConfigured
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

from kvtwist.celery import transport
from kvtwist.testing.processes import environment
from tests.celery.case import CeleryCase
from tests.processes.nodes import free_ports


class SettingsTests(CeleryCase):
    def test_where_the_nodes_come_from(self):
        peers, url = self.node.peers, "kvtwist://"
        for number, (given, options, variable) in enumerate(
            (
                (url, {}, peers),
                (f"{url}?peers={peers},:1", {}, ":1"),
                (f"{url}{peers}", {}, ":1"),
                (url, {"peers": peers}, ":1"),
            ),
            1,
        ):
            with mock.patch.dict(os.environ, KVTWIST_PEERS=variable):
                app = self.new_app(broker_url=given, result_backend=given)
                app.conf.broker_transport_options = options
                app.conf.result_backend_transport_options = options
                self.assertEqual(app.send_task("echo").state, "PENDING")
                self.assertIn(given, app.bugreport())
            self.assertEqual(self.jobs.count(), number)

    def test_the_path_is_a_prefix(self):
        for path in ("/shop", "/shop:", "/shop/"):
            app = self.new_app(broker_url=self.url + path, result_backend=self.url + path)
            app.backend.mark_as_done(app.send_task("echo").id, 1)
        self.assertEqual(self.kv.with_prefix("shop:celery:").queue("celery").count(), 3)
        self.assertEqual((self.kv.count("shop:celery:result:"), self.kv.count("celery:")), (3, 0))

    def test_bad_settings(self):
        for url, options, says in (
            ("kvtwist://a:1,b:1", {}, "kvtwist://?peers=a:1,b:1"),
            ("kvtwist://a:1;kvtwist://b:1", {}, "one URL"),
            ("kvtwist://a:1?peers=b:1", {}, "both"),
            ("kvtwist://a:1?db=1", {}, "no option 'db'"),
            ("kvtwist://a:1/{x}", {}, "braces"),
            ("kvtwist://a:port", {}, "a:port"),
            ("kvtwist://", {}, "KVTWIST_PEERS"),
            (self.url, {"timeout_seconds": "x"}, "timeout_seconds"),
            (self.url, {"global_keyprefix": "x"}, "path"),
        ):
            with (
                mock.patch.dict(os.environ, clear=True),
                Connection(url, transport_options=options) as connection,
            ):
                self.assertIn(
                    says, str(self.assertRaises(ImproperlyConfigured, connection.connect))
                )

    def test_a_password_is_not_repeated(self):
        with Connection("kvtwist://user:secret@a:1") as connection:
            error = self.assertRaises(ImproperlyConfigured, connection.connect)
            self.assertIn("certificate", str(error))
            self.assertNotIn("secret", str(error) + connection.as_uri())

    def test_a_health_check_fails_without_a_cluster(self):
        self.patch(transport, "PROBE_SECONDS", 0.05)
        with Connection(f"kvtwist://:{free_ports(1)[0]}") as connection:
            self.assertRaises(OperationalError, connection.ensure_connection, max_retries=0)

    def test_what_is_unsupported_is_logged_once(self):
        app = self.new_app(broker_transport_options={"visibility_timeout": 5})
        queue = Queue("limited", max_priority=5, message_ttl=3)
        for _ in range(2):
            app.send_task("echo", priority=3)
            with app.connection() as connection, connection.Consumer([queue], callbacks=[print]):
                pass
        for line, word in zip(
            self.log.lines, ("visibility_timeout", "priorities", "max_priority"), strict=True
        ):
            self.assertIn(word, line)
        self.assertRaises(ImproperlyConfigured, Exchange("x", "headers")(self.channel).declare)

    def test_an_option_that_the_backend_ignores_is_logged_once(self):
        options = {"result_chord_ordered": False, "global_keyprefix": "x", "timeout_seconds": 9}
        for _ in range(2):
            self.new_app(result_backend_transport_options=options).backend.mark_as_done("id", 1)
        (line,) = self.log.lines
        self.assertEndsWith(line, ": result_chord_ordered")

    def test_expiry_as_text_from_the_environment(self):
        self.app.conf.update(result_expires="600", result_chord_expires="900")
        result = chord([self.echo.s(1), self.echo.s(2)])(self.echo.s())
        self.work()
        self.assertEqual(result.get(timeout=0), [1, 2])
        self.assertApproximates(self.kv.get(f"celery:result:{result.id}").ttl_seconds, 600, 60)

    def test_a_result_can_be_pickled(self):
        result = self.echo.delay(1)
        self.work()
        self.assertEqual(pickle.loads(pickle.dumps(result)).get(timeout=0), 1)

    def test_a_django_site_keeps_its_settings(self):
        if not find_spec("django"):
            self.skipTest("needs Django")
        program = f"""
from django.conf import settings
settings.configure(KVTWIST={{"peers": {self.node.peers!r}}}, KVTWIST_PREFIX="staging:")
import celery, kvtwist.celery
celery.Celery(broker="kvtwist:///shop").send_task("echo")
"""
        subprocess.run((sys.executable, "-c", program), env=environment(), check=True, timeout=300)
        self.assertEqual(self.kv.with_prefix("staging:shop:celery:").queue("celery").count(), 1)
