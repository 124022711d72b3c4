import sys

from tests.references import PAGES, path_of, rewritten
from tests.references.markdown import UNDESCRIBED

if sys.argv[1:] != ["--rewrite"]:
    sys.exit("usage: python -m tests.references --rewrite")
for path in map(path_of, PAGES):
    text = rewritten(path.read_text("utf-8"))
    path.write_text(text, "utf-8")
    if UNDESCRIBED in text:
        print(f"{path}: replace each {UNDESCRIBED!r}")
