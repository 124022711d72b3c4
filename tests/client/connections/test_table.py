"""Every public call under every fault, in virtual time. `calls` has the rows."""

from collections import Counter
from functools import cache, partial
from itertools import count
from random import Random

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client
from kvtwist.client.kv.scan import Scan
from kvtwist.client.kv.watching.watch import Watch
from kvtwist.client.mirror import Mirror
from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.queue import Queue
from kvtwist.client.recipe_methods import Recipes
from kvtwist.client.recipes.acquisition import Acquisition
from kvtwist.client.recipes.elections import Election, Leader
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.recipes.leases import Lease
from kvtwist.client.recipes.locks import Lock
from kvtwist.client.recipes.registrations import Registration
from kvtwist.core.ring import partition_of
from kvtwist.testing import SimulatedCluster
from kvtwist.testing import cluster as testing
from tests.certificates import Certificates
from tests.client.connections.calls import COVERED, LOCAL, ROWS
from tests.seeds import ARE_FIXED, FIRST_SEED

SECONDS_MAX = 2.5
RATE_SEEDS, LATE_MAX = 4, 1
"""In a campaign, a cell that is late gets so many more seeds, of which so many may be late."""
PARTITIONS = 16


@cache
def tag_of(partition):
    tags = (b"{%d}" % at for at in count())
    return next(each for each in tags if partition_of(each, PARTITIONS) == partition)


def without_quorum(partition_map, down):
    rows = enumerate(partition_map.replicas)
    return {number for number, row in rows if sum(each.name in down for each in row) > 1}


class Trial:
    """One cell of the table.

    :param is_warm: whether the client has connections and sessions before the fault. Otherwise it
        is made when the row first needs it.
    """

    def __init__(self, make_client, name, is_warm, partition_map, victim, dead=()):
        self._make_client, self._function, self._is_warm = make_client, ROWS[name], is_warm
        self.name = f"{name}, {'warm' if is_warm else 'new'}"
        leaders = {at: row[0] for at, row in enumerate(partition_map.replicas) if at not in dead}
        self.partition = next(at for at, each in leaders.items() if each.name == victim)
        far = next(at for at, each in leaders.items() if each.name == "node-3")
        self.bystander = leaders[far].address
        start = f"{self.name}/".encode()
        self.keys = sorted(start + tag_of(at) for at in leaders)
        self.key, self.far = start + tag_of(self.partition), start + tag_of(far)
        self.free = self.key + b"free"
        # A prefix without a hash tag needs all partitions.
        self.prefix, self.listed = (self.key, [self.key]) if dead else (start, self.keys)
        self.prepared, self.struck = Deferred(), Deferred()
        self.clients = {}

    def _client(self, role):
        if role not in self.clients:
            self.clients[role] = self._make_client()
        return self.clients[role]

    kv = property(lambda self: self._client("own"))
    other = property(lambda self: self._client("other"))

    def fault(self):
        self.prepared.callback(None)
        return self.struck

    async def run(self, filler):
        await (self.kv if self._is_warm else filler).put_many(dict.fromkeys(self.keys, "1"))
        await self._function(self)


def run_table(case, seed, strike, nodes, down):
    """Return the seconds that each cell has taken after the fault. No call may fail."""
    with SimulatedCluster(nodes, seed, groups="each") as cluster:
        cluster.advance(2.0)
        filler, random, now = cluster.client(), Random(seed), cluster.reactor.seconds
        known = cluster.run(filler.topology())
        trials = [
            Trial(cluster.client, name, is_warm, known, "node-1", without_quorum(known, down))
            for name in ROWS
            for is_warm in (True, False)
        ]
        ends = {}

        def begin(trial):
            running = Deferred.fromCoroutine(trial.run(filler))
            return running.addBoth(lambda result: ends.update({trial.name: (now(), result)}))

        # At different times, so that the fault meets each phase of their pings.
        running = [deferLater(cluster.reactor, random.random(), begin, each) for each in trials]
        cluster.advance(2.0)
        case.assertEqual([each.name for each in trials if not each.prepared.called], [], ends)
        case.assertEqual(cluster.leader(trials[0].key).name, "node-1")
        strike(cluster, cluster.node("node-1"))
        began = now()
        for each in trials:
            each.struck.callback(None)
        cluster.run(DeferredList(running))
        failed = [
            f"{name}: {end - began:.2f} s, {result.value!r}"
            for name, (end, result) in ends.items()
            if isinstance(result, Failure) and name not in case.may_fail
        ]
        if failed:
            case.fail("\n".join([f"seed {seed}", *failed]))
        return {name: end - began for name, (end, _) in ends.items()}


