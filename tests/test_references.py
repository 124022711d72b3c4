"""The reference pages agree with the code. After a change, run ``make references``."""

from __future__ import annotations

import difflib
import sys

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist import aio
from tests.references import BLOCK, BLOCKS, PAGES, path_of, rewritten, wrappers
from tests.references.docstrings import without_repeats
from tests.references.markdown import UNDESCRIBED


class ReferenceTests(SynchronousTestCase):
    """Each page is as a rewrite would leave it."""

    def assert_current(self, name):
        page = path_of(name).read_text("utf-8")
        changes = difflib.unified_diff(page.splitlines(), rewritten(page).splitlines(), n=0)
        if text := "\n".join(changes):
            self.fail(f"docs/{name}.md is out of date: run `make references`\n{text}")
        self.assertEqual([line for line in page.splitlines() if UNDESCRIBED in line], [])

    def test_configuration(self):
        self.assert_current("reference/configuration")

    def test_cli(self):
        self.assert_current("reference/kvcli")

    def test_api(self):
        self.assert_current("reference/api")

    def test_an_edited_description_is_restored(self):
        page = path_of("reference/api").read_text("utf-8")
        for words in ("replacing any old value", "It is safe to retry", "loopback addresses"):
            self.assertIn(words, page)
            page = page.replace(words, "EDITED")
        self.assertFalse("EDITED" in rewritten(page))

    def test_a_typed_entry_keeps_what_differs_and_names_the_rest(self):
        plain = "List keys.\n\n:param end: the end.\n:param limit: of keys."
        self.assertEqual(
            without_repeats(plain.replace("keys", "objects"), "Client.scan", plain),
            "List objects.\n\nSee `Client.scan` for `end`.\n\n:param limit: of objects.",
        )

    def test_wrappers(self):
        for path in wrappers.paths():
            source = path.read_text("utf-8")
            if wrappers.rewritten(path, source) != source:
                self.fail(f"the docstrings in {path} are out of date: run `make references`")

    def test_a_wrapper_keeps_only_the_text_of_its_own_keywords(self):
        path = wrappers.source_of(aio.Client)
        edited = kept = path.read_text("utf-8").replace(":param cancel:", ":param cancel: EDITED")
        for words in (":param on_lost:", ":param when:", ":param peers:", "a context manager"):
            self.assertIn(words, edited)
            edited = edited.replace(words, f"{words} EDITED")
        self.assertEqual(wrappers.rewritten(path, edited), kept)

    def test_internal_methods(self):
        self.assert_current("internals/client")

    def test_events(self):
        self.assert_current("internals/events")

    def test_metrics(self):
        if sys.platform != "linux":
            raise SkipTest("two metrics of the process exist only on Linux")
        self.assert_current("reference/metrics")

    def test_no_block_is_lost(self):
        """A page that has lost its markers would agree with any code."""
        pages = "".join(path_of(name).read_text("utf-8") for name in PAGES)
        self.assertEqual({found[2].split()[0] for found in BLOCK.finditer(pages)}, {*BLOCKS})
