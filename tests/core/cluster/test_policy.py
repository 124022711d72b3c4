"""Revocations and settings as bytes."""

from dataclasses import MISSING, fields

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.policy import Policy
from kvtwist.core.cluster.topology import Topology
from kvtwist.errors import ConfigurationError


class PolicyTests(SynchronousTestCase):
    def test_fixed_bytes(self):
        policy = Policy(("A7",), 5, 77, 1 << 21, "zone:a", True)
        data = (
            b'{"is_paused": true, "leaders": "zone:a", "move_bytes_per_second": 2097152, '
            b'"replace_after_seconds": 77, "replicas_wanted": 5, "revoked": ["A7"]}'
        )
        self.assertEqual((policy.encode(), Policy.decode(data)), (data, policy))

    def test_invalid(self):
        serials = (b'{"revoked": %s}' % each for each in (b'"A7"', b"[1]", b'["x"]'))
        for data in (b"", b"[]", b'{"later": 1}', b'{"replicas_wanted": -1}', *serials):
            self.assertRaises(ConfigurationError, Policy.decode, data)

    def test_a_new_setting_belongs_here(self):
        """Otherwise backups would lose it."""
        settings = {each.name for each in fields(Topology) if each.default is not MISSING}
        settings.remove("is_partial")  # describes the reader, and is never stored
        settings.remove("origin")  # of the logs, which a restored cluster begins anew
        settings.remove("layout")  # --groups decides
        settings.remove("has_host_zones")  # a restored cluster is a new one
        self.assertEqual(settings | {"replicas_wanted"}, {each.name for each in fields(Policy)})
