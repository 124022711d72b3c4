"""How the leader of a group brings the group to the replicas that the map wants.

`next_step` looks only at what is true now, and returns one step. It remembers nothing. So a step
that got lost is simply the next step again, and a new leader continues where the last one stopped.

1. Remove each learner that is not wanted.
2. Add each wanted replica that is missing, as a learner.
3. Wait until all learners are ready. No vote changes before that.
4. Change one vote after the other. The first possible one of these is next:

   a. Promote a learner.
   b. Remove an absent voter that is not wanted.
   c. Remove a present voter that is not wanted. The leader is the last one, and hands over first.

**What may fail meanwhile.** The *reserve* is the number of present voters minus the majority. So
many voters may fail, and the group still works. Step 4 always takes the change that leaves the
largest reserve, and waits if that is negative. With n voters, of which p are present, it leaves:

* (a) p + 1 - majority(n + 1)
* (b) p - majority(n - 1), which is the same
* (c) p - 1 - majority(n - 1), which is one less

A replica can fail just before a change. The leader cannot know that, and the reserve is then one
less than it believes. That is why (a) comes before (b). An absent voter may return and restore the
majority, but a removed one cannot.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from kvtwist.core.raft.configuration import AddLearner, Change, Configuration, Promote, Remove
from kvtwist.core.raft_terms import majority


@dataclass(frozen=True, slots=True)
class HandOverFirst:
    """The leader is not wanted, so another replica must lead before the next change.

    :ivar to: the wanted voters that are present; never empty. Choose the one whose log is closest.
    """

    to: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class WaitFor:
    """No change is possible now.

    :ivar replicas: the learners that are not ready, or the voters that are absent; never empty.
    """

    replicas: tuple[int, ...]


def next_step(
    wanted: Collection[int],
    configuration: Configuration,
    present: Collection[int],
    ready: Collection[int],
    me: int,
) -> Change | HandOverFirst | WaitFor | None:
    """The next step of the leader *me*; ``None`` if the voters are the wanted ones, and there are
    no learners.

    :param wanted: the voters that the map wants; at least one.
    :param configuration: the latest one of the group. It must be committed before the next change.
    :param present: the voters that answer the leader and have caught up, and the leader itself.
    :param ready: the learners that may become voters.
    """
    voters, learners, row = set(configuration.voters), set(configuration.learners), set(wanted)
    if unwanted := learners - row:
        return Remove(min(unwanted))
    if missing := row - voters - learners:
        return AddLearner(min(missing))
    if late := learners.difference(ready):
        return WaitFor(tuple(sorted(late)))

    absent = voters.difference(present)
    leaving = voters - row
    change: Change
    if learners:
        change = Promote(min(learners))
    elif leaving & absent:
        change = Remove(min(leaving & absent))
    elif leaving:
        # The leader stays until the others are gone. If it went first, all wanted voters could be
        # absent, and no replica could take over.
        change = Remove(min(leaving - {me} or leaving))
    else:
        return None

    voters_after = voters ^ {change.replica}
    if len(voters_after - absent) < majority(len(voters_after)):
        return WaitFor(tuple(sorted(absent)))
    if change == Remove(me):
        return HandOverFirst(tuple(sorted(row - absent)))
    return change
