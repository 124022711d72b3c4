"""`Batches` passes the items of a scan to the blocking and the asyncio client."""

import sys

from kvtwist.client.loop_client import Batches
from tests.durable import DurableCase


class BatchesTests(DurableCase):
    def test_an_exception_at_the_start_of_a_scan_only_fails_it(self):
        """A signal handler can raise in the hook that asyncio sets for async generators."""

        def interrupted(_):
            raise RuntimeError("the time is up")

        batches = Batches(self.client.scan(""))
        self.addCleanup(sys.set_asyncgen_hooks, *sys.get_asyncgen_hooks())
        sys.set_asyncgen_hooks(firstiter=interrupted)
        self.failureResultOf(batches.take(), RuntimeError)
