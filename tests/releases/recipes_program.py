"""Uses the recipes beside its caller, who has another release: ``recipes_program.py PEERS``."""

import sys

from kvtwist.blocking import Client, Increment
from kvtwist.errors import LockTaken

if __name__ == "__main__":
    with Client(sys.argv[1], timeout_seconds=15) as kv:
        for taken in (kv.lock("cron", wait_seconds=0), kv.semaphore("one", 1, wait_seconds=0)):
            try:
                with taken:
                    sys.exit("it has two holders")
            except LockTaken:
                pass
        with kv.queue("questions").take() as job:
            job.done(Increment("answered"))
        with kv.election("old").lead("me") as leader:
            kv.queue("answers").put(job.value + b"!", held=leader)
