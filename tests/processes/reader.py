"""Tries every example in a Markdown document, from top to bottom.

The language of a block decides what happens:

* ``sh``: commands, which must succeed.
* ``console``: commands after ``$``, with their output. In the output, ``...`` stands for any text,
  and a number for any number. A command may fail only if the document shows its error.
* ``python``: a complete program, which must print something. It is saved under the last file name
  in backquotes before it. It runs, unless another block runs or imports it.
* ``text`` and ``yaml``: nothing to try.

All commands run in one directory, which looks like a fresh checkout with kvtwist installed. They
use one terminal. A command that starts nodes keeps its terminal; the next command waits until the
cluster is available, and uses a new terminal. If it needs a port that is taken, the nodes of
earlier sections (``##``) are stopped with Ctrl-C before.

A page may assume things that it must not make itself: a cluster, a project, an accident. Its file
of the same name in ``staging/`` provides them. The blocks under a heading there run before those
under the same heading of the page, and the blocks under "After" and that heading run after them.
Most pages need only `LOCAL_CLUSTER`, which runs unless the page or its staging starts nodes.

    python -m tests.processes.reader README.md [RELEASE]

With the directory of a release, its manual, examples and staging run on today's package.
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import signal
import socket
import struct
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from itertools import groupby
from pathlib import Path
from shlex import quote

from tests.processes.nodes import CHECKOUT, Program

COMMAND_SECONDS_MAX = 60.0
PROXY_PORTS = {6379, 8500}

STAGING = "tests/processes/staging"
LOCAL_CLUSTER = """```sh
kvcli local 3
export KVTWIST_PEERS=:8001,:8002,:8003
```
"""

LOCAL = re.compile(r"\bkvcli local\b|\bmake run\b")
"""Commands that open several ports, one after the other, and then say that they are ready."""

SERVERS = re.compile(rf"\btwistd\b|{LOCAL.pattern}|-m kvtwist\b")
"""Commands that start nodes."""

INSTEAD = (
    (re.compile(r"\bmake test\b"), "make --dry-run test"),  # the tests would run this reader again
    (re.compile(r".*\bpip3? install\b.*"), "true"),  # tests/packaging tests it
    (re.compile(r".*\bgit clone\b.*"), "true"),
)
"""Commands that run in another form than they are printed."""


class ExampleError(Exception):
    """An example does not do what the document says."""


# -- what is in a document ------------------------------------------------------------------------

_FENCE = re.compile(r"```(\S*)\s*")
_FILE = re.compile(r"`([\w/-]+\.(?:py|tac))`")


@dataclass(frozen=True, slots=True)
class Block:
    """A block of code.

    :ivar place: its first line, for messages.
    :ivar section: the number of headings of level 1 and 2 before it.
    :ivar heading: the last heading before it, of any level.
    :ivar file: the last file name in the text between the previous block and this one; may be
        empty.
    """

    kind: str
    code: str
    place: str
    section: int
    heading: str
    file: str


@dataclass(frozen=True, slots=True)
class Example:
    """A command.

    :ivar output: its output in the document; ``None`` if the document does not show it.
    :ivar is_silent: whether it may print nothing.
    """

    command: str
    output: str | None = None
    is_silent: bool = True


def blocks(text: str) -> Iterator[Block]:
    """Return the blocks of code. Each heading also gives an empty ``text`` block.

    :raises ExampleError: a block has no language.
    """
    section, heading, file, before = 0, "", "", ""
    lines = enumerate(text.splitlines(), 1)
    for number, line in lines:
        if (fence := _FENCE.fullmatch(line)) is not None:
            if fence[1] not in ("console", "python", "sh", "text", "yaml"):
                raise ExampleError(
                    f"line {number}: write after ``` sh, console, python, text or yaml"
                )
            code = []
            for _, inside in lines:
                if inside == "```":
                    break
                code.append(f"{inside}\n")
            yield Block(fence[1], "".join(code), f"line {number}", section, heading, file)
            file = ""
        elif line.startswith("    ") and not before.strip():
            raise ExampleError(f"line {number}: put this code between ```, and say what it is")
        elif found := re.match(r"(#+) (.*)", line):
            section, heading = section + (len(found[1]) <= 2), found[2]
            yield Block("text", "", f"line {number}", section, heading, "")
        elif names := _FILE.findall(line):
            file = names[-1]
        before = line


def staged(text: str, staging: str) -> Iterator[Block]:
    """Return the blocks of a page, and those of its staging between them.

    :raises ExampleError: the staging has a heading that the page lacks.
    """
    left: dict[str, list[Block]] = {}
    for block in blocks(staging):
        left.setdefault(block.heading, []).append(replace(block, place=f"staging, {block.place}"))
    yield from left.pop("", ())
    for (section, heading), own in groupby(blocks(text), lambda each: (each.section, each.heading)):
        for block in (*left.pop(heading, ()), *own, *left.pop(f"After {heading}", ())):
            yield replace(block, section=section)
    if left:
        raise ExampleError(f"the staging needs the heading {min(left)!r}")


def staging_of(page: Path, root: Path = CHECKOUT) -> str:
    """Return what runs beside the examples of *page*."""
    own = root / STAGING / page.name
    staging = own.read_text() if own.exists() else ""
    scripts = (each.code for each in staged(page.read_text(), staging) if each.kind == "sh")
    return staging if any(map(SERVERS.search, scripts)) else LOCAL_CLUSTER + staging


def ports_of(text: str) -> set[int]:
    """Return the ports of all addresses in a document."""
    return {int(port) for port in re.findall(r":(\d{4,5})\b", text)}


def examples(block: Block) -> Iterator[Example]:
    """Return the commands of a ``sh`` or ``console`` block."""
    code = block.code.replace("\\\n> ", "").replace("\\\n", "")
    if block.kind == "console":
        said, *commands = re.split(r"^\$ ", code, flags=re.MULTILINE)
        if said:
            raise ExampleError(f"no command behind $ stands before {said!r}")
        for each in commands:
            command, _, output = each.partition("\n")
            yield Example(command, output)
    elif SERVERS.search(code):
        yield from map(Example, filter(str.strip, code.splitlines()))
    else:
        yield Example(f"set -e\n{code}set +e")


def is_shown(expected: str, printed: str) -> bool:
    """Return whether a document may show *expected* for the output *printed*."""
    pattern = re.escape(expected.strip())
    for shown, stands_for in (
        (r"\d(?:[\d,]|\\\.(?=\d))*", r"\d[\d,.]*"),
        (r"\\\.\\\.\\\.", r"[\s\S]*"),
        (r"(?:\\\s)+", r"\s+"),
    ):
        pattern = re.sub(shown, stands_for.replace("\\", r"\\"), pattern)
    return re.fullmatch(pattern, printed.strip()) is not None


# -- the reader -----------------------------------------------------------------------------------


class Reader:
    """Tries the examples of *text*.

    :raises ExampleError: a block has no language.
    """

    def __init__(self, text: str, staging: str = "", root: Path = CHECKOUT) -> None:
        self._blocks = [*staged(text, staging)]
        self._temporary = tempfile.TemporaryDirectory(prefix="kvtwist-reader-")
        self._top = Path(self._temporary.name)
        self._directory = self._top / "kvtwist"
        self._servers: list[tuple[int, Program]] = []
        self._ports = ports_of(text + staging)
        self._is_settled = True
        self._typed = 0
        check_out(self._directory, root)
        self._open_terminal()

    def read(self) -> None:
        """Try all examples.

        :raises ExampleError: an example does not do what the document says.
        """
        for block in self._blocks:
            try:
                for example in self._examples(block):
                    self._try(example, block.section)
            except ExampleError as error:
                raise ExampleError(f"{block.place}: {error}") from error
        self._end_servers()

    def close(self) -> None:
        """Stop all processes, and remove all files."""
        for _, server in self._servers:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.kill()
        self._temporary.cleanup()

    def _examples(self, block: Block) -> Iterator[Example]:
        if block.kind == "python":
            name = block.file or "example.py"
            path = self._directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(block.code)
            module = name.removesuffix(".py").replace("/", ".")
            use = re.compile(
                rf"\b({re.escape(name)}|from {module} import|{module}:app|(work|scope) {module})\b"
            )
            if not any(use.search(each.code) for each in self._blocks if each is not block):
                yield Example(f"python {name}", is_silent=False)
        elif block.kind not in ("text", "yaml"):
            yield from examples(block)

    def _try(self, example: Example, section: int) -> None:
        command = example.command
        for pattern, stand_in in INSTEAD:
            command = pattern.sub(stand_in, command)
        if SERVERS.search(command):
            if _listening() & {*map(int, re.findall(r"--addr=:(\d+)", command))}:
                self._end_servers(section)
            self._serve(command, section)
            return
        self._settle()
        status, printed = self._type(command)
        is_right = example.output is None or is_shown(example.output, printed)
        says_enough = printed.strip() != "" or example.is_silent
        if not is_right or not says_enough or (status and not example.output):
            raise ExampleError(f"{command}\nended with {status}, and printed:\n{printed}")

    # -- terminals ----------------------------------------------------------------------------

    def _open_terminal(self) -> None:
        """A terminal is a file with the variables that were exported in it."""
        self._terminal = self._top / f"terminal-{self._typed}"
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self._terminal.write_text(f"export PATH={quote(path)} PWD={quote(str(self._directory))}\n")

    def _start(self, command: str, then: str = "") -> Program:
        self._typed += 1
        script = f'. {self._terminal}; cd "$PWD"\n{command}\n{then}'
        return Program(("bash", "-c", script), self._top, f"{self._typed}")

    def _type(self, command: str) -> tuple[int, str]:
        """Run a command to its end. Return its exit code and output."""
        program = self._start(command, f"status=$?; export -p > {self._terminal}; exit $status")
        if not program.ends_within(COMMAND_SECONDS_MAX):
            os.killpg(program.pid, signal.SIGKILL)
            raise ExampleError(f"{command}\ndid not end, and printed:\n{program.output}")
        assert program.status is not None
        # On a terminal, these lines are one that disappears.
        return program.status, re.sub("(?m)^kvcli: not yet: .*\n", "", program.output)

    # -- nodes --------------------------------------------------------------------------------

    def _serve(self, command: str, section: int) -> None:
        """Start nodes, which keep the terminal."""
        before = _listening() & self._ports
        server = self._start(command)
        self._servers.append((section, server))
        end = time.monotonic() + COMMAND_SECONDS_MAX

        def is_serving() -> bool:
            if LOCAL.search(command):
                return "ready; Ctrl-C stops" in server.output
            return bool(_listening() & self._ports - before)

        while not is_serving():
            if server.ends_within(0.05) or time.monotonic() > end:
                raise ExampleError(f"{command}\ndoes not serve, and printed:\n{server.output}")
        self._is_settled = False
        self._open_terminal()

    def _settle(self) -> None:
        """Wait until the nodes are a cluster."""
        if self._is_settled:
            return
        peers = ",".join(f":{port}" for port in sorted(_listening() & self._ports - PROXY_PORTS))
        end = time.monotonic() + COMMAND_SECONDS_MAX
        cert = self._directory / "admin.pem"
        options = f"--cert={cert} --peers={peers}" if cert.exists() else f"--peers={peers}"
        while (said := self._type(f"kvcli {options} status"))[0]:
            if time.monotonic() > end:
                raise ExampleError(f"the cluster does not come up:\n{said[1]}")
        self._is_settled = True

    def _end_servers(self, before_section: int = sys.maxsize) -> None:
        """Press Ctrl-C in the terminals of earlier sections."""
        ending = [server for section, server in self._servers if section < before_section]
        if ending:
            self._settle()
        for server in ending:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGINT)
        for server in ending:
            if not server.ends_within(COMMAND_SECONDS_MAX) or "Traceback" in server.output:
                raise ExampleError(f"Ctrl-C does not end a server well:\n{server.output}")
        self._servers = [each for each in self._servers if each[0] >= before_section]


def check_out(directory: Path, root: Path) -> None:
    """Make a directory that looks like a checkout after ``make``, with the manual of *root*."""
    made_here = ("__pycache__", "*.egg-info", "*.kvtwist", "_trial_temp*", "build", "dist")
    made_here += ("kvtwist-[0-9]*",)  # while `make wheel` runs
    shutil.copytree(CHECKOUT, directory, ignore=shutil.ignore_patterns(".*", *made_here))
    if root != CHECKOUT:
        for name in ("docs", "examples"):
            shutil.copytree(root / name, directory / name, dirs_exist_ok=True)
    (directory / ".venv").mkdir()
    (directory / ".venv" / "bin").symlink_to(Path(sys.executable).parent)
    (directory / ".venv" / "installed").touch()


def _listening() -> set[int]:
    """Return all TCP ports on which a process listens."""
    rows = [
        line.split()
        for name in ("tcp", "tcp6")
        for line in Path("/proc/net", name).read_text().splitlines()[1:]
    ]
    return {int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == "0A"}


# -- a network of one's own -----------------------------------------------------------------------

NAMESPACES = (
    *("unshare", "--user", "--map-root-user", "--net"),
    *("--pid", "--fork", "--kill-child", "--mount-proc"),
)
"""Runs a program in new namespaces: all ports are free there, and all its processes end with it."""

_SIOCGIFFLAGS, _SIOCSIFFLAGS, _IFF_UP = 0x8913, 0x8914, 1


def _raise_loopback() -> None:
    """Start the loopback interface. In a new network it is down."""
    with socket.socket() as any_socket:
        told = fcntl.ioctl(any_socket, _SIOCGIFFLAGS, struct.pack("16s24x", b"lo"))
        name, flags = struct.unpack("16sH22x", told)
        if not flags & _IFF_UP:
            fcntl.ioctl(any_socket, _SIOCSIFFLAGS, struct.pack("16sH22x", name, flags | _IFF_UP))


def main(file: str, root: Path = CHECKOUT) -> None:
    """Read *file*. Its ports must be free."""
    _raise_loopback()
    try:
        with closing(Reader(Path(file).read_text(), staging_of(Path(file), root), root)) as reader:
            reader.read()
    except ExampleError as error:
        sys.exit(f"{file}, {error}")


if __name__ == "__main__":
    main(sys.argv[1], *map(Path, sys.argv[2:]))
