"""Records the lessons: python docs/start/lessons.py FOLDER, or `make lessons`.

Each lesson is a run of a simulated cluster. The same seed is the same run, until kvtwist changes.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.client import Client
from kvtwist.core.address import parse_address
from kvtwist.core.events import Event
from kvtwist.core.words import joined
from kvtwist.errors import KvtwistError, OutcomeUnknown
from kvtwist.testing import SimulatedCluster
from kvtwist.wire.event_reader import EventReader

PAUSE_SECONDS = 0.02
LONG_SECONDS = 0.5

WHY_ELECTION = (
    "All keys are divided into 16 partitions. Each partition has a leader, a node that takes all "
    "its reads and writes. Two other nodes have copies, and follow the leader. If they hear "
    "nothing from it, one of them becomes a candidate: it votes for itself, and asks the others "
    "for their votes. With the votes of two of the three nodes, a majority, it is the new leader. "
    "Elections are numbered, and the number is called the term."
)
WHY_NOTHING_LOST = (
    "Each partition has three copies, on three nodes. Its leader answers a write only when two of "
    "the three have it on their disks. A new leader needs the votes of two nodes, and a node votes "
    "only for one whose copy is at least as new as its own. Two nodes have the write, and two "
    "nodes vote. There are only three nodes, so at least one of the two nodes that voted has the "
    "write. So the new leader has every write that was answered. Type a key above the ring to see "
    "the way of a write."
)
WHY_LATE = (
    "The program had sent the write to a node that could not finish it. After a second it sent the "
    "write to another node. Each write has a number, so the cluster carries it out only once."
)
WHY_REFUSED = (
    "Elections are numbered. node-3 sends the number of an old one, so the others refuse its "
    "messages, and it stops leading. Until then it does no harm. A write counts only when a "
    "majority has it on disk. Before a leader answers a read, it asks a majority whether it still "
    "leads. So node-3 cannot answer with an old value."
)
WHY_ALONE = (
    "A write counts only when two of the three nodes have it on disk. node-1 reaches no other "
    "node, so it never says that a write is done. The program learns this for each partition that "
    "node-1 led, and waits a second each time. That is why there are fewer writes for a while."
)
WHY_UNKNOWN = (
    "The write can be lost, or late, or its answer can be lost. For the program all three look the "
    "same. So it reads the key. If the write is not there, it can still arrive. If that would do "
    "harm, write with compare_and_set from the beginning: the program can then send the write "
    "again with the same version, and only one of the two takes place."
)
WHY_RUMOUR = (
    "node-1 told node-5 that it was dead. node-5 refuted that, with a higher number than the "
    "accusation had. node-1 passed this on to three nodes, and each of them does the same. So the "
    "others know that node-5 is alive, although they get no message from it. They do not need to "
    "trust their own ears alone. docs/internals/failure-detection.md explains it."
)


class Writer:
    """A program that always writes: each key once, one after the other."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._client = cluster.client(timeout_seconds=10.0)
        self._is_over = False
        self.acknowledged: list[str] = []
        self.failed = 0
        self._has_waited = False
        self._writing = Deferred.fromCoroutine(self._write())
        cluster.note("A program begins to write new keys, one after the other.")

    async def _write(self) -> None:
        number = 0
        while not self._is_over:
            number += 1
            began = self._cluster.reactor.seconds()
            try:
                await self._client.put(f"key-{number}", f"value-{number}")
            except KvtwistError:
                self.failed += 1
            else:
                self.acknowledged.append(f"key-{number}")
                self._tell_if_late(self._cluster.reactor.seconds() - began)
            await deferLater(self._cluster.reactor, PAUSE_SECONDS)

    def _tell_if_late(self, seconds: float) -> None:
        """Say so when the first write has waited for long."""
        if seconds > LONG_SECONDS and not self._has_waited:
            self._has_waited = True
            self._cluster.note(
                f"A write took {seconds:.1f} s. The program waits for each write before it begins "
                "the next one.",
                WHY_LATE,
            )

    def end(self) -> None:
        """Stop writing, then read everything again, and say what is there."""
        self._is_over = True
        self._cluster.run(self._writing)
        lost = [
            key for key in self.acknowledged if self._cluster.run(self._client.get(key)) is None
        ]
        self._cluster.note(
            f"{self.failed or 'No'} write{'' if self.failed == 1 else 's'} failed. The program "
            f"reads all {len(self.acknowledged):,} keys that it has written. {len(lost) or 'None'} "
            f"of them {'are' if len(lost) > 1 else 'is'} missing.",
            WHY_NOTHING_LOST,
        )


def election(cluster: SimulatedCluster) -> None:
    """A leader dies, and another node takes its place"""
    writer = Writer(cluster)
    cluster.advance(3)
    cluster.note(
        "When a node dies, the others elect new leaders. An election takes less than a second. To "
        'follow it, press "See it 10 times slower".',
        WHY_ELECTION,
    )
    cluster.node("node-2").kill()
    cluster.advance(5)
    cluster.node("node-2").start()
    cluster.advance(6)
    writer.end()


