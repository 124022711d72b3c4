"""A worker's application, with the names that the manual uses. It counts how each job went.

``python billing.py put`` adds jobs, and returns once the long one runs. ``python billing.py``
waits for all of them, and prints the counts.
"""

import sys
import time

from kvtwist.blocking import Client, Increment

NAMES = ("long", *(f"short-{number}" for number in range(20)))
kv = Client(timeout_seconds=60)
jobs = kv.queue("sums")


def count(job):
    """The long job's first run outlasts any grace period."""
    name = job.value.decode()
    is_first = kv.increment(f"started:{name}").number == 1
    time.sleep(3600 if name == "long" and is_first else 3)
    job.done(Increment(f"done:{name}"))


HANDLERS = {jobs: count}
SCHEDULES = []

if __name__ == "__main__" and sys.argv[1:] == ["put"]:
    for number, each in enumerate(NAMES):
        jobs.put(each, delay_seconds=2 * number)
    while not kv.get("started:long"):
        time.sleep(1)
elif __name__ == "__main__":
    while jobs.count():
        time.sleep(1)
    for prefix in ("started", "done"):
        records = kv.get_many(f"{prefix}:{each}" for each in NAMES)
        print(prefix, *(each and int(each.value) for each in records.values()))
