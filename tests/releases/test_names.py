"""The names that the last release's user docs show still exist (`tests.releases.names`)."""

import sys
from functools import cache
from unittest.mock import patch

from twisted.trial.unittest import SynchronousTestCase

import kvtwist
from kvtwist import aio, blocking, errors
from kvtwist.client import Mirror
from kvtwist.proxies.http.consul import api
from kvtwist.proxies.redis.session import Session
from kvtwist.wire import commands
from tests.releases import LAST, RELEASES, REPOSITORY, breaks, checkout, names


@cache
def released():
    root = checkout(RELEASES[LAST])
    return names.shown(names.user_docs(root), names.code_words(root))


class Missing:
    def __get__(self, *_):
        raise AttributeError


class NameTests(SynchronousTestCase):
    maxDiff = None

    def setUp(self):
        self.pages, self.words = names.user_docs(REPOSITORY), {*names.code_words(REPOSITORY)}

    def gone(self):
        return names.gone(released(), self.pages, self.words)

    def hide(self, owner, name):
        """Deleting it would change the order of the class, and so the API reference."""
        self.enterContext(patch.object(owner, name, Missing()))

    def rename(self, page, old):
        """As ``make references`` would, after a change in the code."""
        path = f"docs/reference/{page}.md"
        self.assertIn(old, self.pages[path])
        self.pages[path] = self.pages[path].replace(old, old.replace("e", "a"))

    def test_all_exist(self):
        """Restore the name. If users gain from the break, list it in ``breaks.py``."""
        self.assertEqual(breaks.complaints(self.gone(), breaks.NAMES), [])

    def test_a_removed_name_of_each_kind_is_noticed(self):
        before = self.gone()
        self.enterContext(patch.dict(sys.modules, {"kvtwist.otel": None}))
        self.enterContext(patch.dict(vars(kvtwist)))
        vars(kvtwist).pop("otel", None)
        self.enterContext(patch.dict(vars(errors)))
        del errors.QueueEmpty
        self.hide(blocking.Client, "touch")
        self.hide(Mirror, "is_in_sync")
        self.patch(aio.Client, "get", lambda self, key: None)
        self.rename("kvcli", "`delete ")
        self.rename("kvcli", "--keep-ttl")
        self.rename("kvcli", "`deleted`")
        self.rename("configuration", "`--key-bytes-max=`")
        self.rename("configuration", "`--datacenter=`")
        self.rename("configuration", "`replicas`")
        self.rename("metrics", "`/metrics`")
        self.rename("metrics", "`kvtwist_queue_jobs`")
        self.rename("metrics", "`compiled`")
        self.words -= {"KVTWIST_CERT", "IGNORE_EXCEPTIONS", "on_commit", "--backend", "key_count"}
        self.patch(names, "COMMANDS", [each for each in commands.COMMANDS if each != commands.Wait])
        self.patch(commands.Put, "arguments", [])
        self.patch(commands.Get, "response", [])
        self.patch(api, "_GET_PARAMETERS", ())
        self.patch(Session, "command", lambda *_: [b"get"])
        wanted = {
            *("kvtwist.otel", "kvtwist.errors.QueueEmpty", "kvtwist.blocking.Client.touch"),
            *("kvtwist.client.Mirror.is_in_sync", "kvtwist.aio.Client.get(consistency)"),
            *("kvcli delete", "kvcli cas --keep-ttl", "JSON delete deleted"),
            *("kvnode --key-bytes-max", "kvhttp --datacenter", "setting replicas"),
            *("route /metrics", "metric kvtwist_queue_jobs", "metric kvtwist_build_info compiled"),
            *("word KVTWIST_CERT", "word IGNORE_EXCEPTIONS", "word on_commit", "word --backend"),
            *("JSON status key_count", "wire Wait", "wire Put argument ttl_ms"),
            *("wire Get answer version", "route GET /v1/kv/ recurse", "Redis APPEND"),
        }
        self.assertEqual(wanted - (self.gone() - before), set())


class BreakTests(SynchronousTestCase):
    def test_a_break_is_listed_and_has_its_step(self):
        for name, step in (
            ("kvcli du --depth", "Remove `--depth`."),
            ("kvtwist.aio.Client.get(consistency)", "`get(consistency=)` is gone."),
            ("docs/guides/locks.md", "See [locks](docs/guides/locks.md#fences)."),
        ):
            self.assertEqual(breaks.complaints({name}, [name], step), [])
            for broken, listed, steps, complaint in (
                ({name}, [], step, "not in breaks.py"),
                (set(), [name], step, "not broken"),
                ({name}, [name], "`--depth-max`, inconsistency, locks", "does not name"),
            ):
                self.assertIn(complaint, *breaks.complaints(broken, listed, steps))

    def test_only_the_steps_of_the_head_version_count(self):
        text = "### Before you upgrade\n\n`--a`\n\n### New\n\n`--b`\n"
        self.patch(breaks, "changelog", lambda: {kvtwist.__version__: text, LAST: "`--c`"})
        flags = ["--a", "--b", "--c"]
        self.assertEqual([each[:3] for each in breaks.complaints(flags, flags)], flags[1:])
