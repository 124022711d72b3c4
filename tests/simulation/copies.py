"""Enumerates the ways in which three members can start from intact and copied directories.

``python -m tests.simulation.copies [NUMBER ...]`` runs all cases, or those with these numbers.
``--seed`` and ``--count`` choose a sample, as the campaign does.

The copies are made while a key is "old". Then a client overwrites it, and all nodes stop. They
start again one after the other, node-1 first. Once an old copy has met an intact witness of that
write, no read may return "old". The only exception is a history in which copies of a majority have
run, and which has acknowledged a client's write: it looks like a working cluster with a clone.
Two witnesses are a majority that has had a write since the copies, so they must serve, unless the
clone `Past.is_irrefutable`.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import sys
import traceback
from collections import Counter, defaultdict
from functools import cache
from itertools import chain, product
from random import Random
from typing import NamedTuple

from twisted.internet.defer import Deferred

from kvtwist.core.address import Address
from kvtwist.core.cluster.sync_history import RUNS_MAX
from kvtwist.core.status.status import status_object
from kvtwist.errors import KvtwistError
from kvtwist.testing.disk import Disk
from kvtwist.testing.garbage import uncollected
from kvtwist.wire.survey import Survey
from tests.cluster import PORT, ip_of
from tests.durable import DurableCluster, salvaged_values

ALL = (1, 2, 3)
INTACT, ROLLED_BACK, CLONED = "intact", "rolled back", "cloned"
WRITE, WITNESS_STOPS = "a client tries to write", "the witness stops"
POWER_CUT, RESTARTS = "power cut", "restarts"
ENDS = SERVES, FAILED, WAITS, STALE = "serves", "FAILED", "waits", "stale, as permitted"
MEETING_SECONDS = 2.5
LONG_REHEARSAL_WRITES = 100
"""They need more syncs than `RESTARTS`. Only a clone that is ahead can accuse its original."""


class Past(NamedTuple):
    """What has happened to the directories.

    :ivar directories: with which each member starts. A cloned one has run with other copies.
    :ivar stopped: the members that were stopped for their copy.
    :ivar away: the member that was down from before the copies until the end; 0 if there is none.
    :ivar rehearsal: the members whose copies have run together in another network.
    :ivar rehearsal_writes: whether a client has written there.
    :ivar after_write: `POWER_CUT` if each stop from then on loses what was not synced. `RESTARTS`
        if the cluster restarts without a write, more often than a sync history has runs.
    """

    directories: tuple[str, ...]
    stopped: tuple[int, ...]
    away: int = 0
    rehearsal: tuple[int, ...] = ()
    rehearsal_writes: bool = False
    after_write: str = ""

    def having(self, *kinds: str) -> set[int]:
        return {each for each in ALL if self.directories[each - 1] in kinds}

    @property
    def old(self) -> set[int]:
        return self.having(ROLLED_BACK, CLONED)

    @property
    def witnesses(self) -> set[int]:
        return self.having(INTACT) - {self.away}

    @property
    def first_two_meet(self) -> bool:
        """Whether they are an old copy and a witness."""
        return bool(self.old & {1, 2} and self.witnesses & {1, 2})

    @property
    def is_irrefutable(self) -> bool:
        """Whether a clone's original has been down since the copy, and the clone has run with only
        one other copy. It then looks like the witness of that member's rollback."""
        return self.away in self.having(CLONED) and self.rehearsal != ALL

    def copies_known_to(self, *numbers: int) -> set[int]:
        """The members whose copies have run in the history of these directories."""
        return {*self.rehearsal} if self.having(CLONED) & {*numbers} else set()


class Case(NamedTuple):
    """:ivar moved: the members at a new address. Only their ``--peers`` has the new addresses.
    :ivar between: what happens before the last member starts; empty for nothing.
    """

    past: Past
    moved: tuple[int, ...]
    between: str = ""

    @property
    def beginning(self) -> tuple:
        """All that decides the run until two members have started."""
        past = self.past._replace(directories=self.past.directories[:2])
        if CLONED not in past.directories:
            past = past._replace(rehearsal=(), rehearsal_writes=False)
        return past, () if self.moved == (3,) else self.moved


def _subsets(numbers) -> list[tuple[int, ...]]:
    choices = product(*(((), (each,)) for each in sorted(numbers)))
    return [sum(each, ()) for each in choices]


def _pasts():
    """Members differ only by their place in the order of starts, so this covers all orders."""
    for directories, away in product(product((INTACT, ROLLED_BACK, CLONED), repeat=3), (0, *ALL)):
        past = Past(directories, (), away)
        if not (past.old and past.witnesses) or away in past.having(ROLLED_BACK):
            continue  # the copy of a member that was away is intact, unless it has run
        cloned = past.having(CLONED)
        groups = [each for each in _subsets(ALL) if len(each) > 1 and cloned <= {*each}]
        for group, writes in product(groups, (False, True)) if cloned else [((), False)]:
            running = (past.old | {*group}) - {away}
            moments = {(), (*sorted(running),)} if cloned else _subsets(running)
            for stopped in sorted(moments):
                yield Past(directories, stopped, away, group, writes)


