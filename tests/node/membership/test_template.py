"""All nodes have the same ``--peers``. That bootstraps and extends one cluster, and no second."""

from twisted.logger import LogLevel, capturedLogs, formatEvent

from kvtwist.core.address import Address
from kvtwist.core.cluster.bootstrap import BootstrapRules
from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION
from kvtwist.errors import ConfigurationError, HasLeft
from kvtwist.node.options import BOOTSTRAP_WAIT_SECONDS
from kvtwist.testing.network import Host
from kvtwist.wire import commands
from tests.cluster import PORT, ip_of
from tests.durable import PARTITIONS, DurableCase, DurableCluster, SteadyDisk
from tests.node.test_restore import RestoreCase
from tests.wire.link.test_link import Names


class TemplateCase(DurableCase):
    def setUp(self):
        self.cluster = DurableCluster(3, PARTITIONS)
        self.client = self.cluster.client()

    def start(self, *numbers, **changes):
        for number in numbers:
            self.cluster.disks.setdefault(number, SteadyDisk())
            self.cluster.start_node(
                number, bootstrap_wait_seconds=BOOTSTRAP_WAIT_SECONDS, **changes
            )

    def wipe(self, *numbers):
        for number in numbers:
            self.cluster.crash(number)
            del self.cluster.disks[number]

    def clusters(self):
        """The cluster of each running node that has one."""
        nodes = self.cluster.nodes.items()
        return {at: each.cluster.saved.cluster_id for at, each in nodes if each.cluster.saved}

    def assert_one_cluster(self, *numbers):
        self.assertEqual(sorted(self.clusters()), [*numbers])
        self.assertEqual(len({*self.clusters().values()}), 1)


class FirstStartTests(TemplateCase):
    def test_later_nodes_start_first(self):
        self.start(5, 4, 1, 2)
        self.cluster.run(20)
        self.assertEqual(self.clusters(), {})
        self.assertIn("10.0.0.4:8001 has not joined", self.cluster.nodes[4].trouble())
        self.start(3)
        self.cluster.run(10)
        self.assert_one_cluster(1, 2, 3, 4, 5)

    def test_one_initial_member(self):
        self.start(1, 2, founders=self.cluster.addresses[:1])
        self.cluster.run(BOOTSTRAP_WAIT_SECONDS - 1)
        self.assertIn("--bootstrap-wait", self.cluster.nodes[1].trouble())
        self.cluster.run(5)
        self.assert_one_cluster(1, 2)

    def warnings_of_start(self, **changes):
        with capturedLogs() as events:
            self.start(1, **changes)
            self.cluster.run(10)
        self.assert_one_cluster(1)
        self.cluster.crash(1)
        return "\n".join(formatEvent(each) for each in events if each["log_level"] is LogLevel.warn)

    def test_without_peers(self):
        self.assertIn("cluster of its own", self.warnings_of_start(founders=()))
        self.assertNotRegex(self.warnings_of_start(founders=()), "cluster of its own|is ignored")

    def test_settings_that_come_too_late(self):
        alone = self.cluster.addresses[:1]
        self.assertNotRegex(self.warnings_of_start(founders=alone), "cluster of its own|is ignored")
        warnings = self.warnings_of_start(founders=alone, partitions=32, replicas=5)
        self.assertRegex(warnings, f"--partitions=32 is ignored.* with {PARTITIONS},")
        self.assertIn("--replicas=5 is ignored", warnings)

    def test_stop_while_it_waits(self):
        self.start(1, founders=self.cluster.addresses[:1])
        self.result(self.cluster.nodes[1].stopService())
        self.cluster.run(10)
        self.assertEqual(self.clusters(), {})

    def test_typo(self):
        """In a node's own address, or in its list. Nothing is created until it is corrected."""
        self.start(1, 2)
        wrong = Address(ip_of(33), PORT)
        for typo in ({"advertise": wrong}, {"founders": (*self.cluster.addresses[:2], wrong)}):
            self.start(3, **typo)
            self.cluster.run(20)
            self.assertEqual(self.clusters(), {})
            self.assertIn("10.0.0.3:8001 (it", self.cluster.nodes[1].trouble())
            self.cluster.crash(3)
        self.start(3)
        self.cluster.run(10)
        self.assert_one_cluster(1, 2, 3)

    def test_names_that_resolve_later(self):
        names = Names()
        Host.nameResolver = names
        self.addCleanup(delattr, Host, "nameResolver")
        peers = [Address(f"host-{number}", PORT) for number in (1, 2, 3, 4)]
        for number, own in enumerate(peers, 1):
            self.start(number, advertise=own, founders=peers[:3])
        self.cluster.run(20)
        self.assertEqual(self.clusters(), {})
        names.known = {f"host-{number}": ip_of(number) for number in (1, 2, 3, 4)}
        self.cluster.run(10)
        self.assert_one_cluster(1, 2, 3, 4)


