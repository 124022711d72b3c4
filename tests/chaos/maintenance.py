"""Restarts three real nodes in turn under load, and replaces one, looking only at the probe.

    python -m tests.chaos.maintenance [--groups one] [--mib 500] [--sessions N] [--upgrade]

While a node is away, so much is written that it replays the log for long, or needs a snapshot.
The next node stops as soon as all pass the probe.
The run exits with 1 if a call fails, or a lock or a write is lost.
``--probe=/health/ready`` shows what happens with the probe for load balancers.
"""

import argparse
import logging
import os
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from signal import SIGTERM
from threading import Event
from urllib.request import urlopen

from kvtwist.blocking import Client
from kvtwist.errors import KvtwistError
from kvtwist.testing.processes import TWISTD, Processes, free_ports
from tests.releases import of_last

LOCKS = 32
WRITERS = 4
VALUES_PER_MIB = 16
AWAY_MIB = 24
WAIT_SECONDS_MAX = 600


class Nodes(Processes):
    def __init__(self, groups, probe):
        super().__init__(3)
        self._groups, self._probe, self._http_ports = groups, probe, free_ports(3)

    def launch(self, number, *options, twistd=TWISTD):
        self.options = f"--http=:{self._http_ports[number - 1]}", f"--groups={self._groups}"
        command = (*twistd, *self.command(number)[len(TWISTD) :], *options)
        self.nodes[number] = self.run(command, f"node-{number}")

    def stop(self, number):
        self.nodes[number].signal(SIGTERM)
        self.nodes[number].wait()

    def wait(self, what):
        began = time.monotonic()
        while not all(map(self._passes, self._http_ports)):
            has_ended = any(each.status is not None for each in self.nodes.values())
            if has_ended or time.monotonic() - began > WAIT_SECONDS_MAX:
                logs = (each.output for each in self.nodes.values())
                sys.exit("\n".join((*logs, f"{what}: the probe does not pass")))
            time.sleep(0.1)
        print(f"{what}: the probe passes after {time.monotonic() - began:.1f} s", flush=True)

    def _passes(self, port):
        try:
            with urlopen(f"http://127.0.0.1:{port}{self._probe}", timeout=2):
                return True
        except OSError:
            return False


def fill(kv, mib, prefix):
    for at in range(mib):
        keys = (f"{prefix}{at}:{each}" for each in range(VALUES_PER_MIB))
        kv.put_many({key: os.urandom((1 << 20) // VALUES_PER_MIB) for key in keys})


def fill_sessions(kv, count):
    def put(first):
        numbers = range(first, min(count, first + 1000))
        kv.put_many({f"session:{each}": os.urandom(200) for each in numbers}, ttl_seconds=86400)

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(put, range(0, count, 1000)))


@contextmanager
def load(kv, wrong):
    """Hold locks, and write and read, with the default timeout and TTL."""
    over, seconds = Event(), []

    def hold(number):
        try:
            with kv.lock(f"lock:{number}") as held:
                over.wait()
                kv.put(f"fenced:{number}", "", held=held)
        except KvtwistError as error:
            wrong.append(repr(error))

    def write(number):
        for turn in count():
            if over.wait(0.02):
                return
            key, began = f"load:{number}:{turn % 32}", time.monotonic()
            try:
                kv.put(key, str(turn))
                if (found := kv.get(key)) is None or int(found.value) != turn:
                    wrong.append(f"{key} is {found}, and not {turn}")
            except KvtwistError as error:
                wrong.append(repr(error))
            seconds.append(time.monotonic() - began)

    with ThreadPoolExecutor(LOCKS + WRITERS) as pool:
        holders, writers = pool.map(hold, range(LOCKS)), pool.map(write, range(WRITERS))
        try:
            yield
        finally:
            over.set()
        list(holders), list(writers)  # raises their exceptions
    print(f"{len(seconds)} pairs of put and get; the slowest took {max(seconds):.1f} s")


def run(nodes, mib, sessions, twistd, wrong):
    for number in (1, 2, 3):
        nodes.launch(number, twistd=twistd)
    nodes.wait("bootstrap")
    with Client(nodes.peers) as kv, Client(nodes.peers) as bulk:
        fill(bulk.with_timeout(60), mib, "data:")
        fill_sessions(bulk.with_timeout(60), sessions)
        with load(kv, wrong):
            # The last restart shows that the cluster can rely on the replacement.
            for number, is_lost in ((1, False), (2, False), (3, False), (1, True), (2, False)):
                nodes.stop(number)
                fill(bulk, AWAY_MIB, "{away}")
                if is_lost:
                    shutil.rmtree(nodes.directory / f"node-{number}.kvtwist")
                nodes.launch(number, *["--replace"] * is_lost)
                nodes.wait(f"node-{number} {'replaced' if is_lost else 'restarted'}")
        for prefix, wanted in (("data:", mib * VALUES_PER_MIB), ("session:", sessions)):
            if (found := kv.with_timeout(60).count(prefix)) != wanted:
                wrong.append(f"{found} of {wanted} keys are left")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--groups", choices=("each", "one", "auto"), default="each")
    parser.add_argument("--mib", type=int, default=500)
    parser.add_argument("--sessions", type=int, default=0, help="further small keys with TTLs")
    parser.add_argument("--probe", default="/health/ready?caught-up")
    parser.add_argument("--upgrade", action="store_true", help="begin with the last release")
    options = parser.parse_args()
    logging.getLogger("kvtwist").setLevel(logging.ERROR)  # lost connections are expected
    old = of_last("twistd") if options.upgrade else TWISTD
    nodes, wrong = Nodes(options.groups, options.probe), []
    try:
        run(nodes, options.mib, options.sessions, old, wrong)
    except KvtwistError as error:
        wrong.append(repr(error))
    finally:
        nodes.close()
    if wrong:
        print(*wrong[:10], sep="\n")
    print(f"FAILED with {len(wrong)} errors" if wrong else "passed")
    return int(bool(wrong))


if __name__ == "__main__":
    sys.exit(main())
