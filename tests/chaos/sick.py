"""Makes the leader of three real nodes half sick, and counts what that costs the clients.

    python -m tests.chaos.sick narrow [--last-release] [--groups each] [--seconds 40]
    python -m tests.chaos.sick loss --loss 0.16 --congestion-control cubic --runs 10

The nodes have the settings for production, and network namespaces, which need root. After 8 healthy
seconds the sickness begins, and the run ends 30 s after it. All times count from the onset.

    none         nothing happens
    bulk         no fault, but put_many in loops, and values of 16 MiB
    narrow       the leader's link carries 3 Mbit/s each way
    equal-links  so do the links of all three
    delay        the leader's link has 300 ms of delay each way
    loss         it drops 20 % of the packets each way, or the share --loss
    mtu          it silently drops packets over 1,450 bytes
    replay       the leader was away and replays; meanwhile the follower pauses for a second

The run exits with 1 if a call fails that began 10 s after the onset, or 5 s for replay. With none
and bulk no call may fail, and no leader change. With mtu and equal-links it only reports.

Under loss, one run proves nothing, because an ordinary election often comes first. TCP's congestion
control matters too: CUBIC slows down at each lost packet, and BBR hardly does.
"""

import argparse
import json
import logging
import math
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import datetime
from itertools import count
from pathlib import Path
from threading import Event
from urllib.request import urlopen

from kvtwist.blocking import Client
from kvtwist.errors import KvtwistError
from kvtwist.testing.processes import KVCLI, TWISTD
from tests.chaos.cluster import Cluster
from tests.chaos.maintenance import fill, fill_sessions
from tests.chaos.network import Network, NotPermittedError
from tests.chaos.schedule import CLIENTS
from tests.releases import of_last

GRACE_SECONDS = {
    "none": -math.inf,
    "bulk": -math.inf,
    "narrow": 10,
    "equal-links": math.inf,
    "delay": 10,
    "loss": 10,
    "mtu": math.inf,
    "replay": 5,
}
"""Calls that begin so long after the onset must succeed."""
SPOILT = {"delay": {"seconds": 0.3}, "mtu": {"bytes_max": 1450}}
LAYOUTS = {"one": ("--groups=auto", "--shared-log-bytes-max=1GiB"), "each": ("--groups=each",)}
BEFORE_SECONDS, AFTER_SECONDS, AWAY_SECONDS, WINDOW_SECONDS = 8, 30, 25, 5
CALLS_PER_SECOND, TIMEOUT_SECONDS, KEYS, LOCKS = 12, 3, 32, 6
HTTP_PORT = 8080
TABLE = re.compile(r"$|MEMBER  |node-\d  |cluster (version|\w+, epoch) ")


