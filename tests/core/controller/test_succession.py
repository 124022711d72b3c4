"""The next leader, for each situation and each cause. A letter is a member, and *c* leads."""

from dataclasses import replace
from typing import get_args

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import first_group
from kvtwist.core.controller.succession import STABLE_TICKS, Cause, Facts, successors, too_distant

GROUP = first_group(2, tuple("abc"))
STABLE = dict.fromkeys("ab", STABLE_TICKS)
USUAL = Facts("c", "a", [2, 1], STABLE, {}, ())
"""*a* is the owner, and *b* has the longer log."""
NEAR, FAR = [0.001], [0.08]
A_FAR, B_FAR = {"a": FAR, "b": NEAR}, {"a": NEAR, "b": FAR}

RANKINGS = [
    # owner, slow, move, stopping, disk, failed
    ("a  ab ab ba ba ba", {}),
    ("a  ab ab ab ab ab", {"followers": [1, 2]}),
    ("ba ba ba ba ba ba", {"candidates": "ba"}),
    ("b  ba ba ba ba ba", {"candidates": "bca"}),
    ("-  ab ab ba ba ba", {"candidates": "ca"}),
    ("-  b  ab ba ba ba", {"alive_ticks": STABLE | {"a": STABLE_TICKS - 1}}),
    ("a  a  a  a  a  ab", {"alive_ticks": STABLE | {"b": 0}}),
    ("-  -  -  -  -  ba", {"alive_ticks": {}}),
    ("-  b  ba ba ba ba", {"slow": "a"}),
    ("a  a  ab ab ab ab", {"slow": "b"}),
    ("-  -  ab ba ba ba", {"slow": "ab"}),
    ("-  ba ba ba ba ba", {"round_trips": A_FAR}),
    ("a  ab ab ab ab ab", {"round_trips": B_FAR}),
    ("-  a  ab ab ab ab", {"round_trips": A_FAR, "slow": "b"}),
    ("-  b  b  b  b  b ", {"followers": [2]}),  # a is a learner
    ("a  a  a  a  a  a ", {"followers": [9, 1]}),  # the map has no member for 9
    ("a  a  a  ab ab ab", {"group": GROUP.without_voter(2)}),
]

DISTANCES = {
    # the pings to a and to b, and whether a is distant
    "no pings yet": ([], [], False),
    "far from a near majority": (8 * FAR, 8 * NEAR, True),
    "no near member is known": (8 * FAR, [], False),
    "equal distances": (8 * FAR, 8 * FAR, False),
    "under 50 ms": ([0.049], NEAR, False),
    "under ten times as far": (FAR, [0.009], False),
    "one late ping delays the handover": (7 * NEAR + FAR, 8 * NEAR, True),
    "it has come near": (7 * FAR + NEAR, 8 * NEAR, False),
    "it has moved away": (5 * NEAR + 3 * FAR, 8 * NEAR, True),
    "the near member is busy": (8 * FAR, NEAR + 7 * FAR, True),
    "all are late twice": (6 * NEAR + 2 * FAR, 6 * NEAR + 2 * FAR, True),
    "the leader has moved away": (5 * NEAR + 3 * FAR, 5 * NEAR + 3 * FAR, False),
}


def ranking(cause, group=GROUP, **facts):
    return "".join(name for name, _ in successors(group, replace(USUAL, **facts), cause)) or "-"


class SuccessionTests(SynchronousTestCase):
    def test_rankings(self):
        for expected, facts in RANKINGS:
            found = {cause: ranking(cause, **facts) for cause in get_args(Cause)}
            self.assertEqual(found.pop("unreadable"), found["disk"])
            self.assertEqual(found.pop("starved"), found["slow"])
            del found["replay"], found["link"]
            self.assertEqual([*found.values()], expected.split(), facts)

    def test_a_replica_that_replays_is_the_last_resort(self):
        facts = {"replays": {"a": True, "b": False}, "followers": [1, 2]}
        found = {cause: ranking(cause, **facts) for cause in get_args(Cause)}
        self.assertEqual(found.pop("owner"), "-")
        for cause in ("slow", "starved", "replay", "link"):
            self.assertEqual(found.pop(cause), "b")
        self.assertEqual({*found.values()}, {"ba"})
        self.assertEqual(ranking("stopping", **facts, slow="b"), "ba")

    def test_a_leader_that_replays_needs_a_successor_that_is_known_to_be_current(self):
        self.assertEqual(ranking("replay"), "-")
        self.assertEqual(ranking("replay", replays={"a": False, "b": False}, slow="a"), "ba")

    def test_a_slow_link_needs_a_majority_of_the_others_but_no_stable_successor(self):
        self.assertEqual(ranking("link", alive_ticks={"a": 1, "b": 1}), "ba")
        self.assertEqual(ranking("link", slow="b"), "a")
        self.assertEqual(ranking("link", alive_ticks={"a": 1}), "-")

    def test_a_flapping_member_leads_only_if_it_is_needed(self):
        self.assertEqual([ranking(each, flapping="a") for each in ("owner", "slow")], ["-", "ab"])

    def test_distances(self):
        for case, (to_a, to_b, is_distant) in DISTANCES.items():
            facts = replace(USUAL, round_trips={"a": to_a, "b": to_b})
            found = too_distant(GROUP, facts), successors(GROUP, facts, "owner")
            self.assertEqual(found, (["a"], []) if is_distant else ([], [("a", 1)]), case)
