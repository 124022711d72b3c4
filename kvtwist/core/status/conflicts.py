"""What status says when its addresses lead to two clusters, or a member runs twice."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any

from kvtwist.core.cluster.cluster_ids import Vote, disagreement
from kvtwist.core.status.summary import Summary
from kvtwist.core.words import names

_STOP_THE_COPY = (
    "One side runs from copied data directories. Stop the copies, and delete nothing else: see "
    "docs/operations/runbooks.md#a-cluster-was-copied"
)
_CLONE_OR_ROLLBACK = (
    "If it runs from a copied data directory, stop it. If it is the real member, those that refuse "
    "it were rolled back, and acknowledged writes may be lost. Delete no directory: see "
    "docs/operations/runbooks.md#a-cluster-was-copied"
)


def other_clusters(votes: Collection[Vote]) -> Iterator[Summary]:
    if clusters := disagreement(votes):
        yield Summary(
            "bad",
            f"The addresses lead to {clusters}.",
            "A client may use the wrong one. Stop the nodes that do not belong here, or correct "
            "--peers: see docs/operations/runbooks.md#the-addresses-lead-to-two-clusters",
        )


def duplicates(answers: Iterable[Mapping[str, Any]]) -> dict[str, list[str]]:
    """The addresses of each member that has answered from several processes.

    A node reports the address that it advertises, however it was reached.
    """
    places: dict[tuple[str, str], set[str]] = {}
    for each in answers:
        places.setdefault((each["name"], each["identity"]), set()).add(each["address"])
    return {name: sorted(found) for (name, _), found in places.items() if len(found) > 1}


def duplicate_members(answers: Iterable[Mapping[str, Any]]) -> Iterator[Summary]:
    for name, addresses in sorted(duplicates(answers).items()):
        text = f"{name} runs more than once: at {' and at '.join(addresses)}."
        yield Summary("bad", text, _STOP_THE_COPY)


def refusers(answers: Iterable[Mapping[str, Any]]) -> dict[tuple[str, str], set[str]]:
    """The members that refuse a node as a clone, by that node's name and address."""
    found: dict[tuple[str, str], set[str]] = {}
    for each in answers:
        for clone in each.get("clones") or ():
            if not clone.get("accusation"):
                found.setdefault((clone["name"], clone["address"]), set()).add(each["name"])
    return found


def quarantines(answers: Iterable[Mapping[str, Any]]) -> Iterator[Summary]:
    """The members that do not vote, because they cannot refute evidence of a rollback."""
    accusers = {
        each["name"]: found
        for each in answers
        if (found := [clone for clone in each.get("clones") or () if clone.get("accusation")])
    }

    def ids(clones: Iterable[Mapping[str, Any]]) -> str:
        return ",".join(sorted({clone["accusation"] for clone in clones}))

    for name, clones in sorted(accusers.items()):
        who = names(f"{clone['name']} at {clone['address']}" for clone in clones)
        yield Summary(
            "bad",
            f"{name} does not vote: {who} may have writes that it lacks (accusation "
            f"{ids(clones)}).",
            f"If that is a real member, {name} runs from an old copy or has run with one, and "
            "acknowledged writes may be lost: start the other members, and delete no directory. "
            "If you are sure that "
            f"it is a copy, stop it, and restart {names(accusers)} with "
            f"--dismiss={ids(chain(*accusers.values()))}. See "
            "docs/operations/runbooks.md#a-node-does-not-vote",
        )


def refused_clones(answers: Collection[Mapping[str, Any]]) -> Iterator[Summary]:
    """Report each node that members refuse as a clone.

    Refusal can be mutual: a clone also refuses the real members. So a node is not reported if each
    of its refusers is itself refused by more members than that node is.
    """
    refused = refusers(answers)
    against = {
        each["name"]: len(refused.get((each["name"], each["address"]), ())) for each in answers
    }
    for (name, address), who in sorted(refused.items()):
        if any(against[each] <= len(who) for each in who):
            text = f"{name} at {address} has another history, and is refused by {names(who)}."
            yield Summary("bad", text, _CLONE_OR_ROLLBACK)
