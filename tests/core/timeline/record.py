"""Records events of simulated clusters, and the timeline that they make.

    python -m tests.core.timeline.record [NAME...]

It writes ``recorded/NAME.jsonl`` with the events, and ``recorded/NAME.txt`` with the timeline of
all nodes and that of node-1 alone. Read each changed sentence with the eyes of somebody who has
never heard of Raft.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from twisted.python.failure import Failure

from kvtwist.core.cluster.groups import group_of
from kvtwist.core.events import Event
from kvtwist.core.timeline import EventTimeline, TimelineItem
from kvtwist.errors import DiskFull
from kvtwist.service import Node
from kvtwist.wire.commands import ChangeMap
from tests.cluster import ip_of
from tests.durable import DurableCluster, replicas_of

FOLDER: Final = Path(__file__).parent / "recorded"
PARTITIONS: Final = 16
CALM_SECONDS: Final = 6.0
"""After so long, each partition is led by its owner."""


class RecordedCluster(DurableCluster):
    """Keeps the events of all its nodes."""

    def __init__(self, size: int) -> None:
        super().__init__(size, PARTITIONS)
        self.events: list[Event] = []
        self.found()
        self.run(CALM_SECONDS)

    def start_node(self, number: int, **changes: Any) -> Node:
        node = super().start_node(number, **changes)
        for event in node.events.after(0):
            self._add(event)
        node.events.listen(self._add)
        return node

    def _add(self, event: Event) -> None:
        """Each node has a clock of its own, but an event is reported when it happens."""
        self.events.append(event._replace(at_seconds=self.network.clock.now))

    def cut(self, *pairs: str, seconds: float = 5.0) -> None:
        """Cut the network for a while, for example between the nodes ``12`` and ``13``."""
        with ExitStack() as cuts:
            for one, other in map(tuple, pairs):
                cuts.enter_context(self.network.cut(ip_of(int(one)), ip_of(int(other))))
            self.run(seconds)

    def move(self, source: str, target: str, count: int = PARTITIONS) -> None:
        """Move replicas of *source* to *target*, of partitions that *target* does not have."""
        rows = self.nodes[1].cluster.founded().placement.replicas
        found = [at for at, row in enumerate(rows) if source in row and target not in row]
        for partition in found[:count]:
            arguments = {"change": "move", "subjects": [str(partition), source, target]}
            self.client().ask(self.addresses[1], ChangeMap, arguments, 30.0)


def bootstrap(cluster: RecordedCluster) -> None:
    """Only the bootstrap."""


def killed(cluster: RecordedCluster) -> None:
    cluster.crash(2)
    cluster.run(5.0)
    cluster.start_node(2)


def two_killed(cluster: RecordedCluster) -> None:
    cluster.crash(3)
    cluster.run(1.0)
    cluster.crash(2)
    cluster.run(5.0)
    cluster.start_node(3)
    cluster.run(3.0)
    cluster.start_node(2)


def frozen(cluster: RecordedCluster) -> None:
    host = cluster.network.host(ip_of(3))
    host.freeze()
    cluster.run(4.0)
    host.thaw()


def cut_off(cluster: RecordedCluster) -> None:
    cluster.cut("12", "13")


def pair_cut(cluster: RecordedCluster) -> None:
    cluster.cut("12")


def cut_in_two(cluster: RecordedCluster) -> None:
    cluster.cut("13", "14", "15", "23", "24", "25")


def full_disk(cluster: RecordedCluster) -> None:
    cluster.disks[2].problem = DiskFull("the disk is full: 0 bytes are left")
    writes = [cluster.client().put(f"{at}", "v") for at in range(50)]
    for write in writes:
        write.addErrback(lambda _: None)
    cluster.run(4.0)
    cluster.disks[2].problem = None


def stopped(cluster: RecordedCluster) -> None:
    cluster.network.result_of(cluster.nodes[3].stopService())
    cluster.run(3.0)
    cluster.crash(3)
    cluster.start_node(3)


def all_restarted(cluster: RecordedCluster) -> None:
    for number in (1, 2, 3):
        cluster.crash(number)
    cluster.run(3.0)
    for number in (1, 2, 3):
        cluster.start_node(number)
        cluster.run(0.5)


def moved(cluster: RecordedCluster) -> None:
    """All partitions of node-1 that node-4 does not have move there. One of them is large."""
    value = b"v" * 500_000
    for _ in range(4):
        cluster.network.result_of(cluster.client().put(cluster.key_of(1), value))
    cluster.move("node-1", "node-4")
    cluster.run(10.0)


def target_killed(cluster: RecordedCluster) -> None:
    """node-4 is killed before it has its copy."""
    cluster.move("node-1", "node-4", count=1)
    cluster.run(0.8)
    cluster.crash(4)
    cluster.run(5.0)
    cluster.start_node(4)


def replaced(cluster: RecordedCluster) -> None:
    """Two replicas of node-3 stop because of a bug, and it gets new ones."""
    replicas = replicas_of(cluster.nodes[3])
    for partition in (1, 2):
        replica = replicas.replica(group_of(partition))
        replicas._stop_replica(replica, Failure(ValueError("a count below 0")))


SCENES: Final[dict[str, tuple[int, Callable[[RecordedCluster], None]]]] = {
    "bootstrap": (3, bootstrap),
    "killed": (3, killed),
    "two_killed": (3, two_killed),
    "frozen": (3, frozen),
    "cut_off": (3, cut_off),
    "pair_cut": (3, pair_cut),
    "cut_in_two": (5, cut_in_two),
    "full_disk": (3, full_disk),
    "stopped": (3, stopped),
    "all_restarted": (3, all_restarted),
    "moved": (4, moved),
    "target_killed": (4, target_killed),
    "replaced": (3, replaced),
}
"""The number of nodes, and what happens to them."""


def record(name: str) -> None:
    size, play = SCENES[name]
    cluster = RecordedCluster(size)
    play(cluster)
    cluster.run(CALM_SECONDS)
    events = sorted(cluster.events, key=lambda event: event.at_seconds)
    lines = [
        json.dumps([*event._replace(at_seconds=round(event.at_seconds, 3))]) for event in events
    ]
    (FOLDER / f"{name}.jsonl").write_text("\n".join([*lines, ""]))
    (FOLDER / f"{name}.txt").write_text(told(read(name)))


def read(name: str) -> list[Event]:
    """The recorded events."""
    lines = (FOLDER / f"{name}.jsonl").read_text().splitlines()
    return [Event(*json.loads(line)) for line in lines]


def items(events: Iterable[Event], members: Iterable[str] = ()) -> list[TimelineItem]:
    """The timeline as a viewer sees it in the end, who looked at it all the time."""
    timeline, found = EventTimeline(members), {}
    end_seconds = 0.0
    for event in events:
        for item in timeline.take(event.at_seconds):
            found[item.id] = item
        timeline.add(event)
        end_seconds = event.at_seconds
    for item in timeline.take(end_seconds + 60):
        found[item.id] = item
    return sorted(
        (item for item in found.values() if item.text), key=lambda item: (item.at_seconds, item.id)
    )


def told(events: Iterable[Event]) -> str:
    """The timeline of all nodes with its details, then that of node-1 alone."""
    events = list(events)
    members = {event.node for event in events}
    alone = items((event for event in events if event.node == "node-1"), members)
    lines = [*_lines(items(events), True), "", "node-1 alone:", "", *_lines(alone, False)]
    return "\n".join([*lines, ""])


def _lines(timeline: Iterable[TimelineItem], with_details: bool) -> Iterator[str]:
    for item in timeline:
        took = f" ({item.took_seconds:.2f} s)" if item.took_seconds else ""
        yield f"{item.at_seconds:05.2f} {item.level:4} {item.text}{took}"
        if with_details and item.at_seconds > 1:  # the bootstrap is the same in all recordings
            yield from (f"             {detail}" for detail in item.details)


if __name__ == "__main__":
    for each in sys.argv[1:] or SCENES:
        record(each)
