"""The load generator with the blocking client: ``python -m harness.blocking_load PEERS KEYS``.

It knows ``put`` and ``hot``, one call at a time.
`harness.generator` explains what it reads and answers.
"""

from __future__ import annotations

import json
import sys
from random import randrange
from time import monotonic

from harness.generator import KEY_FORMAT, REQUEST_SECONDS_MAX
from kvtwist.blocking import Client, Put
from kvtwist.core.cluster.topology import ClusterSettings
from kvtwist.core.ring import partition_of


def main(peers: str, keys: int) -> None:
    """Answer until standard input closes."""
    count = ClusterSettings().partitions
    hot = [*{partition_of(key := KEY_FORMAT % n, count): key for n in range(count)}.values()][:2]
    with Client(peers, timeout_seconds=REQUEST_SECONDS_MAX) as client:
        for question in sys.stdin:
            operation, value_bytes, in_flight, seconds = question.split()
            assert operation in ("put", "hot") and in_flight == "1", question
            value, latencies = b"v" * int(value_bytes), []
            started = monotonic()
            while (begun := monotonic()) < started + float(seconds):
                if operation == "hot":
                    client.transaction(*(Put(key, value) for key in hot))
                else:
                    client.put(KEY_FORMAT % randrange(keys), value)
                latencies.append(monotonic() - begun)
            print(json.dumps({"latencies": latencies, "seconds": begun - started}), flush=True)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
