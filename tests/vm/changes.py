"""Says which virtual machines the changes since the last release need: ``make vm-parts``."""

import ast
import re
import tempfile
from pathlib import Path

from tests.releases import RELEASES, REPOSITORY, export

_ALL = (
    # what all machines run
    "docs/operations/proxies.md",
    "tests/vm/*.sh",
    "tests/vm/part.py",
    # startup and signals
    "kvtwist/**/tap.py",
    "kvtwist/daemon/**/*.py",
    "kvtwist/node/options.py",
    "kvtwist/proxies/common/options.py",
    "kvtwist/runtime/startup.py",
    "twisted/plugins/*.py",
    # probes
    "kvtwist/node/replication/readiness.py",
    "kvtwist/proxies/common/service.py",
    "kvtwist/web/node.py",
    "kvtwist/web/server.py",
)
_CONTAINERS = (*_ALL, "contrib/docker/Dockerfile*", "tests/vm/images.py")
CONCERNS = {
    "systemd": (
        *_ALL,
        "contrib/systemd/*.*",
        "docs/operations/backup.md",
        "docs/operations/systemd.md",
        "docs/operations/upgrades.md",
        "tests/vm/guest/shop/*.py",
        "tests/vm/guest/start-hosts",
        "tests/vm/systemd.py",
    ),
    "compose": (
        *_CONTAINERS,
        "contrib/docker/*.yaml",
        "docs/operations/compose.md",
        "tests/vm/compose.py",
    ),
    "kubernetes": (
        *_CONTAINERS,
        "contrib/kubernetes/*.yaml",
        "docs/operations/kubernetes.md",
        "kvtwist/workers/pid_1.py",
        "tests/vm/guest/start-kubernetes",
        "tests/vm/kubernetes.py",
    ),
}
"""The files whose change needs each part."""


def _code_of(source: str) -> str:
    """Return Python *source* without comments and docstrings, including those of constants."""
    tree = ast.parse(source)
    for node in ast.walk(tree):
        if isinstance(body := getattr(node, "body", None), list):
            body[:] = [each for each in body if not _is_docstring(each)]
    return ast.dump(tree)


def _is_docstring(statement: ast.AST) -> bool:
    return isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)


def _contents(root: Path, part: str) -> set[tuple[str, str]]:
    """The path and text of each file that concerns *part*, without prose and the image's tag."""
    found = set()
    for path in (each for pattern in CONCERNS[part] for each in root.glob(pattern)):
        text = re.sub(r"\bkvtwist:\d+\.\d+\.\d+", "kvtwist:TAG", path.read_text())
        if path.suffix == ".md":
            text = "```".join(text.split("```")[1::2])
        elif path.suffix == ".py":
            text = _code_of(text)
        found.add((path.relative_to(root).as_posix(), text))
    return found


def changed(part: str, before: Path, after: Path) -> list[str]:
    """The files that concern *part*, and differ between two checkouts."""
    return sorted({path for path, _ in _contents(before, part) ^ _contents(after, part)})


def choose_parts() -> list[str]:
    """Return the parts that the working tree needs, and print the reasons."""
    version, commit = [*RELEASES.items()][-1]
    with tempfile.TemporaryDirectory() as released:
        export(commit, Path(released))
        reasons = {part: changed(part, Path(released), REPOSITORY) for part in CONCERNS}
    for part, paths in reasons.items():
        verdict, what = ("needed", ", ".join(paths)) if paths else ("not needed", "none")
        print(f"{part} is {verdict}; its changes since {version}: {what}", flush=True)
    return [*filter(reasons.get, reasons)]


if __name__ == "__main__":
    choose_parts()