def _placed_pasts():
    """Power cuts and restarts change what the witnesses know, and not who finds whom. So with them,
    either nobody moves, or the old copies do. Clones then come from all members that were up."""
    yield from product(_pasts(), _subsets(ALL))
    for after_write, past in product((POWER_CUT, RESTARTS), _pasts()):
        if not past.rehearsal or {*past.rehearsal} == {*ALL} - {past.away}:
            for moved in ((), (*sorted(past.old),)):
                yield past._replace(after_write=after_write), moved


def cases() -> list[Case]:
    return [
        Case(past, moved, between)
        for past, moved in _placed_pasts()
        for between in ("", WRITE, WITNESS_STOPS)
        if between != WRITE or past.witnesses == {3}  # otherwise a witness is there already
        if between != WITNESS_STOPS or past.first_two_meet
    ]


def at(number: int) -> Address:
    return Address(ip_of(number), PORT)


def _cluster(first_start: int) -> DurableCluster:
    """Processes of different networks must not draw the same nonces."""
    cluster = DurableCluster(3, 1)
    cluster._start_count = first_start
    return cluster


def _call(cluster, numbers, method, *arguments):
    client = cluster.client(*numbers, timeout_seconds=1.0)
    try:
        return cluster.network.result_of(getattr(client, method)(*arguments))
    finally:
        client.close()


def _kept(after_write: str) -> int:
    """How many unsynced writes outlast a stop."""
    return 0 if after_write == POWER_CUT else sys.maxsize


@cache
def _original(stopped: tuple[int, ...], away: int, after_write: str) -> dict[str, dict[int, Disk]]:
    """The intact and the rolled-back disks."""
    cluster = _cluster(0)
    cluster.found()
    _call(cluster, ALL, "put", "key", "old")
    cluster.run(1.0)
    if away:
        cluster.crash(away, kept=sys.maxsize)
        cluster.run(2.0)
    for number in stopped:
        cluster.crash(number, kept=sys.maxsize)
    copies = {each: cluster.disks[each].copy() for each in ALL}
    for number in stopped:
        cluster.start_node(number)
    cluster.run(3.0)
    _call(cluster, ALL, "put", "key", "new")
    cluster.run(1.2)
    running = [*cluster.nodes]
    for _ in range(RUNS_MAX + 1 if after_write == RESTARTS else 0):
        for number in running:
            cluster.crash(number, kept=sys.maxsize)
        cluster.start(*running)
        cluster.run(1.5)
    for number in running:
        cluster.crash(number, kept=_kept(after_write))
    return {INTACT: cluster.disks, ROLLED_BACK: copies}


@cache
def _rehearse(past: Past) -> dict[int, Disk]:
    copies = _original(past.stopped, past.away, past.after_write)[ROLLED_BACK]
    apart, places = _cluster(100), [10 + each for each in past.rehearsal]
    for number in past.rehearsal:
        apart.disks[number] = copies[number].copy()
        apart.start_node(number, listen=at(10 + number), founders=(*map(at, places),))
    apart.run(3.0)
    if past.rehearsal_writes:
        for _ in range(LONG_REHEARSAL_WRITES if past.after_write == RESTARTS else 1):
            _call(apart, places, "put", "rehearsal", "done")
        apart.run(0.5)
    return {each: apart.disks[each].copy() for each in past.rehearsal}


def forget_disks() -> None:
    """Empty the caches. A mutant must neither use the disks of other code, nor leave its own."""
    _original.cache_clear()
    _rehearse.cache_clear()


def _disk(past: Past, number: int) -> Disk:
    """A new disk with which this member starts."""
    kind = past.directories[number - 1]
    if kind == CLONED:
        return _rehearse(past._replace(directories=()))[number].copy()
    return _original(past.stopped, past.away, past.after_write)[kind][number].copy()


