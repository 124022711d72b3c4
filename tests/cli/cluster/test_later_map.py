"""``kvcli`` and clients work with the map of a later release. Nodes refuse it."""

import json
from dataclasses import replace
from pathlib import Path

from twisted.internet.defer import Deferred

from kvtwist.cli.cert import revocation
from kvtwist.cli.cluster import members, rebalance
from kvtwist.cli.cluster.status import status
from kvtwist.cli.files import backup
from kvtwist.core.cluster import meta
from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION
from kvtwist.core.cluster.policy import DEFAULT_POLICY, Policy
from kvtwist.errors import ConfigurationError, Unavailable
from kvtwist.wire import survey, values
from tests.cli.cluster.test_members import MembersTestCase
from tests.cli.test_commands import PEERS


def later(data):
    """The same map with a higher version, and an addition wherever one can be."""
    fields = json.loads(data) | {"cluster_version": CLUSTER_VERSION + 1, "origin": [1, 1, 1, []]}
    bootstrap, groups = fields["founding"], fields["groups"]
    for each in (fields, fields["settings"], bootstrap, bootstrap["settings"]):
        each["new"] = {}
    replicas = [each for group in groups for each in group[3]]
    for row in (*fields["members"], *bootstrap["members"], *groups, *replicas, fields["origin"]):
        row.append("new")
    return json.dumps(fields).encode()


class LaterMapTests(MembersTestCase):
    def result(self, deferred):
        return self.cluster.network.result_of(deferred)

    def send_maps(self, change):
        """Only kvcli gets them, so the nodes go on."""
        ask = self.client.ask

        def changed(answer):
            if "topology" in answer:
                return answer | {"topology": change(answer["topology"])}
            return answer

        self.patch(type(self.client), "ask", lambda _, *rest: ask(*rest).addCallback(changed))

    def test_commands(self):
        commands = (
            (members.show_settings, PEERS),
            (rebalance.rebalance_status, PEERS),
            (rebalance.ring_after, PEERS, ["node-4"], []),
        )
        before = [self.lines_of(*each) for each in commands]
        self.send_maps(later)
        self.assertEqual([self.lines_of(*each) for each in commands], before)
        self.assertEqual([row["replicas"] for row in self.rows().values()], [8, 8, 8])
        self.lines_of(members.change_setting, PEERS, "replace-after", 77)
        self.cluster.run(1.0)  # members send the map that they have saved
        self.assertIn("replace-after  77", self.lines_of(members.show_settings, PEERS))

    def test_nodes_refuse_it_and_nobody_writes_it_back(self):
        sent = []
        self.send_maps(lambda data: sent.append(later(data)) or sent[-1])
        seen = self.result(Deferred.fromCoroutine(members.changeable(self.client, PEERS)))
        self.assertEqual(seen.cluster_version, CLUSTER_VERSION + 1)
        self.assertRaises(ValueError, meta.encode, replace(seen, is_paused=True))
        error = self.assertRaises(ConfigurationError, meta.decode, sent[0], 1)
        self.assertIn("use a later kvtwist", str(error))

    def test_a_later_format_is_refused(self):
        self.send_maps(lambda data: json.dumps(json.loads(data) | {"format": 99}).encode())
        error = self.assertRaises(Unavailable, self.lines_of, members.member_list, PEERS)
        self.assertIn("format 99", str(error))

    def test_an_unknown_state_of_a_member(self):
        states = {"states": ["standby", "active", "active"]}
        self.patch(survey, "read_topology", lambda answer: values.read_topology(answer | states))
        self.send_maps(lambda data: data.replace(b'"active"', b'"standby"', 1))
        self.assertEqual(self.rows()["node-1"]["state"], "standby")
        self.assertIn("standby", self.run_command(status, PEERS, False, as_json=True)[1].out)

    def test_only_a_backup_refuses_an_unknown_setting(self):
        encode, more = Policy.encode, b', "new": 1, "revoked": ["AB12"]}'
        self.patch(
            Policy, "encode", lambda e: encode(e) if e is DEFAULT_POLICY else encode(e)[:-1] + more
        )
        self.assertIn(
            "AB12",
            self.run_command(
                revocation.list_revoked, revocation.Issued(Path(self.mktemp()), lambda _: None)
            )[1].out,
        )
        asking = backup._policy(self.client, self.result(self.client.topology()))
        self.assertRaises(Unavailable, self.result, Deferred.fromCoroutine(asking))
