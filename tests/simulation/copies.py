"""Enumerates the ways in which three members can start from intact and copied directories.

``python -m tests.simulation.copies [NUMBER ...]`` runs all cases, or those with these numbers.
``--seed`` and ``--count`` choose a sample, as the campaign does.

The copies are made while a key is "old". Then a client overwrites it, and all nodes stop. They
start again one after the other, node-1 first. Once an old copy has met an intact witness of that
write, no read may return "old". The only exception is a history in which copies of a majority have
run, and which has acknowledged a client's write: it looks like a working cluster with a clone.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import sys
from collections import Counter
from functools import lru_cache
from itertools import product
from random import Random
from typing import NamedTuple

from twisted.internet.defer import Deferred

from kvtwist.core.address import Address
from kvtwist.core.status.status import status_object
from kvtwist.errors import KvtwistError
from kvtwist.testing.disk import Disk
from kvtwist.wire.survey import Survey
from tests.cluster import PORT, ip_of
from tests.durable import DurableCluster, salvaged_values

ALL = (1, 2, 3)
INTACT, ROLLED_BACK, CLONED = "intact", "rolled back", "cloned"
WRITE, WITNESS_STOPS = "a client tries to write", "the witness stops"
MEETING_SECONDS = 2.5


class Past(NamedTuple):
    """What has happened to the directories.

    :ivar directories: with which each member starts. A cloned one has run with other copies.
    :ivar stopped: the members that were stopped for their copy.
    :ivar away: the member that was down from before the copies until the end; 0 if there is none.
    :ivar rehearsal: the members whose copies have run together in another network.
    :ivar rehearsal_writes: whether a client has written there.
    """

    directories: tuple[str, ...]
    stopped: tuple[int, ...]
    away: int = 0
    rehearsal: tuple[int, ...] = ()
    rehearsal_writes: bool = False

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


def cases() -> list[Case]:
    return [
        Case(past, moved, between)
        for past in _pasts()
        for moved in _subsets(ALL)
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


def _rehearse(past: Past, copies: dict[int, Disk]) -> dict[int, Disk]:
    apart, places = _cluster(100), [10 + each for each in past.rehearsal]
    for number in past.rehearsal:
        apart.disks[number] = copies[number].copy()
        apart.start_node(number, listen=at(10 + number), founders=(*map(at, places),))
    apart.run(3.0)
    if past.rehearsal_writes:
        _call(apart, places, "put", "rehearsal", "done")
        apart.run(0.5)
    return {each: apart.disks[each].copy() for each in past.rehearsal}


@lru_cache(maxsize=1)
def _disks(past: Past) -> dict[int, Disk]:
    cluster = _cluster(0)
    cluster.found()
    _call(cluster, ALL, "put", "key", "old")
    cluster.run(1.0)
    if past.away:
        cluster.crash(past.away, kept=sys.maxsize)
        cluster.run(2.0)
    for number in past.stopped:
        cluster.crash(number, kept=sys.maxsize)
    copies = {each: cluster.disks[each].copy() for each in ALL}
    for number in past.stopped:
        cluster.start_node(number)
    cluster.run(3.0)
    _call(cluster, ALL, "put", "key", "new")
    cluster.run(1.2)
    for number in [*cluster.nodes]:
        cluster.crash(number, kept=sys.maxsize)
    clones = _rehearse(past, copies) if past.rehearsal else {}
    sources = {INTACT: cluster.disks, ROLLED_BACK: copies, CLONED: clones}
    return {each: sources[past.directories[each - 1]][each] for each in ALL}


class Run:
    def __init__(self, case: Case) -> None:
        self.case, self.past = case, case.past
        self.cluster = _cluster(200)
        self.cluster.disks = {number: disk.copy() for number, disk in _disks(case.past).items()}
        self.places = {each: each + 20 * (each in case.moved) for each in ALL}
        self.running: set[int] = set()
        self.may_be_stale = self.past.rehearsal_writes

    def start(self, number: int, seconds: float) -> None:
        moved = {"founders": (*map(at, self.places.values()),)} if number in self.case.moved else {}
        self.cluster.start_node(number, listen=at(self.places[number]), **moved)
        self.running.add(number)
        self.cluster.run(seconds)

    def crash(self, number: int) -> None:
        self.cluster.network.crash(ip_of(self.places[number]))
        self.cluster.disks[number].crash(sys.maxsize)
        self.running.remove(number)

    def read(self) -> set[bytes]:
        """Through each node, because they may be in different majorities."""
        found, running = set(), sorted(self.running)
        for number in running:
            with contextlib.suppress(KvtwistError):
                found.add(bytes(_call(self.cluster, [self.places[number]], "get", "key").value))
        assert b"old" not in found or self.may_be_stale, f"a stale read while {running} run"
        return found

    def run(self) -> str:
        """Returns how the run has ended."""
        try:
            return self._run()
        except AssertionError as error:
            raise AssertionError(f"{error}: {self.case}") from None

    def _run(self) -> str:
        past = self.past
        self.start(1, MEETING_SECONDS)
        self.start(2, MEETING_SECONDS)
        if past.first_two_meet:
            self.read()
        if self.case.between == WITNESS_STOPS:
            self.crash(min(past.witnesses))
        elif self.case.between == WRITE:
            with contextlib.suppress(KvtwistError):
                _call(self.cluster, [self.places[1], self.places[2]], "put", "other", "done")
                self.may_be_stale |= len((past.old - {3}) | past.copies_known_to(1, 2)) > 1
                self.cluster.run(0.3)
        self.start(3, MEETING_SECONDS)
        found = self.read()
        if not found or (b"old" in found and past.witnesses & self.running):
            assert self._status()["summary"]["level"] == "bad", "status reports no problem"
        self._restart_without_witnesses()
        assert any(self._value_on(each) == b"new" for each in ALL), "no disk has the write"
        return "stale, as permitted" if b"old" in found else "serves" if found else "waits"

    def _restart_without_witnesses(self) -> None:
        """The old copies must not forget that they have met one."""
        for number in sorted(self.running):
            self.crash(number)
        others = sorted({*ALL} - self.past.witnesses)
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


def _end_of(numbered: tuple[int, Case]) -> str:
    number, case = numbered
    try:
        return Run(case).run()
    except AssertionError as error:
        print(f"FAILED case {number}: {error}", flush=True)
        return "FAILED"


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.copies")
    parser.add_argument("numbers", type=int, nargs="*")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--count", type=int, default=sys.maxsize)
    asked, numbered = parser.parse_args(arguments), [*enumerate(cases())]
    sample = sorted(Random(asked.seed).sample(numbered, min(asked.count, len(numbered))))
    chosen = [numbered[each] for each in asked.numbers] or sample
    with multiprocessing.Pool() as pool:
        ends = Counter(pool.imap_unordered(_end_of, chosen, 16))
    print(f"{len(chosen)} cases:", ", ".join(f"{count} {end}" for end, count in ends.most_common()))
    return 1 if ends["FAILED"] else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
