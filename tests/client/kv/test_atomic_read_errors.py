"""The error and the report of an atomic read name the key that is the cause, and its partition."""

from kvtwist.client import Condition, Get
from kvtwist.core.rights import Kind, Principal
from kvtwist.core.ring import partition_of
from kvtwist.errors import ConditionsFailed, Forbidden, ManyFailed, TooLarge, Unavailable
from tests.certificates import Certificates
from tests.durable import DurableCase, DurableCluster

KEYS = [f"app:{number}" for number in range(12)]


class NamedKeyTests(DurableCase):
    partitions = 8

    def setUp(self):
        self.cluster, self.reports = DurableCluster(3, self.partitions, 1), []
        self.cluster.certificates = Certificates()
        self.cluster.found()
        self.cluster.run(2.0)
        cert = self.cluster.certificates.file(Principal(Kind.CLIENT, "web", write=(b"app:",)))
        self.client = self.cluster.client(cert=cert, on_call=self.reports.append)

    def read(self, keys, **options):
        return self.client.transaction(*map(Get, keys), **options)

    def assert_names(self, key, kind, reading):
        error = self.assertRaises(kind, self.result, reading)
        number = partition_of(key.encode(), self.partitions)
        self.assertRegex(str(error), rf"\[\w+ '{key[:9]}[^,]*, partition {number}, node-\d]$")
        (report,) = (each for each in self.reports if each.error is error)
        self.assertEqual((report.key, report.partition), (key.encode(), number))

    def test_a_forbidden_key(self):
        """The calls are concurrent, and each has its own."""
        methods = (self.read, self.client.observe, self.client.get_available) * 3
        calls = [method([*KEYS, f"secret:{at}"]) for at, method in enumerate(methods)]
        for at, call in enumerate(calls):
            self.assert_names(f"secret:{at}", Forbidden, call)

    def test_a_long_key(self):
        key = "app:" + "x" * 5000
        self.assert_names(key, TooLarge, self.read([*KEYS, key]))

    def test_a_long_value(self):
        self.result(self.client.put("app:long", bytes(5 << 20)))
        self.assert_names("app:long", TooLarge, self.read([*KEYS, "app:long"]))

    def test_a_false_condition(self):
        for key in KEYS:
            when = [Condition(each, int(each == key)) for each in KEYS]
            self.assert_names(key, ConditionsFailed, self.read(KEYS, when=when))

    def test_an_unavailable_key(self):
        *others, lost = (self.cluster.key_of(number, "app:") for number in (1, 2, 3))
        self.result(self.read(KEYS))
        self.cluster.crash(3)
        self.assert_names(lost, Unavailable, self.read([*others, lost]))
        self.assert_names(lost, ManyFailed, self.client.get_available([*others, lost]))
