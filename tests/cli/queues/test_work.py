"""What ``kvcli queue work`` makes of its arguments. ``tests/processes`` runs the command."""

import io
import logging
import logging.handlers
import os
import re
import signal
import sys
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest import mock

from click.testing import CliRunner
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import aio, blocking
from kvtwist.cli.program import cli
from kvtwist.cli.queues.application import Application
from kvtwist.client import Client
from kvtwist.client.queues.claiming.attempt import STOP_SECONDS
from kvtwist.errors import ConfigurationError
from kvtwist.workers import child_invocation, logs, options, process
from tests.manual import block


async def handle_async(job):
    pass


class LoggingTests(SynchronousTestCase):
    def levels(self, level, own=logging.NOTSET, has_handler=False):
        """Return the effective levels of another library and of kvtwist."""
        root, ours = logging.getLogger(), logging.getLogger("kvtwist")
        for logger, first in ((root, logging.WARNING), (ours, own)):
            self.addCleanup(logger.setLevel, logger.level)
            self.patch(logger, "handlers", [logging.NullHandler()] if has_handler else [])
            logger.setLevel(first)
        logs.configure(level)
        return logging.getLogger("some_library").getEffectiveLevel(), ours.getEffectiveLevel()

    def test_the_default(self):
        self.assertEqual(self.levels(None), (logging.WARNING, logging.INFO))
        self.assertEqual(self.levels(None, has_handler=True), (logging.WARNING, logging.INFO))

    def test_a_level_is_for_other_libraries(self):
        self.assertEqual(self.levels("Warning"), (logging.WARNING, logging.INFO))
        self.assertEqual(self.levels("info"), (logging.INFO, logging.INFO))
        self.assertEqual(self.levels("debug"), (logging.DEBUG, logging.INFO))
        self.assertEqual(self.levels("error", has_handler=True), (logging.ERROR, logging.INFO))
        self.assertEqual(self.levels("info", own=logging.ERROR), (logging.INFO, logging.ERROR))


class HandlerCase(SynchronousTestCase):
    """Hides the log handlers of the test runner, and those of other tests."""

    def setUp(self):
        self.patch(logging, "_handlerList", [])
        self.patch(logging.root, "handlers", [])
        self.patch(logging.root.manager, "loggerDict", {})
        self.patch(logging, "lastResort", None)


class ConsoleTests(HandlerCase):
    """Under ``DEBUG``, Django has its own handler for standard error, and its records propagate."""

    def printed(self, level=logging.NOTSET, accepts=True, stream=None):
        self.patch(sys, "stderr", io.StringIO())
        console = logging.StreamHandler(stream)
        console.setLevel(level)
        console.addFilter(lambda _: accepts)
        logging.getLogger("framework").addHandler(console)
        logs.configure()
        logging.getLogger("framework.tasks").warning("hello")
        return sys.stderr.getvalue()

    def test_a_line_is_not_repeated(self):
        self.assertEqual(self.printed(), "hello\n")

    def test_a_line_below_the_other_handlers_level(self):
        self.assertRegex(self.printed(level=logging.ERROR), r"\A.* WARNING hello\n\Z")

    def test_a_line_that_the_other_handler_filters_out(self):
        self.assertRegex(self.printed(accepts=False), r"\A.* WARNING hello\n\Z")

    def test_a_line_that_goes_to_another_stream(self):
        self.assertRegex(self.printed(stream=io.StringIO()), r"\A.* WARNING hello\n\Z")


class EscapeTests(HandlerCase):
    FORGED = "\x1b[2J\r\u2028\n2027-01-01 00:00:00,000 INFO forged"

    def log_to(self, formatter=None):
        handler = logging.StreamHandler(stream := io.StringIO())
        handler.setFormatter(formatter)
        logging.root.addHandler(handler)
        return stream

    def fail_a_job(self):
        error = ValueError(self.FORGED)
        error.__cause__ = ExceptionGroup(self.FORGED, [OSError(self.FORGED)])
        error.add_note(self.FORGED)
        logs.escape_tracebacks()
        logging.getLogger("django.tasks").error("failed", exc_info=error)

    def assert_one_record(self, text):
        self.assertIn("INFO forged", text)
        self.assertEqual(len(re.findall(r"(?m)^\S", text)), 1, text)
        self.assertTrue(text.replace("\n", "").isprintable(), text)

    def test_the_log_of_the_worker(self):
        self.patch(sys, "stderr", stream := io.StringIO())
        logs.configure()
        self.fail_a_job()
        self.assert_one_record(stream.getvalue())
        stream.seek(0), stream.truncate()
        logging.getLogger("shop").warning("no user %s", self.FORGED)
        self.assert_one_record(stream.getvalue())

    def test_the_handlers_of_the_application(self):
        class Redacting(logging.Formatter):
            def formatException(self, _):
                return "redacted"

        streams, redacted = (
            [self.log_to(), self.log_to(logging.Formatter())],
            self.log_to(Redacting()),
        )
        self.fail_a_job()
        for stream in streams:
            self.assert_one_record(stream.getvalue())
        self.assertEqual(redacted.getvalue(), "failed\nredacted\n")


