"""What a salvage does with the intents that it finds, by `kvtwist.core.state.two_phase`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from kvtwist.core.state.operations import Get
from kvtwist.core.state.steps import Resolve
from kvtwist.core.state.transactions import Coordinated, Transactions


class Decisions(NamedTuple):
    """What is left of the transactions whose home is one partition.

    :ivar is_complete: whether its replica certainly has every committed entry.
    """

    coordinated: Mapping[int, Coordinated]
    is_complete: bool


_MISSING = Decisions({}, False)


def settle(
    partition: int, transactions: Transactions, homes: Mapping[int, Decisions]
) -> tuple[list[Resolve], list[bytes]]:
    """The entries that end the committed intents of *partition*, and the keys that are in doubt.

    All other intents are dropped. That is certainly right if their home is complete, and has them
    undecided. If it does not have them, they are not committed, or forgotten. Only an incomplete
    replica can have the intent of a forgotten one.

    :param homes: of the partitions that are left.
    """
    resolves, in_doubt = [], []
    own = homes.get(partition, _MISSING)
    for (home, index), intent in transactions.intents.items():
        coordinated, is_complete = homes.get(home, _MISSING)
        found = coordinated.get(index)
        if found is not None and found.votes:
            votes = dict(zip(found.others, found.votes, strict=True))
            if votes.get(partition) == intent.vote:
                resolves.append(Resolve(0, home, index, intent.vote))
        elif not (is_complete and (found is not None or own.is_complete)):
            in_doubt += [each.key for each in intent.part.operations if not isinstance(each, Get)]
    return resolves, [*dict.fromkeys(in_doubt)]
