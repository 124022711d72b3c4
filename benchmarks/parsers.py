"""Counts the instructions of our HTTP and RESP parsers, beside libraries that could replace them.

The last columns have all instructions of the process that uses the parser, for one request at a
time: a gateway to etcd for a get, and the Redis proxy for a ``SET``.
"""

from __future__ import annotations

import argparse
import importlib
import importlib.util
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from twisted.internet.testing import StringTransport

from harness.databases import start_etcd
from harness.machine import facts
from harness.script import Failed, script
from kvtwist.blocking import Client
from kvtwist.gateway.engines.etcd.connection import HttpConnection
from kvtwist.proxies.redis.resp import Parser
from kvtwist.testing.processes import TWISTD, Processes, Program, free_ports
from tests.processes.databases import Gateways

REQUESTS = 300
START_SECONDS_MAX = 600
VALUE = b"v" * 100
SET = b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$100\r\n%s\r\n" % VALUE
BODY = bytes(400)
ANSWER = (
    b"HTTP/1.1 200 OK\r\n"
    b"Access-Control-Allow-Headers: accept, content-type, authorization\r\n"
    b"Access-Control-Allow-Methods: POST, GET, OPTIONS, PUT, DELETE\r\n"
    b"Access-Control-Allow-Origin: *\r\n"
    b"Content-Type: application/json\r\n"
    b"Grpc-Metadata-Content-Type: application/grpc\r\n"
    b"Date: Thu, 01 Jan 2026 00:00:00 GMT\r\n"
    b"Content-Length: 400\r\n\r\n" + BODY
)
"""With the headers of etcd 3.4."""
CALLGRIND = (
    *("env", "PYTHONHASHSEED=0", "valgrind", "--quiet", "--tool=callgrind"),
    *("--instr-atstart=no", "--callgrind-out-file=counts-%p"),
)

Work = Callable[[], object]


def own_http() -> Work:
    connection, transport = HttpConnection(None, "etcd"), StringTransport()
    connection.transport = transport

    def exchange() -> None:
        head = f"POST /v3/kv/txn HTTP/1.1\r\nHost: etcd\r\nContent-Length: {len(BODY)}\r\n\r\n"
        asking = connection.request(head.encode() + BODY)
        connection.dataReceived(ANSWER)
        assert asking.called

    return exchange


def h11_http() -> Work:
    h11 = importlib.import_module("h11")
    connection = h11.Connection(h11.CLIENT)

    def exchange() -> None:
        headers = [("Host", "etcd"), ("Content-Length", f"{len(BODY)}")]
        connection.send(h11.Request(method="POST", target="/v3/kv/txn", headers=headers))
        connection.send(h11.Data(data=BODY))
        connection.send(h11.EndOfMessage())
        connection.receive_data(ANSWER)
        while type(connection.next_event()) is not h11.EndOfMessage:
            pass
        connection.start_next_cycle()

    return exchange


def own_resp() -> Work:
    parser = Parser(1 << 20)

    def parse() -> None:
        parser.feed(SET)
        assert parser.next()

    return parse


def hiredis_resp() -> Work:
    reader = importlib.import_module("hiredis").Reader()

    def parse() -> None:
        reader.feed(SET)
        assert reader.gets()

    return parse


PARSERS = {each.__name__: each for each in (own_http, h11_http, own_resp, hiredis_resp)}


def control(pid: int, option: str) -> None:
    subprocess.run(("callgrind_control", option, f"{pid}"), check=True, capture_output=True)


def count(pid: int, directory: Path, work: Work, times: int = REQUESTS) -> float:
    """Thousands of instructions that the process *pid* needs for one *work*."""
    for _ in range(20):
        work()
    control(pid, "--instr=on")
    for _ in range(times):
        work()
    control(pid, "--dump")
    (total,) = re.findall(r"(?m)^summary: (\d+)", (directory / f"counts-{pid}.1").read_text())
    return int(total) / times / 1000


def of_parser(processes: Processes, name: str) -> float:
    command = (*CALLGRIND, sys.executable, os.path.abspath(__file__), "--once", name)
    done = subprocess.run(command, cwd=processes.directory, check=True, stdout=subprocess.PIPE)
    return float(done.stdout)


def of_programs(processes: Processes) -> tuple[float, float]:
    """Of a gateway, and of a proxy in front of another one."""
    url, (port, proxy_port) = start_etcd(processes, 1).url, free_ports(2)

    def start(name: str, *options: str) -> Program:
        program = processes.run((*CALLGRIND, *TWISTD, "-n", name, *options), name)
        deadline = time.monotonic() + START_SECONDS_MAX
        while not re.search("bootstrapped cluster|serving Redis", program.output):
            if program.ends_within(0.5) or time.monotonic() > deadline:
                raise Failed(f"{name} has not started:\n{program.output}")
        return program

    gateway = start("kvnode", "--id=gate", f"--addr=:{port}", f"--engine={url}")
    with Client(f":{port}", timeout_seconds=60) as client:
        client.put("key", VALUE)
        get = count(gateway.pid, processes.directory, lambda: client.get("key"))
    gateway.kill()

    behind = f"--peers={Gateways(processes, url, 1).peers[0]}"
    proxy = start("kvredis", f"--addr=:{proxy_port}", behind, "--timeout=60")
    with socket.create_connection(("127.0.0.1", proxy_port), timeout=60) as connection:

        def put() -> None:
            connection.sendall(SET)
            if (reply := connection.recv(1000)) != b"+OK\r\n":
                raise Failed(f"the proxy has answered {reply!r}")

        return get, count(proxy.pid, processes.directory, put)


def main() -> None:
    parser = argparse.ArgumentParser(description="Instructions of our parsers, and of libraries")
    parser.add_argument("--once", choices=PARSERS, help=argparse.SUPPRESS)
    if name := parser.parse_args().once:
        print(count(os.getpid(), Path(), PARSERS[name](), 10 * REQUESTS))
        return
    if not shutil.which("valgrind"):
        print("not measured: this needs valgrind")
        return
    about, processes = facts("etcd"), Processes(nodes=0)
    try:
        print(f"{'1,000 instr.':<16}{'ours':>8}{'library':>9}{'request':>9}{'change':>9}")
        rows = zip(("http", "resp"), ("h11", "hiredis"), of_programs(processes), strict=True)
        for kind, library, whole in rows:
            if importlib.util.find_spec(library) is None:
                print(f"without {library}: pip install {library}")
                continue
            ours, theirs = (of_parser(processes, f"{each}_{kind}") for each in ("own", library))
            change = f"{(theirs - ours) / whole:+.0%}"
            print(f"{f'{kind}, {library}':<16}{ours:>8.0f}{theirs:>9.0f}{whole:>9.0f}{change:>9}")
        print(about)
    finally:
        processes.close()


if __name__ == "__main__":
    with script():
        main()