class PoolTests(HandlerCase):
    def has_children(self, pool=None, owns_process=True, **keywords):
        flags = {"no_watchdog": False, "keep_context": False, **keywords}
        return bool(options.parse_pool(pool, None, owns_process, **flags).jobs_per_process)

    def test_the_default(self):
        self.assertTrue(self.has_children())
        self.assertFalse(self.has_children("thread"))
        self.assertFalse(self.has_children(owns_process=False))
        self.assertFalse(self.has_children(is_async=True))
        self.assertTrue(self.has_children("process", is_async=True))
        with mock.patch.object(options, "os", SimpleNamespace(name="nt")):
            self.assertFalse(self.has_children())

    def test_log_files_that_would_lose_lines(self):
        path = Path(self.enterContext(TemporaryDirectory()), "log")
        rotating = logging.handlers.RotatingFileHandler
        for handler in (
            logging.handlers.WatchedFileHandler(path),
            rotating(path),
            logging.FileHandler(os.devnull, "w"),
        ):
            self.addCleanup(handler.close)
            logging.root.addHandler(handler)
        self.assertTrue(self.has_children())
        for make, harm in (
            (lambda: rotating(path, maxBytes=9, backupCount=1), "rotate"),
            (lambda: logging.handlers.TimedRotatingFileHandler(path), "rotate"),
            (lambda: logging.FileHandler(path, "w"), "truncate"),
        ):
            self.addCleanup((handler := make()).close)  # no logger has one behind a queue
            for is_attached in (False, True):
                logging.getLogger("shop").handlers = [handler] * is_attached
                with self.assertRaisesRegex(ValueError, f"would {harm} .*log, .*--pool thread"):
                    self.has_children()
                self.assertFalse(self.has_children("thread"))
                logging._handlerList.clear()  # as `dictConfig` does
            logging.getLogger("shop").handlers = []


