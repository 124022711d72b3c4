"""The reference of kvcli 0.8.0: "Queue commands during an outage"."""

import json
import subprocess
import time

from kvtwist.blocking import Client
from tests.releases.promises.tools import HANG_SECONDS, equal


def commands_use_the_partitions_that_are_left(servers):
    def queue(*arguments):
        command = (*servers.kvcli(peers), "--json", "queue", *arguments)
        return subprocess.run(command, capture_output=True, text=True, timeout=HANG_SECONDS)

    names = {f"mail{number}" for number in range(20)}
    with servers.unreplicated() as (peers, kill_a_node):
        with Client(peers, timeout_seconds=HANG_SECONDS) as kv:
            for name in names:
                kv.queue(name).put("")
            while len(kv.queues()) < len(names):  # a client lists its queues in the background
                time.sleep(0.05)
        kill_a_node()
        listing = queue("list")
        *rows, error = map(json.loads, listing.stdout.splitlines())
        equal((listing.returncode, error["error"]), (3, "Unavailable"))
        left = {row["queue"] for row in rows}
        assert left and left < names, left
        equal(queue("put", min(left), "job", "--prefix=").returncode, 0)
        equal(queue("show", min(names - left)).returncode, 3)
