"""The manual's table of limits has the numbers of the code."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Put
from kvtwist.client.queues.model import failures, layout
from kvtwist.client.queues.scheduling import cron, times
from kvtwist.client.queues.working import worker
from kvtwist.client.recipes import arguments, semaphores
from kvtwist.core.cluster import policy, topology
from kvtwist.core.state import commands, fields, outcomes, scan, steps
from kvtwist.errors import TooLarge
from kvtwist.node.limits import Limits
from kvtwist.testing import SimulatedCluster
from tests.manual import DOCS

UNITS = {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
FIXED = {
    "Size of a snapshot scan": scan.SNAPSHOT_BYTES_MAX,
    "Operations in a transaction": steps.PARTS_MAX,
    "Total size of the keys and values in a transaction": steps.BYTES_MAX,
    "Total size of the values read by a batch": outcomes.FOUND_BYTES_MAX,
    "Operations in a batch": commands.OPERATIONS_MAX,
    "Permits of a semaphore": semaphores.LIMIT_MAX,
    "Size of a job's id": layout.ID_BYTES_MAX,
    "Name of a queue or semaphore": arguments.NAME_BYTES_MAX,
    "Name of a schedule": times.NAME_BYTES_MAX,
    "Length of a cron expression": cron.CHARACTERS_MAX,
    "Stored error of a job": failures.ERROR_CHARACTERS_MAX,
    "Highest settings": fields.KEY_BYTES_MAX,
    "`concurrency`": worker.CONCURRENCY_MAX,
    "Partitions": topology.PARTITIONS_MAX,
    "Replicas of a partition": topology.REPLICAS_MAX,
    "Revoked certificates": policy.REVOKED_MAX,
}


def rows():
    lines = (DOCS / "reference/limits.md").read_text("utf-8").splitlines()
    return [[cell.strip() for cell in line.split("|")[1:4]] for line in lines if line[:1] == "|"]


def stated(beginning):
    (limit,) = (limit for name, limit, _ in rows() if f"{name}|".startswith(beginning))
    number, unit, *_ = *limit.split(), ""
    return int(number.strip(";,").replace(",", "")) * UNITS.get(unit.strip("."), 1)


class LimitTests(SynchronousTestCase):
    def test_fixed_limits(self):
        self.assertEqual({name: stated(name) for name in FIXED}, FIXED)

    def test_options(self):
        named = {name: option.strip("`-") for name, _, option in rows() if "`--" in option}
        defaults = {name: getattr(Limits(), each.replace("-", "_")) for name, each in named.items()}
        self.assertIn("Size of a key", named)
        self.assertEqual({name: stated(f"{name}|") for name in named}, defaults)

    def test_the_size_of_a_job(self):
        alone, together = stated("Size of a job's value"), stated("The same, if you commit")
        with SimulatedCluster(groups="each") as cluster:
            jobs = cluster.client(timeout_seconds=30).queue("mail")
            cluster.run(jobs.put(bytes(alone)))
            cluster.run(jobs.put(bytes(together - 1000), Put("order", "")))
            self.assertRaises(TooLarge, cluster.run, jobs.put(bytes(alone + 1)))
            self.assertRaises(TooLarge, cluster.run, jobs.put(bytes(together), Put("order", "")))
