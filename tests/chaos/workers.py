"""Real workers of today and the last release share one queue, while they are killed and frozen.

    python -m tests.chaos.workers [--jobs 5000] [--seed N] [--groups one]

Each release puts half of the jobs. It exits with 1 unless each job's effect has happened once.
"""

import argparse
import sys
import time
from collections import Counter
from itertools import count
from random import Random, SystemRandom
from signal import SIGCONT, SIGSTOP

from kvtwist.blocking import Client
from kvtwist.testing.processes import Processes
from tests.releases import of_last, of_today

TTL_SECONDS = 2
STALL_SECONDS_MAX = 120
BEGIN = f"""
import random, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from kvtwist.blocking import Client, Increment
from kvtwist.errors import KvtwistError

peers, release = sys.argv[1:3]
kv = Client(peers, timeout_seconds=30)
jobs, ttl = kv.queue("q", attempts_max=None), {TTL_SECONDS}
"""
PRODUCER = """
def put(number):
    options = {"id": str(number)} if number % 2 else {}
    jobs.put(str(number), delay_seconds=0 if number % 10 else 1, **options)
    if not number % 5:
        jobs.put("")  # its handler just returns, so `work` removes it as it claims the next

list(ThreadPoolExecutor(16).map(put, range(*map(int, sys.argv[3:]))))
"""
WORKER = """
def handle(job):
    time.sleep(random.random() / 10)
    if random.random() < 0.05:
        job.retry(0.2)
    elif job.value:
        again = Increment("{q}again", int(job.attempt > 1))
        job.done(Increment(b"effect:" + job.value), Increment("{q}by:" + release), again)

def take():
    while True:
        try:
            with jobs.take(ttl_seconds=ttl) as job:
                handle(job)
        except KvtwistError:
            pass

for _ in range(2):
    threading.Thread(target=take).start()
jobs.work(handle, concurrency=4, ttl_seconds=ttl)
"""


def run(processes, job_count, random):
    """Returns what is wrong."""
    pythons, numbers = {"last": of_last("python"), "today": of_today("python")}, count()

    def start(source, name, *more):
        command = *pythons[name], "-c", BEGIN + source, processes.peers, name, *map(str, more)
        return processes.run(command, f"{name}-{next(numbers)}")

    for first, name in enumerate(pythons):
        producer = start(PRODUCER, name, first, job_count, len(pythons))
        if not producer.ends_within(STALL_SECONDS_MAX) or producer.status:
            return [f"the producer of {name} has failed: {producer.output}"]
    workers, faults = {name: start(WORKER, name) for name in pythons}, Counter()
    with Client(processes.peers, timeout_seconds=30) as kv:
        first_seen = {}
        while left := kv.queue("q").count():
            if time.monotonic() - first_seen.setdefault(left, time.monotonic()) > STALL_SECONDS_MAX:
                return [f"{left} jobs stay in the queue"]
            time.sleep(random.uniform(0.5, 2))
            name, fault = random.choice([*workers]), random.choice(("killed", "frozen"))
            if workers[name].status is not None or "Exception in thread" in workers[name].output:
                return [f"the worker of {name} has failed: {workers[name].output}"]
            faults[f"{name} {fault}"] += 1
            if fault == "killed":
                workers[name].kill()
                workers[name] = start(WORKER, name)
            else:
                workers[name].signal(SIGSTOP)
                time.sleep(random.uniform(0.5, 2) * TTL_SECONDS)
                workers[name].signal(SIGCONT)
        effects = {int(each.key): int(each.value) for each in kv.with_prefix("effect:").scan()}
        counts = {each.key.decode(): int(each.value) for each in kv.with_prefix("{q}").scan()}
    print(f"faults: {dict(sorted(faults.items()))}\njobs: {counts}")
    wrong = [f"{name} has done no job" for name in pythons if f"by:{name}" not in counts]
    others = [each for each in range(job_count) if effects.get(each) != 1]
    return wrong + [f"job {each} has {effects.get(each, 0)} effects" for each in others]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=5000)
    parser.add_argument("--seed", type=int, default=SystemRandom().randrange(10**6))
    parser.add_argument("--groups", choices=("each", "one"), default="each")
    options = parser.parse_args()
    processes = Processes(3)
    processes.options = (f"--groups={options.groups}",)
    try:
        processes.found()
        wrong = run(processes, options.jobs, Random(options.seed))
    finally:
        processes.close()
    print(*wrong[:20], f"seed {options.seed}: {'FAILED' if wrong else 'passed'}", sep="\n")
    return int(bool(wrong))


if __name__ == "__main__":
    sys.exit(main())
