"""Waits until real nodes have their layout."""

from time import monotonic, sleep

from kvtwist import blocking
from kvtwist.blocking.calls import worker


def found_with_layout(processes, groups):
    processes.options = (*processes.options, f"--groups={groups}")
    processes.found()
    if groups == "one":
        wait_until_shared(processes.peers)


def wait_until_shared(peers):
    end = monotonic() + 60
    with blocking.Client(peers, timeout_seconds=30) as kv:
        while not worker.call(lambda: kv._twisted().topology()).is_shared:
            assert monotonic() < end
            sleep(0.1)
