"""What worked in the last release as its user docs show, and deliberately does not work today.

The tests check that each entry really is broken, and that the upgrade steps of the changelog's
head version name it. Empty both lists when you pin a release.
"""

import re

from kvtwist import __version__
from tests.releases import changelog

NAMES = (
    "kvcli import --strict",
    "word --strict",
    "variable KVTWIST_REQUIRE_TEST_CLUSTER",
    "word KVTWIST_REQUIRE_TEST_CLUSTER",
)
"""As `tests.releases.test_names` prints them, such as ``"kvcli du --depth"``."""
EXAMPLES = ("docs/guides/django-tasks.md",)
"""Pages and files whose examples fail, such as ``"docs/guides/locks.md"``."""


def complaints(broken, listed, steps=None):
    """What is wrong with the breaks that are *listed*, if those that are found are *broken*.

    :param steps: the upgrade steps, which need the last word of each break.
    """
    if steps is None:
        steps = changelog()[__version__].partition("\n### New\n")[0]
    found = [f"{each}: is broken, but not in breaks.py" for each in sorted({*broken} - {*listed})]
    for each in listed:
        word = re.findall(r"[\w-]+(?:\.(?:md|py|tac|ini)$)?", each)[-1]
        if each not in broken:
            found.append(f"{each}: is in breaks.py, but not broken")
        elif not re.search(rf"(?<![\w-]){re.escape(word)}(?![\w-])", steps):
            found.append(f"{each}: the changelog does not name {word}")
    return found