class ExtendedClusterTests(TemplateCase):
    def setUp(self):
        super().setUp()
        self.start(1, 2, 3, 4)
        self.cluster.run(10)
        self.assert_one_cluster(1, 2, 3, 4)
        self.put("key", "value")

    def test_all_initial_members_are_empty(self):
        """The later member stops them, and that lasts when it goes down."""
        self.wipe(1, 2, 3)
        self.cluster.run(60)
        later_member = self.cluster.network.host(ip_of(4))
        later_member.freeze()  # so that it calls late
        self.start(1, 2, 3)
        self.cluster.run(2)
        later_member.thaw()
        self.cluster.run(20)
        self.assert_one_cluster(4)
        self.assertIn("exists, with a member at 10.0.0.4:8001", self.cluster.nodes[1].trouble())
        self.cluster.crash(4)
        self.cluster.run(20)
        self.assertEqual(self.clusters(), {})

    def test_with_join_no_witness_is_needed(self):
        self.wipe(1, 2, 3)
        self.cluster.crash(4)
        self.start(1, 2, 3, join=self.cluster.addresses)
        self.cluster.run(30)
        self.assertEqual(self.clusters(), {})
        problem = self.cluster.nodes[1].trouble()
        self.assertEqual(problem.count("waits for"), 1)
        self.assertRegex(problem, r"3:8001 \(it has no cluster yet\).*remove these options")
        self.cluster.run(10)
        self.assertEqual(self.cluster.nodes[1].trouble(), problem)

    def test_one_lost_disk(self):
        self.wipe(2)
        self.start(2)
        self.cluster.run(10)
        self.assertIn("--replace", str(self.cluster.fatal_errors["node-2"]))
        self.cluster.crash(2)
        self.start(2, replace=True)
        self.cluster.run(20)
        self.assert_one_cluster(1, 2, 3, 4)
        self.assertEqual(self.get("key"), b"value")

        # If it had crashed before it saved the map, the bootstrap record would have another id.
        me, settings = self.cluster.nodes[2].cluster.me, self.cluster.settings
        again = BootstrapRules(me, self.cluster.addresses, settings)
        first = self.cluster.nodes[1].cluster
        error = self.assertRaises(
            ConfigurationError, again.receive_view, first.me.address, first.view()
        )
        self.assertIn("--join=10.0.0.1:8001", str(error))

    def test_all_initial_members_have_left(self):
        """The others restart with the same list. The empty machines create nothing."""
        self.start(5, 6)
        self.cluster.run(15)
        request = {
            "change": "decommission",
            "subjects": ["node-1", "node-2", "node-3"],
            "cluster_version": CLUSTER_VERSION,
        }
        self.result(self.client.ask(self.cluster.addresses[0], commands.ChangeMap, request, 5.0))
        self.cluster.run(120)
        self.assertEqual([type(each) for each in self.cluster.fatal_errors.values()], [HasLeft] * 3)
        self.wipe(1, 2, 3)
        for number in (4, 5, 6):
            self.cluster.crash(number)
        self.start(1, 2, 3, 4, 5, 6, 7)
        self.cluster.run(20)
        self.assert_one_cluster(4, 5, 6)
        self.cluster.crash(7)
        self.start(7, join=(Address(ip_of(4), PORT),))
        self.cluster.run(10)
        self.assert_one_cluster(4, 5, 6, 7)
        self.client = self.cluster.client(7)
        self.assertEqual(self.get("key"), b"value")


class RestoredTests(RestoreCase):
    def test_only_initial_members_are_restored(self):
        self.result(self.begin_backup())
        cluster = self.new_cluster([self.file] * 3)
        cluster.found()
        cluster.disks[4] = self.restored_disk(4, self.file)
        error = self.assertRaises(ConfigurationError, cluster.start_node, 4)
        self.assertIn("was restored from a backup", str(error))
        cluster.disks[5] = SteadyDisk()
        cluster.start_node(5)
        cluster.run(5)
        self.assertEqual(self.found_in(cluster, cluster.client(5)), self.values)