class TableTests(SynchronousTestCase):
    seed, seconds_max = FIRST_SEED, SECONDS_MAX
    may_fail = ()

    def assert_all_go_on(self, strike, nodes=3, down=(), limits=()):
        """:param strike: causes the fault, given the cluster and the node.
        :param limits: pairs of a cell and its seconds, in the place of `SECONDS_MAX`.
        """

        def late_cells(seed):
            return {
                name: seconds
                for name, seconds in run_table(self, seed, strike, nodes, down).items()
                if seconds > dict(limits).get(name, self.seconds_max)
            }

        late = late_cells(self.seed)
        if late and not ARE_FIXED and self.seed == FIRST_SEED:
            more = range(self.seed + 1, self.seed + 1 + RATE_SEEDS)
            again = Counter(name for seed in more for name in late_cells(seed))
            late = {name: seconds for name, seconds in late.items() if again[name] > LATE_MAX}
        self.assertEqual(late, {}, f"seed {self.seed}")

    def test_killed(self):
        self.assert_all_go_on(lambda _, node: node.kill())

    def test_frozen(self):
        self.assert_all_go_on(lambda _, node: node.freeze())

    def test_cut_from_all(self):
        self.assert_all_go_on(lambda cluster, node: cluster.cut(node.name))

    def test_cut_from_the_nodes(self):
        self.assert_all_go_on(lambda cluster, node: cluster.cut(node.name, "node-2", "node-3"))

    def test_a_leader_that_is_cut_off_refuses_writes_and_then_takes_one(self):
        """The refusals must not give that attempt a long timeout."""
        self.seed = 333781260
        self.test_cut_from_the_nodes()

    def test_cut_from_the_client(self):
        """The node still leads."""
        self.assert_all_go_on(lambda cluster, node: cluster.cut(node.name, "client"))

    def test_other_partitions_have_no_quorum(self):
        down = ("node-1", "node-2")
        self.assert_all_go_on(lambda cluster, _: [cluster.node(n).kill() for n in down], 5, down)

    def test_rolling_restart(self):
        """The calls begin while the last node stops."""

        def restart(cluster, last):
            for node in cluster.nodes[:0:-1]:
                cluster.run(node.stop())
                node.start()
                cluster.advance(2.0)
            last.stop().addCallback(lambda _: cluster.reactor.callLater(0.1, last.start))

        self.assert_all_go_on(restart)

    def assert_all_survive_forgotten_flows(self, is_forgotten):
        def forget(cluster, _):
            for host in cluster._network._hosts.values():
                for end in host.transports:
                    end.loses_data = is_forgotten(end.host.ip, end.other.host.ip)

        self.seconds_max = 5.0
        self.may_fail = ("ask, warm", "status, warm")  # they promise to send only once
        self.assert_all_go_on(forget)

    def test_the_flows_of_the_client_are_forgotten(self):
        self.assert_all_survive_forgotten_flows(lambda *ends: testing.CLIENT_IP in ends)

    def test_all_flows_are_forgotten(self):
        self.assert_all_survive_forgotten_flows(lambda *_: True)

    def test_slow_link(self):
        """6 Mbit/s, so that the large put needs most of its timeout."""
        slow = {testing.CLIENT_IP: 750e3}
        limits = [("put large, warm", 4.5), ("put large, new", 4.5)]
        self.assert_all_go_on(lambda it, _: it._network.slow_hosts.update(slow), limits=limits)

    def test_long_round_trip_with_tls(self):
        """Each call has its usual timeout, and a row makes several."""
        certificates, config = Certificates(), testing.NodeConfig

        def move_away(cluster, _):
            cluster._network.delay_seconds = lambda *ends: (
                0.15 if testing.CLIENT_IP in ends else 0.001
            )

        self.patch(
            testing, "NodeConfig", lambda **it: config(**it, cert=certificates.node(it["name"]))
        )
        self.patch(testing, "Client", partial(Client, cert=certificates.admin()))
        self.seconds_max = 8.0
        self.assert_all_go_on(move_away)

    def test_each_public_method_has_a_row(self):
        """The asyncio and blocking clients have the same ones (`tests.client.test_forms`)."""
        kinds = Client, Recipes, Acquisition, Lock, HeldLock, Leader, Election, Lease, Registration
        public = {
            f"{'Client' if kind is Recipes else kind.__name__}.{name}"
            for kind in (*kinds, Queue, Job, Mirror, Scan, Watch)
            for name in vars(kind)
            if not name.startswith("_")
        }
        local = {f"{kind}.{name}" for kind, names in LOCAL.items() for name in names.split()}
        self.assertEqual(public - local, COVERED)
