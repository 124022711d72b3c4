import subprocess
import sys

from tests.references import PAGES, path_of, rewritten, wrappers
from tests.references.markdown import UNDESCRIBED

if sys.argv[1:] != ["--rewrite"]:
    sys.exit("usage: python -m tests.references --rewrite")

has_changed = False
for path in wrappers.paths():
    source = path.read_text("utf-8")
    if (text := wrappers.rewritten(path, source)) != source:
        path.write_text(text, "utf-8")
        has_changed = True
if has_changed:  # this process has imported the old docstrings
    sys.exit(subprocess.call([sys.executable, "-m", "tests.references", "--rewrite"]))

for path in map(path_of, PAGES):
    for _ in range(2):  # the second pass links to the headings that the first has added
        before = path.read_text("utf-8")
        if (text := rewritten(before)) == before:
            break
        path.write_text(text, "utf-8")
    if UNDESCRIBED in text:
        print(f"{path}: replace each {UNDESCRIBED!r}, or write the docstring that it stands for")
