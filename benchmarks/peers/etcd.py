"""Three members of etcd, and load generators with its Go client."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from harness.databases import check_etcd, start_etcd
from harness.generator import Generator
from harness.script import Failed
from kvtwist.testing.processes import Processes
from tests.processes.databases import EtcdMembers

_GOCODE = Path("/usr/share/gocode")
"""The directory of Go libraries in Debian."""


def start(stack: ExitStack) -> EtcdMembers:
    return start_etcd(stack.enter_context(closing(Processes(nodes=0))))


def build(stack: ExitStack) -> str:
    """Build ``etcdload`` from the installed sources, and return its path.

    :raises Failed: something is not installed, or the build fails.
    """
    check_etcd()
    has_client = (_GOCODE / "src/go.etcd.io/etcd/clientv3").is_dir()
    if not (has_client and shutil.which("go")):
        raise Failed("install golang-go and golang-etcd-server-dev (Debian)")
    program = f"{stack.enter_context(tempfile.TemporaryDirectory(prefix='kvtwist-'))}/etcdload"
    offline = {"GO111MODULE": "off", "GOPATH": str(_GOCODE), "GOTOOLCHAIN": "local", "GOFLAGS": ""}
    command = ("go", "build", "-o", program, str(Path(__file__).with_name("etcdload.go")))
    if subprocess.run(command, env=os.environ | offline, check=False).returncode:
        raise Failed("cannot build the Go client of etcd")
    return program


def load(stack: ExitStack, program: str, way: str, ports: Sequence[int], keys: int) -> Generator:
    """Start a load generator.

    :param way: ``all`` uses all members in turns, ``leader`` only the leader.
    """
    command = (program, way, str(keys), *(f"127.0.0.1:{port}" for port in ports))
    return stack.enter_context(closing(Generator("etcdload", command)))
