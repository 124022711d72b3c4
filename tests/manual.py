"""The shell commands of the manual's pages, for tests that run them as printed."""

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[1] / "docs"


def block(page, text):
    """The one code block of *page* that contains *text*."""
    blocks = re.findall(r"^```\w+\n(.*?)^```", (DOCS / page).read_text(), re.S | re.M)
    (found,) = (each for each in blocks if text in each)
    return found


def blocks_by_section(docs=DOCS):
    """The blocks of systemd.md that are marked ``sh``. They run on the operator's machine."""
    return {
        section.partition("\n")[0]: blocks
        for section in (docs / "operations/systemd.md").read_text().split("\n## ")
        if (blocks := re.findall(r"```sh\n(.*?)```", section, re.S))
    }
