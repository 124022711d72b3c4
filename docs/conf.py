"""Sphinx's settings for `make docs`. The source directory is the whole checkout."""

import re
from pathlib import Path

from kvtwist import __version__

project = "kvtwist"
html_title = f"kvtwist {__version__}"
html_theme = "furo"
html_show_copyright = False
html_static_path = ["site.css"]
html_css_files = ["site.css"]

extensions = ["myst_parser", "sphinx_copybutton"]
copybutton_exclude = ".gp, .go"  # the prompts and the output of a console
myst_heading_anchors = 3
smartquotes = False  # it would turn --peers into a dash and "peers"

root_doc = "README"
include_patterns = ["*.md", "docs/**.md"]
exclude_patterns = [".*", "build", "dist", "kvtwist", "tests"]


def add_navigation(app, docname, source):
    """Make the sidebar from the contents page, so that there is only one list of pages.

    Sphinx warns of a page that the sidebar lacks, and that fails the build. The internals are
    exempt if CONTRIBUTING.md links to them.
    """
    if docname == "ARCHITECTURE" or docname.startswith("docs/internals/"):
        if f"]({docname}.md)" in Path(app.srcdir, "CONTRIBUTING.md").read_text("utf-8"):
            app.env.metadata[docname]["orphan"] = True
        return
    if docname != root_doc:
        return
    source[0] += "\n```{toctree}\n:hidden:\nContents <docs/README>\n```\n"
    for section in Path(__file__).with_name("README.md").read_text("utf-8").split("\n## ")[1:]:
        caption = section.partition("\n")[0]
        pages = "".join(f"docs/{page}\n" for page in re.findall(r"\]\(([^)]*)\.md\)", section))
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n{pages}```\n"


def add_index(app, error):
    """Web servers look for index.html."""
    if error is None:
        Path(app.outdir, "index.html").write_bytes(Path(app.outdir, "README.html").read_bytes())


def setup(app):
    app.connect("source-read", add_navigation)
    app.connect("build-finished", add_index)