class Trial:
    def __init__(self, options, network, cluster):
        self.options, self.network, self.cluster = options, network, cluster
        self.cert = cluster.certify()
        self.over = Event()
        self.onset = 0.0
        self.calls = []  # when each began, and its error or None
        self.lost_locks = []

    def now(self):
        return time.time() - self.onset

    def say(self, text):
        print(f"{self.now():6.1f}  {text}", flush=True)

    def wait_until(self, seconds):
        """Return whether the run goes on."""
        return not self.over.wait(max(0, seconds - self.now()))

    def kvcli(self, *arguments):
        program = self.cluster.kvcli(f"kvcli-{time.monotonic_ns()}", *arguments)
        program.wait()
        return program.output

    def ask(self, *arguments):
        lines = self.kvcli("--json", *arguments).splitlines()
        return [json.loads(line) for line in lines if line.startswith("{")]

    def leader(self):
        """Return the number of the node that leads most."""
        nodes = self.ask("status")[0]["nodes"]
        return int(max(nodes, key=lambda node: node.get("leads", 0))["name"].removeprefix("node-"))

    def settle(self):
        for _ in range(30):
            status = self.ask("status")[0]
            is_laid_out = status.get("is_shared") == (self.options.groups == "one")
            if is_laid_out and status["led_by_owner"] == status["complete"] == status["partitions"]:
                return status["cluster_id"]
            time.sleep(1)
        sys.exit(f"the cluster does not settle:\n{self.kvcli('status')}")

    def run(self):
        self.cluster.found()
        settings = {"cert": self.cert, "cluster_id": self.settle()}
        sickness = self.options.sickness
        value = os.urandom(100 if sickness in ("bulk", "replay") else 30_000)
        with ExitStack() as stack:
            kv, locks, bulk = (
                stack.enter_context(Client(self.cluster.peers, timeout_seconds=each, **settings))
                for each in (TIMEOUT_SECONDS, TIMEOUT_SECONDS, 60)
            )
            bulk.put_many({f"key:{each}": value for each in range(KEYS)})
            sick = self.leader()
            if sickness == "replay":
                self.leave_behind(sick, bulk)
            pool = stack.enter_context(ThreadPoolExecutor(64))
            stack.callback(self.over.set)
            self.onset = time.time() + BEFORE_SECONDS
            tasks = [pool.submit(self.hold, locks, number) for number in range(LOCKS)]
            tasks += [pool.submit(self.send, pool, kv, value), pool.submit(self.show_status)]
            self.wait_until(0)
            self.say(f"{sickness} begins; the leader was node-{sick}")
            with ExitStack() as faults:
                for link in self.links(sick):
                    faults.enter_context(link)
                if sickness == "bulk":
                    tasks += [pool.submit(self.load, bulk, kind) for kind in range(3)]
                elif sickness == "replay":
                    self.replay(sick)
                self.wait_until(self.options.seconds)
            self.say(f"{sickness} ends")
            self.wait_until(self.options.seconds + AFTER_SECONDS)
        for task in tasks:
            task.result()  # raises its exception

    def links(self, sick):
        sickness = self.options.sickness
        hosts = {"narrow": [sick], "equal-links": self.cluster.numbers}.get(sickness, ())
        yield from (self.network.narrow(host, "3mbit") for host in hosts)
        if sickness == "loss":
            yield self.network.spoil(sick, loss=self.options.loss)
        elif sickness in SPOILT:
            yield self.network.spoil(sick, **SPOILT[sickness])
        if self.options.mtu_probing:
            nodes = self.cluster.numbers
            hosts = {"leader": [sick], "nodes": nodes, "all": [CLIENTS, *nodes]}
            self.wait_until(10)
            for host in hosts[self.options.mtu_probing]:
                command = (*self.network.prefix(host), "sysctl", "-q", "net.ipv4.tcp_mtu_probing=2")
                subprocess.run(command, check=True)
            self.say(f"tcp_mtu_probing=2 on: {self.options.mtu_probing}")

    def leave_behind(self, sick, bulk):
        fill(bulk, 64, "data:")  # the others hold only as much log as they have data
        self.cluster.stop(sick)
        while not self.cluster.has_stopped(sick):
            time.sleep(0.1)
        end, missed = time.monotonic() + AWAY_SECONDS, 0
        while time.monotonic() < end and missed < 150_000:
            fill_sessions(bulk, 10_000)
            missed += 10_000
        print(f"node-{sick} has missed {missed} puts", flush=True)

    def replay(self, sick):
        (follower,) = {*self.cluster.numbers} - {sick, self.leader()}
        self.cluster.start(sick)
        while not self.cluster.is_in_service(sick) and self.now() < self.options.seconds:
            time.sleep(0.1)
        time.sleep(2)
        self.say(f"node-{sick} is back, and node-{follower} pauses")
        self.cluster.freeze(follower)
        time.sleep(1)
        self.cluster.thaw(follower)
        if self.has_caught_up(sick):
            sys.exit("the replay was too short for a trial")
        while self.now() < self.options.seconds:
            time.sleep(0.5)
            if self.has_caught_up(sick):
                self.say(f"node-{sick} has caught up")
                return

    def has_caught_up(self, number):
        url = f"http://{self.network.address(number)}:{HTTP_PORT}/health/ready?caught-up"
        try:
            with urlopen(url, timeout=2):
                return True
        except OSError:
            return False

    def call(self, function, *arguments):
        began, failure = self.now(), None
        try:
            function(*arguments)
        except KvtwistError as error:
            failure = error
        self.calls.append((began, failure))

    def send(self, pool, kv, value):
        """Begin calls at a steady rate, however long they take."""
        futures = []
        for turn in range(
            (BEFORE_SECONDS + self.options.seconds + AFTER_SECONDS - 1) * CALLS_PER_SECOND
        ):
            if not self.wait_until(turn / CALLS_PER_SECOND - BEFORE_SECONDS):
                break
            key = f"key:{turn // 2 % KEYS}"
            call = (kv.get, key) if turn % 2 else (kv.put, key, value)
            futures.append(pool.submit(self.call, *call))
        for future in futures:
            future.result()

    def load(self, bulk, kind):
        """Overwrite the same keys, so that the cluster stays small enough for a shared log."""
        while self.now() < self.options.seconds and not self.over.is_set():
            if kind == 0:
                self.call(fill_sessions, bulk, 2000)
            elif kind == 1:
                self.call(fill, bulk, 1, "data:")
            else:
                self.call(bulk.put, "huge", os.urandom(16 << 20))
                self.over.wait(5)

    def hold(self, kv, number):
        try:
            with kv.lock(f"lock:{number}") as held:
                while not self.over.wait(0.1):
                    held.check()
        except KvtwistError:
            self.lost_locks.append(self.now())

    def show_status(self):
        shown = None
        for seconds in count(-5, 10):
            if not self.wait_until(seconds):
                return
            status = self.kvcli("status")
            lines = [line for line in status.splitlines() if not TABLE.match(line)]
            if lines != shown:
                self.say("status: " + "\n                ".join(shown := lines))
            if self.options.evidence:
                path = self.options.evidence / f"status{seconds:+03d}"
                path.with_suffix(".txt").write_text(status)
                path.with_suffix(".json").write_text(self.kvcli("--json", "status"))

    def judge(self):
        """Print the results, and return what is wrong."""
        failed = sorted((each for each in self.calls if each[1]), key=lambda each: each[0])
        totals, failures = (
            Counter(int(began // WINDOW_SECONDS) * WINDOW_SECONDS for began, _ in calls)
            for calls in (self.calls, failed)
        )
        print(f"failed calls: {len(failed)} of {len(self.calls)}")
        for window in sorted(failures):
            print(f"{window:6.1f}  {failures[window]} of {totals[window]}")
        times = "".join(f", at {seconds:.1f}" for seconds in self.lost_locks)
        print(f"lost locks: {len(self.lost_locks)} of {LOCKS}{times}")
        changes = [
            f"{seconds:6.1f}  {event['text']}"
            for event in self.ask("events")
            if event["kind"] in ("election", "hand-over")
            and (seconds := datetime.fromisoformat(event["time"]).timestamp() - self.onset)
            > -BEFORE_SECONDS
        ]
        print(f"changes of leader: {len(changes)}", *changes, sep="\n")
        self.cluster.look()
        wrong = self.cluster.ended_unasked + self.cluster.problems()
        grace = GRACE_SECONDS[self.options.sickness]
        if late := [(began, error) for began, error in failed if began >= grace]:
            wrong.append(f"{len(late)} calls failed, the first at {late[0][0]:.1f}: {late[0][1]!r}")
        if changes and self.options.sickness in ("none", "bulk"):
            wrong.append("leaders changed")
        return wrong


def programs(options):
    """Return the commands of ``twistd`` and ``kvcli``."""
    if options.last_release:
        return {name: of_last(name) for name in ("twistd", "kvcli")}
    python = ("env", "-u", "PYTHONPATH", options.python) if options.python else (sys.executable,)
    return {"twistd": (*python, *TWISTD[1:]), "kvcli": (*python, *KVCLI[1:])}


def run_once(options):
    with ExitStack() as stack:
        network = stack.enter_context(closing(Network(4)))
        if options.congestion_control:
            network.use_congestion_control(options.congestion_control)
        network.enter()
        settings = (*LAYOUTS[options.groups], f"--http=0.0.0.0:{HTTP_PORT}")
        cluster = stack.enter_context(closing(Cluster(3, network, settings, **programs(options))))
        trial = Trial(options, network, cluster)
        trial.run()
        wrong = trial.judge()
        for log in cluster.directory.glob("node-*.out") if options.evidence else ():
            shutil.copy(log, options.evidence)
    print(*wrong, "FAILED" if wrong else "passed", sep="\n", flush=True)
    return int(bool(wrong))


def repeat(runs):
    """Give each run a process, because the clients' thread stays in its network namespace."""
    command, rows = (sys.executable, "-m", "tests.chaos.sick", *sys.argv[1:], "--runs=1"), []
    for _ in range(runs):
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as run:
            try:
                output = run.communicate()[0]
            finally:
                run.terminate()
        print(output, flush=True)
        counts = re.findall(r"^(?:failed calls|lost locks): \d+ of \d+", output, re.M)
        rows.append(", ".join(["FAILED" if run.returncode else "passed", *counts]))
    print(*rows, sep="\n")
    return int(any(each.startswith("FAILED") for each in rows))


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add, code = parser.add_argument, parser.add_mutually_exclusive_group().add_argument
    add("sickness", choices=GRACE_SECONDS)
    code("--last-release", action="store_true", help="for the nodes and kvcli, not the clients")
    code("--python", type=os.path.abspath, help="for them, such as .venv-compiled/bin/python")
    add("--groups", choices=LAYOUTS, default="one")
    add("--seconds", type=int, default=40, help="of the sickness (40)")
    add("--loss", type=float, default=0.2, metavar="SHARE", help="of the packets, for loss (0.2)")
    add("--congestion-control", choices=("cubic", "bbr", "reno"), help="instead of the kernel's")
    add("--runs", type=int, default=1, metavar="N", help="each with a new cluster (1)")
    add("--mtu-probing", choices=("leader", "nodes", "all"), help="turn it on there, after 10 s")
    add("--evidence", type=Path, metavar="DIR", help="leave each full status and the logs there")
    options = parser.parse_args()
    if not (0 <= options.loss < 1 and options.runs > 0):
        parser.error("--loss must be from 0 to below 1, and --runs must be positive")
    if options.evidence:
        options.evidence.mkdir(parents=True, exist_ok=True)
    logging.getLogger("kvtwist").setLevel(logging.CRITICAL)  # lost connections are expected
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    return run_once(options) if options.runs == 1 else repeat(options.runs)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except NotPermittedError as error:
        sys.exit(f"no network namespaces: {error}")
    except KeyboardInterrupt:
        sys.exit("interrupted")