class ArgumentTests(SynchronousTestCase):
    def setUp(self):
        self.served = []
        self.app = SimpleNamespace(plain=lambda job: None, bare=lambda: None, task=handle_async)
        sys.modules["billing"] = self.app
        self.addCleanup(sys.modules.pop, "billing")
        self.enterContext(mock.patch.dict(os.environ, KVTWIST_PEERS=":1"))
        self.patch(sys, "path", [*sys.path])
        self.patch(process, "serve", lambda *plan: self.served.append(plan))
        self.patch(process, "limit_exit", mock.Mock())
        self.patch(logs, "configure", mock.Mock())
        self.patch(logs, "escape_tracebacks", mock.Mock())
        self.patch(Application, "check_prefixes", mock.Mock())

    def invoke(self, line):
        return CliRunner().invoke(cli, ["queue", "work", *line.split()], catch_exceptions=False)

    def plan(self, line):
        result = self.invoke(line)
        self.assertEqual(result.exit_code, 0, result.output)
        return self.served.pop()

    def assert_refused(self, line, text):
        result = self.invoke(line)
        self.assertEqual((result.exit_code, self.served), (2, []))
        self.assertIn(text, result.output)
        self.assertNotIn("Traceback", result.output)

    def test_settings(self):
        (first, second), _ = self.plan(
            "billing:task p/a p/b --prefix p/ --concurrency p/b=2 --concurrency 8 --grace 0 "
            "--attempts unlimited --backoff 0,1m --strict-attempts --job-timeout 1h --claim-ttl 9"
        )
        self.assertIsInstance(first.queue, aio.Queue)
        self.assertEqual(first.queue._whole.client_prefix, b"p/")
        self.assertEqual(first.options, type(first.options)(8, 9, 3600, 0, False, 30, True))
        self.assertEqual(second.options.concurrency, 2)
        policy = {"attempts_max": inf, "pauses_seconds": (0, 60), "strict_attempts": True}
        self.assertEqual(first.policy, policy)

    def test_jitter(self):
        for text in ("0.5", "0"):
            (consumer,), _ = self.plan(f"billing:plain q --jitter {text}")
            self.assertEqual(consumer.policy, {"jitter": float(text)})
        for text in ("5s", "-1", "2", "nan"):
            self.assert_refused(f"billing:plain q --jitter={text}", "--jitter is a fraction")

    def test_log_level(self):
        self.assert_refused("billing:plain q --log-level loud", "'loud' is not one of")
        self.plan("billing:plain q")
        logs.configure.assert_called_with(None)
        for child in ("", "a child"):
            self.patch(child_invocation, "CHILD", child)
            for level in logs.LEVELS:
                self.plan(f"billing:plain q --log-level {level.title()}")
                logs.configure.assert_called_with(level)

    def test_the_signal_handlers_of_the_application_stay(self):
        interrupt = signal.getsignal(signal.SIGINT)
        self.addCleanup(signal.signal, signal.SIGTERM, signal.getsignal(signal.SIGTERM))
        with process.starting():
            signal.signal(signal.SIGTERM, print)
        found = [*map(signal.getsignal, (signal.SIGINT, signal.SIGTERM))]
        self.assertEqual(found, [interrupt, print])

    def test_a_name_selects_the_object_of_the_dict(self):
        queue = blocking.Client(":1").with_prefix("p/").queue("a")
        self.app.all = {queue.typed(str): print, "b": handle_async}
        self.app.times = [("p/a", "n", 60, "text")]
        (consumer,), (schedule,) = self.plan("billing:all p/a --schedules billing:times")
        self.assertEqual((consumer.queue, schedule.queue, consumer.policy), (queue, queue, {}))
        self.assertEqual(schedule.series.value, b'"text"')

    def write_shop(self, source):
        directory = self.enterContext(TemporaryDirectory())
        Path(directory, "shop.py").write_text(
            f"import os\nfrom kvtwist.blocking import Client\nhandle = print\n{source}"
        )
        sys.path.insert(0, directory)
        os.environ.pop("KVTWIST_PEERS", None)
        sys.modules.pop("shop", None)
        self.addCleanup(sys.modules.pop, "shop", None)

    def peers_after(self, source, options="", **variables):
        """Return the worker's cluster, and that of the application's ``kv``."""
        self.write_shop(source)
        os.environ.update(variables)
        spy = {"autospec": True, "side_effect": blocking.Client.with_prefix}
        with mock.patch.object(blocking.Client, "with_prefix", **spy) as views:
            self.plan(f"shop:handle q {options}")
        return [views.call_args.args[0]._peers[0].port, sys.modules.pop("shop").kv._peers[0].port]

    def test_the_import_chooses_the_cluster_unless_the_user_has(self):
        source = "os.environ.setdefault('KVTWIST_PEERS', ':2'); kv = Client()"
        self.assertEqual(self.peers_after(source), [2, 2])
        self.assertEqual(self.peers_after(source, "--peers=:8001"), [8001, 8001])
        self.assertEqual(self.peers_after(source, KVTWIST_PEERS=":3"), [3, 3])
        source = "os.environ['KVTWIST_PEERS'] = ':2'; kv = Client()"
        self.assertEqual(self.peers_after(source, KVTWIST_PEERS=":3"), [2, 2])
        self.assertEqual(self.peers_after(source, "--peers=:3"), [3, 2])

    def test_a_worker_without_addresses_says_what_to_set(self):
        for source in ("", "kv = Client()", "kv = Client(':2')"):
            self.write_shop(source)
            self.assert_refused("shop:handle q", "set KVTWIST_PEERS, or pass --peers")
        self.write_shop("os.environ['KVTWIST_PEERS']")
        result = self.invoke("shop:handle q")
        self.assertEqual(self.served, [])
        self.assertRegex(result.output, "KeyError.*\n.*set KVTWIST_PEERS")

    def test_queue_objects_need_no_addresses(self):
        self.write_shop("queues = {Client(':2').queue('q'): print}")
        with self.assertNoLogs("kvtwist"):
            self.plan("shop:queues")
        self.assertRaises(ConfigurationError, blocking.Client)

    def test_the_first_setting_of_a_missing_variable_wins(self):
        kind = type(os.environ)
        line = (
            "import dotenv, io; dotenv.load_dotenv(None, io.StringIO('KVTWIST_PEERS=:{}'))\n".format
        )
        with self.assertNoLogs("kvtwist"):
            self.assertEqual(self.peers_after(f"{line(2)}{line(3)}kv = Client()"), [2, 2])
        self.assertIs(type(os.environ), kind)

    def test_an_import_may_test_for_the_variable(self):
        source = "if 'KVTWIST_PEERS' not in os.environ: os.environ['KVTWIST_PEERS'] = ':2'"
        self.assertEqual(self.peers_after(f"{source}\nkv = Client()", KVTWIST_PEERS=""), [2, 2])

    def test_an_import_that_overwrites_a_flag_causes_a_warning(self):
        for flag in ("peers=:3", "cert=", "cluster-id="):
            variable = "KVTWIST_" + flag.partition("=")[0].upper().replace("-", "_")
            self.write_shop(f"os.environ.setdefault('{variable}', ':2')")
            with self.assertNoLogs("kvtwist"):
                self.plan(f"shop:handle q --peers=:3 --{flag}")
            self.write_shop(f"os.environ['{variable}'] = ':2'")
            with self.assertLogs("kvtwist") as logged:
                self.plan(f"shop:handle q --peers=:3 --{flag}")
            self.assertIn(variable, logged.output[0])
            del os.environ[variable]

    def test_an_empty_cert_wins_for_named_queues(self):
        self.write_shop("os.environ['KVTWIST_CERT'] = 'missing.pem'")
        with mock.patch.object(blocking, "Client", wraps=blocking.Client) as made:
            self.plan("shop:handle q --cert= --peers=:1")
        reactor = mock.Mock(seconds=lambda: 0.0)
        Client(reactor, **made.call_args.kwargs)  # it would fail to read the file
        self.assertEqual(os.environ["KVTWIST_CERT"], "missing.pem")

    def test_a_schedule_without_overlap(self):
        self.app.times = [("q", "a", 60, ""), ("q", "b", "@daily UTC", "", {"overlap": False})]
        _, schedules = self.plan("billing:plain q --schedules billing:times")
        self.assertEqual([each.series.overlap for each in schedules], [True, False])

    def test_bad_arguments(self):
        self.app.mixed = {"a": print, "b": handle_async}
        self.app.unfit = {blocking.Client(":1").queue("a"): handle_async}
        for line, text in {
            "billing q": "not MODULE:NAME",
            "billing.py:plain q": "not MODULE:NAME",
            "absent.tasks:f q": "no module",
            "billing:absent q": "has no 'absent'",
            "billing:plain": "Missing argument QUEUE",
            "billing:bare q": "takes one argument",
            "billing:mixed": "plain and async",
            "billing:mixed c": "only a, b",
            "billing:unfit": "must be from kvtwist.aio",
            "billing:plain q --concurrency 0": "N from 1",
            "billing:plain q --concurrency r=1": "not among the queues",
            "billing:plain q --job-timeout q=0": "TIME or QUEUE=TIME",
            "billing:plain q --job-timeout r=1": "not among the queues",
            "billing:plain q --jobs-per-process 2": "needs --pool process",
            "billing:plain q --pool process": "from within a program",
            "billing:plain q --attempts many": "N or unlimited",
            "billing:plain q --backoff 1,,2": "list of pauses",
            "billing:plain q --prefix p/": "whole name",
        }.items():
            self.assert_refused(line, text)

    def test_bad_schedules(self):
        good = ("q", "n", 60, "")
        for self.app.times, text in (
            (None, "are a list"),
            (good, "schedule 1 is not a tuple"),
            ([good, ("q", "m", "61 3 * * * UTC", "")], "schedule 2:"),
            ([("q", "n", 60, 7)], "value"),
            ([(7, "n", 60, "")], "not a queue"),
            ([("typo", "n", 60, "")], "has no handler"),
            ([(*good, False)], "a fifth item is a dict"),
            ([(*good, {"overlaps": False})], "a fifth item is a dict"),
            ([(*good, {"overlap": "no"})], "True or False"),
            ([good, good], "two schedules"),
        ):
            self.assert_refused("billing:plain q --schedules billing:times", text)

    def test_the_systemd_unit_fits_the_guide_and_outlasts_a_stop(self):
        path = Path(__file__).parents[3] / "contrib/systemd/kvworker@.service"
        script = block("operations/systemd.md", path.name)
        unit = dict(re.findall(r"(?m)^(\w+)=(.*)", path.read_text().replace("%i", "shop") + script))
        self.assertIn(unit["EnvironmentFile"], script)
        self.app.HANDLERS, self.app.SCHEDULES = {"q": print}, []
        line = unit["ExecStart"].partition("kvcli queue work")[2].replace("$WORK", unit["WORK"])
        self.patch(child_invocation, "COMMAND", unit["ExecStart"].split())
        self.patch(child_invocation, "leave_pid_1", mock.Mock())
        self.patch(logs, "check_files", mock.Mock())
        (consumer,), _ = self.plan(line)
        self.assertTrue(consumer.pool.jobs_per_process)
        seconds = STOP_SECONDS + 2 * (process.CANCEL_SECONDS + process.EXIT_SECONDS)
        self.assertGreater(int(unit["TimeoutStopSec"]), consumer.options.grace_seconds + seconds)
        self.assertEqual((unit["Restart"], unit["KillMode"]), ("always", "mixed"))
        self.assertEqual(unit["StartLimitIntervalSec"], "0")
        for_django = path.with_name("kvworker-django@.service").read_text()
        service = path.read_text().partition("[Service]")[2]
        self.assertIn(service.replace("kvcli queue work", "python manage.py kvworker"), for_django)