def frozen_node(cluster: SimulatedCluster) -> None:
    """A node stands still, and does not know it"""
    writer = Writer(cluster)
    cluster.advance(3)
    cluster.node("node-3").freeze()
    cluster.advance(4)
    cluster.note(
        "node-3 still believes that it leads. The others refuse its first messages, because they "
        "have new leaders.",
        WHY_REFUSED,
    )
    cluster.node("node-3").wake()
    cluster.advance(6)
    writer.end()


def split_network(cluster: SimulatedCluster) -> None:
    """The network is cut, and only one side may go on"""
    writer = Writer(cluster)
    cluster.advance(3)
    cluster.cut("node-1", "node-2", "node-3")
    cluster.note(
        "The program still reaches all three nodes. But node-1, which is alone, finishes no write. "
        "So the program sends these writes to another node.",
        WHY_ALONE,
    )
    cluster.advance(5)
    cluster.mend()
    cluster.advance(6)
    writer.end()


def unknown_outcome(cluster: SimulatedCluster) -> None:
    """A write gets no answer: did it take place?"""
    # Time for one attempt only: a retry through another node would overtake the late write.
    client = cluster.client(timeout_seconds=0.5)
    cluster.run(client.put("seat", "free"))
    cluster.note("A program, at the top left of the picture, keeps who has a seat.")
    cluster.advance(2)

    _write_without_answer(
        cluster, client, "alice", 0.002, "The write has arrived. Its answer is lost."
    )
    cluster.mend()
    cluster.note("The network works again.")
    cluster.advance(1)
    cluster.note(f"The program reads the seat: it belongs to {_owner(cluster)}.")
    cluster.advance(2)

    cluster.run(client.get("seat"))  # it has avoided the leader since the cut: find it again
    leader = cluster.leader("seat").name
    _write_without_answer(
        cluster, client, "bob", 0.0, "This time the write itself is still on its way.", leader
    )
    cluster.note(
        f"The program reads the seat through another node: it still belongs to {_owner(cluster)}."
    )
    cluster.advance(1)
    cluster.mend()
    cluster.note(f"The program reaches {leader} again. Only now the write arrives.")
    cluster.advance(1)
    cluster.note(f"The program reads the seat once more: now it belongs to {_owner(cluster)}.")
    cluster.advance(2)


def _write_without_answer(
    cluster: SimulatedCluster, client: Client, name: str, seconds: float, where: str, *nodes: str
) -> None:
    """Cut the program off from *nodes*, or from all, *seconds* after it has sent a write."""
    cluster.note(f"The program writes that the seat belongs to {name}.")
    writing = client.put("seat", name)
    cluster.advance(seconds)
    cluster.cut("client", *nodes)
    others = joined(nodes) if nodes else "all nodes"
    cluster.note(f"Just now the network between the program and {others} is cut. {where}")
    try:
        cluster.run(writing)
    except OutcomeUnknown:
        cluster.note(
            "The program gets no answer, but the error OutcomeUnknown. The write took place, or "
            "did not, or still will.",
            WHY_UNKNOWN,
        )
    cluster.advance(1)


def _owner(cluster: SimulatedCluster) -> str:
    record = cluster.run(cluster.client().get("seat"))
    assert record is not None
    return bytes(record.value).decode()


def rumour(cluster: SimulatedCluster) -> None:
    """A rumour travels: node-5 is alive"""
    events: list[Event] = []
    reader = EventReader(cluster.reactor, cluster.client().ask, events.append)
    cluster.run(reader.start(map(parse_address, cluster.addresses)))
    cluster.advance(1)
    cluster.node("node-5").freeze()
    cluster.advance(8)
    cluster.cut("node-5", "node-2", "node-3", "node-4")
    cluster.note("From now on, node-5 reaches only node-1.")
    cluster.advance(2)

    began = cluster.reactor.seconds()
    cluster.node("node-5").wake()
    cluster.advance(1)
    reader.stop()
    heard = [
        f"{event.node} after {event.at_seconds - began:.2f} s"
        for event in events
        if event.kind == "contradicted"
    ]
    cluster.note(
        f"The news that node-5 is alive has travelled: {joined(heard)}. Only node-1 has it from "
        "node-5 itself.",
        WHY_RUMOUR,
    )
    cluster.advance(5)
    cluster.mend()
    cluster.advance(5)


LESSONS: dict[str, Callable[[SimulatedCluster], None]] = {
    "election": election,
    "frozen-node": frozen_node,
    "split-network": split_network,
    "unknown-outcome": unknown_outcome,
    "rumour": rumour,
}
NODES = {"rumour": 5}
"""Lessons with more than three nodes."""


def main(folder: Path) -> None:
    """Write one page for each lesson into *folder*."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, lesson in LESSONS.items():
        with SimulatedCluster(nodes=NODES.get(name, 3), seed=42, groups="each") as cluster:
            cluster.advance(1)
            lesson(cluster)
            cluster.record(folder / f"{name}.html", lesson.__doc__ or "")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