class Run:
    """Starts the first two members. Any case with the same `Case.beginning` can `finish` it."""

    def __init__(self, case: Case) -> None:
        self.case = case
        self.cluster = _cluster(200)
        self.cluster.disks = {each: _disk(case.past, each) for each in (1, 2)}
        self.running: set[int] = set()
        self.stale_among: list[int] = []
        self.have_copies_worked = False
        self.start(1, MEETING_SECONDS)
        self.start(2, MEETING_SECONDS)
        if case.past.first_two_meet:
            self.read()

    @property
    def places(self) -> dict[int, int]:
        return {each: each + 20 * (each in self.case.moved) for each in ALL}

    def start(self, number: int, seconds: float) -> None:
        moved = {"founders": (*map(at, self.places.values()),)} if number in self.case.moved else {}
        self.cluster.start_node(number, listen=at(self.places[number]), **moved)
        self.running.add(number)
        self.cluster.run(seconds)

    def crash(self, number: int) -> None:
        self.cluster.network.crash(ip_of(self.places[number]))
        self.cluster.disks[number].crash(_kept(self.case.past.after_write))
        self.running.remove(number)

    def read(self) -> set[bytes]:
        """Through each node, because they may be in different majorities."""
        found, running = set(), sorted(self.running)
        for number in running:
            with contextlib.suppress(KvtwistError):
                found.add(bytes(_call(self.cluster, [self.places[number]], "get", "key").value))
        if b"old" in found and not self.have_copies_worked:
            self.stale_among = self.stale_among or running
        return found

    def finish(self, case: Case) -> str:
        """Returns how the run has ended."""
        assert case.beginning == self.case.beginning
        self.case, past = case, case.past
        self.cluster.disks[3] = _disk(past, 3)
        if self.case.between == WITNESS_STOPS:
            self.crash(min(past.witnesses))
        elif self.case.between == WRITE:
            with contextlib.suppress(KvtwistError):
                _call(self.cluster, [self.places[1], self.places[2]], "put", "other", "done")
                self.have_copies_worked = len((past.old - {3}) | past.copies_known_to(1, 2)) > 1
                self.cluster.run(0.3)
        self.start(3, MEETING_SECONDS)
        found = self.read()
        if not found or (b"old" in found and past.witnesses & self.running):
            assert self._status()["summary"]["level"] == "bad", "status reports no problem"
        if len(past.witnesses & self.running) > 1 and not past.is_irrefutable:
            assert b"new" in found, "a copy stops a majority that has had a write"
        self._restart_without_witnesses()
        if not past.rehearsal_writes:
            assert not self.stale_among, f"a stale read while {self.stale_among} run"
        assert any(self._value_on(each) == b"new" for each in ALL), "no disk has the write"
        return STALE if b"old" in found else SERVES if found else WAITS

    def _restart_without_witnesses(self) -> None:
        """The old copies must not forget that they have met one."""
        for number in sorted(self.running):
            self.crash(number)
        others = sorted({*ALL} - self.case.past.witnesses)
        if len(others) > 1:
            for number in others:
                self.start(number, 0.8)
            self.read()

    def _status(self):
        survey = Survey(self.cluster.client().ask)
        asking = survey.ask_everything([*map(at, self.places.values())])
        self.cluster.network.result_of(Deferred.fromCoroutine(asking))
        return status_object(survey)

    def _value_on(self, number: int) -> bytes | None:
        with contextlib.suppress(KvtwistError):  # it has no partition
            return salvaged_values(self.cluster.disks[number]).get(b"key")
        return None


def _end_of(run: Run, number: int, case: Case) -> str:
    try:
        return run.finish(case)
    except Exception as error:
        why = error if isinstance(error, AssertionError) else traceback.format_exc()
        print(f"FAILED case {number}: {why}: {case}", flush=True)
        return FAILED


def _end_in_child(run: Run, number: int, case: Case) -> str:
    """`_end_of`, but it leaves *run* as it is."""
    _disk(case.past, 3)  # fills the caches of this process
    if child := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        assert code in range(len(ENDS)), f"the process of case {number} has ended with {code}"
        return ENDS[code]
    try:
        os._exit(ENDS.index(_end_of(run, number, case)))
    finally:
        os._exit(ENDS.index(FAILED))


def _ends_of(numbered: list[tuple[int, Case]]) -> list[str]:
    """Run cases that have the same beginning."""
    *others, last = numbered
    with uncollected():
        run = Run(last[1])
        ends = [*(_end_in_child(run, *each) for each in others), _end_of(run, *last)]
        del run
    return ends


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.copies")
    parser.add_argument("numbers", type=int, nargs="*")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--count", type=int, default=sys.maxsize)
    asked, numbered = parser.parse_args(arguments), [*enumerate(cases())]
    sample = sorted(Random(asked.seed).sample(numbered, min(asked.count, len(numbered))))
    chosen = [numbered[each] for each in asked.numbers] or sample
    groups = defaultdict(list)
    for number, case in chosen:
        groups[case.beginning].append((number, case))
    with multiprocessing.Pool() as pool:
        ends = Counter(chain.from_iterable(pool.imap_unordered(_ends_of, groups.values())))
    print(f"{len(chosen)} cases:", ", ".join(f"{count} {end}" for end, count in ends.most_common()))
    return 1 if ends[FAILED] else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
