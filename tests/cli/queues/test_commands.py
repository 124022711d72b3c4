"""``kvcli queue``: what it prints, and which queue it means."""

import json
import os

import click
from twisted.internet.defer import fail, succeed

from kvtwist.cli import confirmation
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.queues import commands
from kvtwist.cli.shell import completions
from kvtwist.client.kv.kv import KV
from kvtwist.client.queues import inspection
from kvtwist.client.queues.managing import retry_and_cancel
from kvtwist.client.queues.model.layout import Layout, stored
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.errors import TooLarge, Unavailable
from tests.certificates import Certificates
from tests.cli.files.test_check import Terminal
from tests.cli.queues.case import QueueCommandCase
from tests.durable import DurableCluster
from tests.late_refusals import after_no_answer

HOSTILE = "\x1b[2J\u202e\r\nstate  \u2028x"
FIELDS = {"queue": "q", "prefix": ""}


class CommandTests(QueueCommandCase):
    def refuses(self, code, says, *words):
        seen, out, err = self.kvcli(*words)
        self.assertEqual((seen, out, err.count("\n")), (code, "", 1), err)
        self.assertIn(says, err)

    def test_looking(self):
        self.refuses(0, "--scan-all", "list")
        self.fill()
        before = self.versions()
        self.assertEqual(
            self.kvcli("list")[1].splitlines(),
            [
                "QUEUE  WAITING  DELAYED  RUNNING  DEAD  OLDEST",
                "q            1        1        1     1     3 s",
            ],
        )
        (figures,) = self.objects("list")
        self.assertEqual(round(figures.pop("oldest_seconds")), 3)
        self.assertEqual(figures, {**FIELDS, "waiting": 1, "delayed": 1, "running": 1, "dead": 1})
        jobs = self.objects("show", "q")
        self.assertEqual([each["id"] for each in jobs], ["running", "waiting", "delayed", "dead"])
        for each in jobs:
            self.assertEqual(self.objects("show", "q", "--state", each["id"]), [each])
            self.assertEqual(self.objects("show", "q", each["id"]), [each])
        self.assertRegex(self.kvcli("show", "q")[1], r"\ndead +dead +1  \S+Z  v +ValueError: no ")
        self.assertRegex(
            self.kvcli("show", "q", "dead")[1],
            r"^id +dead\nstate +dead\nattempts +1\n(\w+ +\S+Z\n){4}worker +\S+ \d+ \w+\n"
            r"last error +ValueError: no .*\nvalue +v\n"
            r"traceback +Traceback .*\n( {12}.*\n)+ {12}ValueError: no\n$",
        )
        self.assertEqual(self.kvcli("show", "q", "--limit=4")[2], "")
        _, out, err = self.kvcli("show", "q", "--limit=3", "--json")
        self.assertEqual((out.count("\n"), "more jobs follow the first 3" in err), (3, True))
        self.assertEqual(self.versions(), before)

    def test_a_running_job(self):
        self.result(self.jobs.put("v", id="a"))
        self.result(self.result(self.jobs.take().take()).progress("3\nof 9"))
        self.cluster.run(1)
        self.assertRegex(
            self.kvcli("show", "q", "--state=running")[1],
            rf"ERROR  STARTED +WORKER +PROGRESS\na .* v +\S+Z  \S+ {os.getpid()} \w+  3\\nof 9\n",
        )
        self.assertIn("LAST ERROR\n", self.kvcli("show", "q")[1])
        self.assertIn("\nprogress    3\\nof 9\n", self.kvcli("show", "q", "a")[1])
        self.assertEqual(self.objects("show", "q", "a")[0]["progress"], "3\nof 9")

    def test_a_job_with_a_result_is_known_to_be_done(self):
        self.result(self.jobs.put("v", id="a"))
        self.result(self.result(self.jobs.take().take()).done(result=""))
        for command in ("show", "retry", "cancel"):
            self.refuses(1, "it is done, and its result is stored", command, "q", "a")
            self.refuses(1, "it may be done", command, "q", "b")

    def test_put(self):
        code, out, err = self.kvcli("put", "q", "-", stdin=b"\xff\n")
        self.assertEqual((code, "'q' is new" in err), (0, True))
        self.assertEqual(self.result(self.jobs.show(out.strip())).value, b"\xff\n")
        self.assertEqual(self.kvcli("put", "q", "-5", "--id=7", "--delay=1h"), (0, "7\n", ""))
        code, _, err = self.kvcli("put", "q", "other", "--id=7")
        self.assertEqual((code, "a job with another value has the id" in err), (3, True))
        self.assertEqual(
            self.objects("put", "q", "-5", "--id=7", "--delay=0"),
            [{**FIELDS, "id": "7", "added": False, "new_queue": False}],
        )
        self.assertEqual(self.result(self.jobs.show("7"))[1:3], ("delayed", b"-5"))

    def test_cancel_all(self):
        self.fill()
        self.result(self.client.queue("q2").put("v"))
        for number in range(40):
            self.result(self.jobs.put("v", id=f"job-{number}"))
        self.assertEqual(
            self.kvcli("cancel", "q", "--all", "--yes"), (0, "44 jobs cancelled\n", "")
        )
        self.assertEqual(self.result(self.jobs.list()), [])
        self.assertEqual(
            self.objects("cancel", "q", "--all", "--yes"), [{**FIELDS, "cancelled": 0}]
        )
        self.assertEqual(self.result(self.client.queue("q2").count()), 1)
        self.refuses(1, "no queue", "cancel", "other", "--all", "--yes")

    def test_cancel_all_needs_yes(self):
        self.fill()
        for state in ((), ("--state=dead",)):
            with self.assertRaises(click.ClickException) as caught:
                self.kvcli("cancel", "q", "--all", *state, stdin=b"y\n")
            self.assertIn("add --yes", str(caught.exception))
        self.assertEqual(len(self.result(self.jobs.list())), 4)

    def test_cancel_all_asks(self):
        self.fill()
        questions = []
        self.patch(confirmation, "_can_ask", lambda: True)
        self.patch(confirmation, "_ask", questions.append)
        self.assertEqual(self.kvcli("cancel", "q", "--all")[0], 1)
        (question,) = questions
        self.assertIn("Cancel 3 jobs and 1 dead letter of the queue 'q' in cluster", question)
        self.assertEqual(len(self.result(self.jobs.list())), 4)

    def ids(self, *words):
        return [each["id"] for each in self.objects("show", "q", *words)]

    def test_cancel_dead_letters(self):
        self.fill()
        questions = []
        self.patch(confirmation, "_can_ask", lambda: True)
        self.patch(confirmation, "_ask", lambda question: not questions.append(question))
        self.refuses(2, "--state chooses among jobs", "cancel", "q", "waiting", "--state=dead")
        with self.assertRaises(click.BadParameter):
            self.kvcli("cancel", "q", "--all", "--state=waiting")
        self.assertEqual(
            self.kvcli("cancel", "q", "--all", "--state=dead"), (0, "1 job cancelled\n", "")
        )
        self.assertIn("Cancel 1 dead letter of the queue 'q' in cluster", *questions)
        self.assertEqual(self.ids(), ["running", "waiting", "delayed"])

    def test_cancel_dead_letters_spares_retried_jobs(self):
        for job_id in ("old", "dies again", "retried"):
            self.dead_letter(job_id)
        value_sizes = retry_and_cancel._value_sizes

        async def after_the_listing(*arguments):
            await self.jobs.retry("dies again")
            async with self.jobs.take() as job:
                await job.fail("again")
            await self.jobs.retry("retried")
            return await value_sizes(*arguments)

        self.patch(retry_and_cancel, "_value_sizes", after_the_listing)
        self.assertEqual(
            self.objects("cancel", "q", "--all", "--yes", "--state=dead")[0]["cancelled"], 1
        )
        self.assertEqual(self.ids(), ["retried", "dies again"])

    def test_reverse(self):
        self.dead_letter("first")
        self.fill()
        forwards = self.objects("show", "q")
        for keys in (1, 2, 3, 1000):
            self.patch(inspection, "PAGE_KEYS", keys)
            self.assertEqual(self.objects("show", "q", "--reverse"), forwards[::-1])
        self.assertEqual(self.ids("--reverse", "--state=dead", "--limit=1"), ["dead"])
        self.assertEqual(self.ids("--reverse", "--state=waiting"), ["waiting"])
        self.refuses(2, "--reverse orders a list", "show", "q", "dead", "--reverse")

    def test_reverse_reads_only_the_end(self):
        ids = self.result(self.client.batch(*(self.jobs.enqueue("v") for _ in range(50))))
        self.patch(inspection, "PAGE_KEYS", 5)
        read, whole_entries = [], Layout.whole_entries
        self.patch(Layout, "whole_entries", lambda *a: read.extend(a[1]) or whole_entries(*a))
        self.assertEqual(self.ids("--reverse", "--limit=2"), [ids[-1], ids[-2]])
        self.assertEqual(len(read), 5)

    def test_cancel_all_fails_halfway(self):
        """Exit code 3 would say that nothing was changed."""
        self.fill()
        batch = KV.batch

        def batch_or_fail(kv, *deletes, **options):
            if any(each.key.endswith(stored("dead")) for each in deletes):
                return fail(Unavailable("no leader"))
            return batch(kv, *deletes, **options)

        self.patch(KV, "batch", batch_or_fail)
        self.patch(retry_and_cancel, "CANCELS_AT_ONCE", 3)
        self.refuses(5, "at least 3 jobs were cancelled", "cancel", "q", "--all", "--yes")
        self.refuses(3, "no leader", "cancel", "q", "--all", "--yes")

    def refuse_late(self, is_applied=False, then=None):
        """The next batch is too large, after an attempt without an answer."""
        batch = KV.batch

        def refused(*arguments, **options):
            self.patch(KV, "batch", then or batch)
            first = batch(*arguments, **options) if is_applied else succeed(None)
            return first.addCallback(lambda _: fail(after_no_answer(TooLarge("too many"))))

        self.patch(KV, "batch", refused)

    def test_cancel_all_after_a_late_refusal(self):
        self.fill()
        self.refuse_late()
        self.assertEqual(self.kvcli("cancel", "q", "--all", "--yes"), (0, "4 jobs cancelled\n", ""))
        self.assertEqual(self.result(self.jobs.list()), [])

    def test_cancel_all_whose_unanswered_attempt_was_applied(self):
        self.fill()
        self.refuse_late(is_applied=True)
        self.patch(retry_and_cancel, "CANCELS_AT_ONCE", 3)
        code, out, err = self.kvcli("cancel", "q", "--all", "--yes")
        self.assertEqual((code, out, self.result(self.jobs.list())), (0, "1 job cancelled\n", []))
        self.assertIn("warning: the count may be too low", err)

    def test_cancel_all_with_an_outage_after_a_late_refusal(self):
        """Exit code 3 would say that nothing was changed."""
        self.fill()
        self.refuse_late(is_applied=True, then=lambda *_, **__: fail(Unavailable("no leader")))
        self.refuses(5, "others may remain: no leader", "cancel", "q", "--all", "--yes")

    def test_cancel_all_shows_its_progress(self):
        self.fill()
        terminal = Terminal()
        self.patch(commands, "ProgressLine", lambda _: ProgressLine(terminal))
        self.patch(retry_and_cancel, "REPORT_JOBS", 3)
        self.patch(retry_and_cancel, "CANCELS_AT_ONCE", 2)
        self.assertEqual(self.kvcli("cancel", "q", "--all", "--yes"), (0, "4 jobs cancelled\n", ""))
        self.assertRegex(
            terminal.getvalue(),
            r" 0% 0 of 3 jobs\r.* 50% 2 of 4 jobs\r\[#+\] 100% 4 of 4 jobs\r +\r$",
        )

    def test_retry_and_cancel(self):
        self.dead_letter("other")
        self.fill()
        self.assertEqual(self.kvcli("retry", "q", "dead"), (0, "", ""))
        self.assertEqual(
            self.objects("retry", "q", "delayed"), [{**FIELDS, "id": "delayed", "retried": True}]
        )
        self.refuses(1, "it is waiting", "retry", "q", "dead")
        self.refuses(1, "it is running", "retry", "q", "running")
        self.assertEqual(self.kvcli("retry", "q", "--all"), (0, "1 job retried\n", ""))
        self.assertEqual(self.objects("retry", "q", "--all"), [{**FIELDS, "retried": 0}])
        for code in (0, 1):
            self.assertEqual(
                self.objects("cancel", "q", "running", code=code),
                [{**FIELDS, "id": "running", "cancelled": not code}],
            )
        self.assertEqual(self.result(self.jobs.stats())[1:5], (4, 0, 0, 0))

    def test_half_a_retry_is_not_called_not_done(self):
        async def move_once(*arguments):
            if moves:
                raise Unavailable("no leader")
            moves.append(await move(*arguments))

        self.dead_letter("a")
        self.dead_letter("b")
        moves, move = [], retry_and_cancel._move
        self.patch(retry_and_cancel, "AT_ONCE", 1)
        self.patch(retry_and_cancel, "_move", move_once)
        self.refuses(5, "were retried, and others may remain: no leader", "retry", "q", "--all")
        self.refuses(3, "no leader", "retry", "q", "--all")

    def test_mistakes(self):
        self.dead_letter("dead")
        before = self.versions()
        for command in ("show", "retry", "cancel"):
            self.refuses(1, "has no job 'x'", command, "q", "x")
            self.refuses(1, "there is no queue 'qq'", command, "qq", "dead")
        for command in ("show", "retry", "cancel", "put"):
            self.refuses(2, "cannot be called ''", command, "", "x")
            self.refuses(2, "does not begin with", command, "q", "x", "--prefix=app:")
            self.refuses(2, "would break the hash tags", command, "{q", "x", "--prefix={")
        self.refuses(2, "choose among jobs", "show", "q", "dead", "--limit=1")
        for words in (
            ("retry", "q"),
            ("retry", "q", "x", "--all"),
            ("cancel", "q", ""),
            ("show", "q", "\udcff"),
            ("put", "q", "v", "--id", "x" * 201),
            ("put", "q", "v", "--delay=never"),
            ("put", "q", "v", "--delay=9999999w"),
        ):
            self.assertRaises(click.UsageError, self.kvcli, *words)
        self.assertEqual(self.versions(), before)

    def test_texts_stay_text(self):
        self.jobs = self.client.queue(HOSTILE * 20, attempts_max=1)
        self.dead_letter(HOSTILE, HOSTILE.encode() + b"\xff" * 999, f"\ud800{HOSTILE * 20}")
        for words, count, is_cut in (
            (("list",), 2, True),
            (("show", HOSTILE * 20), 2, True),
            (("show", HOSTILE * 20, HOSTILE), 10, False),
            (("put", HOSTILE * 20, "", "--id", HOSTILE + "2"), 1, False),
        ):
            lines = self.kvcli(*words)[1].splitlines()
            fields = [each for each in lines if not each.startswith(("traceback", " " * 12))]
            self.assertEqual((len(fields), all(map(str.isprintable, lines))), (count, True))
            self.assertEqual(fields[-1].count("...") > 0 and len(fields[-1]) < 200, is_cut)
        (job,) = self.objects("show", HOSTILE * 20, "--state=dead")
        self.assertEqual((job["id"], "value_base64" in job), (HOSTILE, True))
        self.assertIn(f"\\ud800{HOSTILE}", job["error"])

    def test_damaged_notes(self):
        self.dead_letter("x")
        (key,) = (each for each in self.versions() if each.endswith(b":note"))
        for time in (float("nan"), float("inf"), -1e18, 1e300):
            self.put(key, json.dumps({"put_at": time, "failed_at": time, "worker": "\udc00"}))
            self.assertRegex(self.kvcli("show", "q", "x")[1], r"\nput +-\n")
            self.assertIsNone(self.objects("show", "q")[0]["failed_at"])
        self.result(self.jobs.put("", id="late", delay_seconds=10**12))
        self.assertIn("after 9999", self.kvcli("show", "q")[1])

    def test_each_listed_name_works(self):
        names = [(b"app:", b"mail"), (b"{t}:", b"{u}"), (b"", b"a}:a"), (b"\xff", b"\xfe")]
        for prefix, name in names:
            self.result(self.client.with_prefix(prefix).queue(name).put("", id="x"))
        self.result(self.client.delete_prefix(INDEX_PREFIX + b"app:"))  # as after 30 days
        for junk in ("x:kvtwist-queue{}:", "{}x:kvtwist-queue{x}:", "app:mail:kvtwist-queue{no}:"):
            self.put(INDEX_PREFIX + junk.encode(), "")
        self.assertEqual([len(self.objects("list", *e)) for e in ([], ["--scan-all"])], [3, 4])
        for prefix, name in names:
            listed = os.fsdecode(prefix + name)
            self.assertEqual(self.kvcli("put", listed, "", "--id=y"), (0, "y\n", ""))
            self.assertEqual(self.kvcli("cancel", listed, "x"), (0, "", ""))
            jobs = self.result(self.client.with_prefix(prefix).queue(name).list())
            self.assertEqual([each.id for each in jobs], ["y"])

    def test_twins(self):
        self.result(self.client.with_prefix("app:").queue("mail").put("view"))
        self.refuses(1, "with the prefix ''", "show", "app:mail", "--prefix=")
        self.assertIn("is new", self.kvcli("put", "app:mail", "plain", "--prefix=")[2])
        self.assertEqual([each["prefix"] for each in self.objects("list")], ["", "app:"])
        self.assertRegex(self.kvcli("list")[1], r"PREFIX\napp:mail .* s\napp:mail .* app:\n")
        self.refuses(2, "add --prefix='' or --prefix='app:'", "put", "app:mail", "v")
        for prefix, value in (("", "plain"), ("app:", "view")):
            (job,) = self.objects("show", "app:mail", "--prefix", prefix)
            self.assertEqual(job["value"], value)

    def test_a_dropped_queue_is_not_listed(self):
        self.dead_letter("x")
        self.result(self.client.delete_prefix("q:", helper_keys=True))
        self.assertEqual((self.objects("list"), self.result(self.client.count())), ([], 0))

    def test_an_empty_queue_is_listed(self):
        self.dead_letter("x")
        self.result(self.jobs.cancel("x"))
        self.assertRegex(self.kvcli("list")[1], r"\nq( +0){4} +-\n")
        self.refuses(0, "no jobs", "show", "q")
        self.result(self.client.delete_prefix("kvtwist-index:q:kvtwist-queue{"))
        self.assertEqual(self.objects("list"), [])

    def test_limited_certificate(self):
        self.cluster = DurableCluster(1, 4)
        certificates = self.cluster.certificates = Certificates()
        self.cluster.start_node(1)
        self.cluster.run(2)
        for name in ("app:a", "app:b", "other", "shared:c"):
            self.result(self.cluster.client().queue(name).put(""))
        self.client = self.cluster.client(cert=certificates.client((b"shared:",), (b"app:",)))
        for words, names in (
            ((), ["app:a", "app:b", "shared:c"]),
            (("s", "--scan-all"), ["shared:c"]),
            (("app:b",), ["app:b"]),
        ):
            self.assertEqual([each["queue"] for each in self.objects("list", *words)], names)
        self.assertEqual(self.kvcli("put", "app:a", "", "--id=x"), (0, "x\n", ""))
        self.refuses(4, "may read keys with the prefix", "list", "other")
        self.refuses(4, "may write keys with the prefix", "put", "shared:c", "")

    def test_completion(self):
        self.assertEqual(completions("queue ", "c"), ["cancel "])
        self.assertEqual(completions("queue show q --state ", "de"), ["delayed ", "dead "])
        self.assertEqual(completions("queue retry q ", "--a"), ["--all "])
