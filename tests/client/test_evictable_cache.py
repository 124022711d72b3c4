"""The option ``EVICTABLE`` of a cache, and the warning that nothing is evicted."""

from contextlib import ExitStack
from unittest import mock

from django.core.exceptions import ImproperlyConfigured
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import redirects
from kvtwist.core.rights import Kind, Principal
from kvtwist.django import eviction_check
from kvtwist.django.cache import KvtwistCache
from kvtwist.django.eviction_check import RETRY_SECONDS, warn_unless_evicting
from kvtwist.node.limits import Limits
from kvtwist.node.monitoring.responders import StatusResponders
from tests.certificates import Certificates
from tests.client.test_django import DjangoCase
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase, DurableCluster
from tests.engines.gateways import Gateways

EVICTABLE = {"OPTIONS": {"EVICTABLE": True}}
LIMITS = Limits(evictable_bytes_max=1 << 20)


class OptionTests(DjangoCase):
    def keys(self):
        return [each.key for each in self.kv.scan("")]

    def test_the_keys_and_clear(self):
        cache, exact = (
            KvtwistCache("", EVICTABLE),
            KvtwistCache("", {"OPTIONS": {"MAX_ENTRIES": 1}}),
        )
        cache.set("a", "page")
        exact.set_many({"a": "token", "b": "token"})
        kept = [b"django:cache:::1:a", b"django:cache:::1:b"]
        self.assertEqual(self.keys(), [*kept, b"kvtwist-evictable:django:cache:::1:a"])
        self.assertEqual((cache.get("a"), exact.get("a")), ("page", "token"))
        cache.clear()
        self.assertEqual(self.keys(), kept)
        cache.set("a", "page")
        exact.clear()
        self.assertEqual(cache.get("a"), "page")

    def test_the_probes_follow(self):
        options = {"EVICTABLE": True, "IGNORE_EXCEPTIONS": True}
        cache = KvtwistCache("", {"OPTIONS": options, "KEY_PREFIX": "p"})
        self.assertEqual(cache._guarded._namespace, b"kvtwist-evictable:django:cache:p:")

    def test_bad_options(self):
        for options in ({"EVICTABLE": "yes"}, {"evictable": True}):
            error = self.assertRaises(ImproperlyConfigured, KvtwistCache, "", {"OPTIONS": options})
            self.assertIn("EVICTABLE", str(error))

    def test_the_first_write_starts_one_check_and_does_not_wait(self):
        started = []

        async def endless(client):
            started.append(client)
            await Deferred()

        def checks(write, params):
            started.clear()
            eviction_check._checked.clear()
            for _ in range(2):
                write(KvtwistCache("", params))
            self.kv.delete("django:cache:::1:a")  # the client's thread has now run the check
            self.kv.delete("kvtwist-evictable:django:cache:::1:a")
            return len(started)

        self.patch(eviction_check, "warn_unless_evicting", endless)
        for write in (
            lambda cache: cache.set("a", 1),
            lambda cache: cache.add("a", 1),
            lambda cache: cache.set_many({"a": 1}),
        ):
            self.assertEqual((checks(write, EVICTABLE), checks(write, {})), (1, 0))
        peers = tuple(self.kv._peers)
        redirect = redirects.Redirect(frozenset(peers), peers, b"test:")
        with mock.patch.object(redirects, "active", redirect):
            self.assertEqual(checks(lambda cache: cache.set("a", 1), EVICTABLE), 0)


class WarningTests(DurableCase):
    size, partitions = 3, 8

    def setUp(self):
        self.unbounded, status = set(), StatusResponders._status

        def without_bound(*arguments):
            answer = status(*arguments)
            if answer["name"] in self.unbounded:
                del answer["evictable_bytes_max"]
            return answer

        self.patch(StatusResponders, "_status", without_bound)
        self.patch(eviction_check, "_warned", set())
        self.start_cluster()
        self.lines = []

    def start_cluster(self):
        self.cluster = DurableCluster(self.size, self.partitions)
        self.cluster.limits = LIMITS
        self.found()

    def check(self, client):
        client._kv.links.log.report = lambda subject, news: (
            subject == "the cache" and self.lines.append(news)
        )
        return Deferred.fromCoroutine(warn_unless_evicting(client))

    def test_nodes_that_evict(self):
        self.result(self.check(self.client))
        self.assertEqual(self.lines, [])

    def test_one_warning_names_a_leader_that_does_not(self):
        leader = self.result(self.client.topology()).leaders[0]
        self.unbounded.add(leader.name)
        for _ in range(2):
            self.result(self.check(self.client))
        (line,) = self.lines
        self.assertRegex(line, f"{leader.name} evicts nothing.* --evictable-bytes-max")

    def test_an_outage_only_delays_the_check(self):
        self.unbounded.update(each.name for each in self.result(self.client.topology()).members)
        with ExitStack() as cuts:
            for number in (1, 2, 3):
                cuts.enter_context(self.cluster.network.cut(CLIENT_IP, ip_of(number)))
            checking = self.check(self.client)
            self.cluster.run(10)
        self.assertEqual(self.lines, [])
        self.cluster.run(RETRY_SECONDS)
        self.result(checking)
        self.assertEqual(len(self.lines), 1)


class GatewayTests(SynchronousTestCase):
    def test_it_warns(self):
        self.patch(eviction_check, "_warned", set())
        gateways, lines = Gateways(1), []
        gateways.network.run(1)
        client = gateways.client(1)
        client._kv.links.log.report = lambda _, news: lines.append(news)
        gateways.run(warn_unless_evicting(client))
        (line,) = lines
        self.assertIn("evicts nothing", line)


class CertificateTests(WarningTests):
    """The same, for a client that may use only its cache's keys."""

    def start_cluster(self):
        self.cluster = DurableCluster(self.size, self.partitions)
        self.cluster.limits = LIMITS
        self.cluster.certificates = certificates = Certificates()
        self.cluster.found()
        principal = Principal(Kind.CLIENT, "shop", (), (b"kvtwist-evictable:django:",))
        self.client = self.cluster.client(cert=certificates.file(principal))
