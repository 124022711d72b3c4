"""Nothing that a release has made public is removed or changed (`tests.releases.surface`)."""

from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.releases import RELEASES
from tests.releases.surface import breaches, read, surface

SURFACES = Path(__file__).with_name("surfaces")

ALIASES = {
    "kvtwist.client.Client()": ["chance"],
    "kvtwist.service.Node()": ["hopeless", "2:hopeless", "hopeless=None", "chance", "4:chance"],
    "kvtwist.service.NodeConfig()": ["settings", "4:settings", "5:limits", "6:data_dir"],
    **{f"AMP {name}": ["once:Blob"] for name in ("Put", "Delete", "CompareAndSet", "Increment")},
    "AMP PutMany": ["onces:Blob"],
    "AMP Hello": ["expected_identity:Unicode", "auth:Blob"],
    "AMP Hello answer": ["always expected_identity", "always auth"],
}
"""Of 9e09182. They work, but no signature shows them: `tests.releases.test_former_names` does."""

WITHOUT_EFFECT = ("trace:Blob", "keyspace:Natural", "applied:Blob")
"""Optional fields that 9e09182 had reserved for later use."""

CHANGED_BY_0_1_0 = {
    "AMP Found": ["is gone"],
    "AMP Found answer": ["is gone"],
    "AMP Found errors": ["is gone"],
    "kvcli local": ["argument 0 default=3"],
    "kvnode defaults": ["keys-per-request-max=10000"],
    "kvtwist.client.Record": ["unpacks to 2"],
    "kvtwist.core.raft": ["Senseless", "Settings", "Snapshot"],
    "kvtwist.node.limits.Limits()": [
        "keys_per_request_max=10000",
        "7:answer_bytes_unread_max",
        "8:tell_bytes_unsent_max",
        "9:held_bytes_max",
        "10:backups_max",
        "11:idle_seconds_max",
        "12:box_bytes_per_second_min",
        "13:connections_max",
        "14:connections_per_address_max",
    ],
}
"""Where the two releases differ, the later one wins. Nothing may be added to this."""

FALSE_ADVICE = {
    f"kvtwist.errors.{name}()": [
        "advice='the outcome of the write is unknown: read the key to see'"
    ]
    for name in ("NoAnswer", "NodeFault", "OutcomeUnknown")
}
"""The write can arrive after that read."""

CORRECTED = {
    "e078201e": {"kvtwist.blocking.Leader.give_back()": ["async"], **FALSE_ADVICE},
    "bcdd5f67": FALSE_ADVICE,
    "e666a6cd": FALSE_ADVICE,
}
"""``give_back`` returned a coroutine that a blocking program could not run, and so did nothing."""


class SurfaceTests(SynchronousTestCase):
    maxDiff = None

    def test_since_0_1_0(self):
        stored = {path.stem: read(path) for path in SURFACES.iterdir() if path.stem != "9e09182"}
        self.assertLessEqual({*RELEASES.values()} - {"9e09182"}, stored.keys())
        today = surface({path for each in stored.values() for path in each.get("types", ())})
        for release, released in stored.items():
            self.assertEqual(breaches(released, today), CORRECTED.get(release, {}), release)

    def test_9e09182(self):
        released = read(SURFACES / "9e09182.txt")
        released["AMP DescribeReplicas answer"] = ["following:Natural"]  # 0.1.0 answers in JSON
        left = {
            subject: [
                fact for fact in facts if fact not in (*WITHOUT_EFFECT, *ALIASES.get(subject, ()))
            ]
            for subject, facts in breaches(released, surface()).items()
        }
        self.assertEqual({key: facts for key, facts in left.items() if facts}, CHANGED_BY_0_1_0)

    def test_rule(self):
        """Additions pass. Removals and new demands do not."""
        released = {"f()": ["a", "needs a", "b", "b=1"]}
        self.assertEqual(breaches(released, {"f()": ["a", "b", "b=1", "c"], "g()": []}), {})
        changed = {"f()": ["a", "b", "b=2", "c", "needs c"]}
        self.assertEqual(breaches(released, changed), {"f()": ["b=1", "needs c"]})
        self.assertEqual(breaches(released, {}), {"f()": ["is gone"]})
