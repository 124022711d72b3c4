"""The true state of the whole group, which no single member can know.

The ledger only remembers. The invariants are in `tests.simulation.raft.invariants`.
"""

from __future__ import annotations

from kvtwist.core.raft import Configuration, Entry, EntryKind, Role
from tests.simulation.raft.disk import Disk, Image
from tests.simulation.raft.machine import Answer
from tests.simulation.raft.member import Member

Before = tuple[int, EntryKind, bytes]
"""The term of the previous entry, and the kind and data of this one."""


class View:
    """What the ledger knows about one member.

    :ivar number: the number of its latest Ready since it started.
    :ivar emitted_index: the last entry in its log at that Ready.
    :ivar emitted_leading: the term in which it was the leader at that Ready; 0 if it was not.
    :ivar handed_index: the last entry that it was given to apply, or that its snapshot has.
    :ivar configurations: the configurations in its log, with their indexes. The first belongs to
        the start of the log.
    :ivar match: for a leader, the progress of each replica.
    :ivar last_indexes: for a leader, when its log has grown, in its own ticks, and how far.
    :ivar has_sent_entries: for a leader, whether it has sent entries since the last check.
    :ivar is_quiescent: for a leader, whether it was quiescent.
    """

    def __init__(self, member: Member) -> None:
        self.member = member
        self.begin()

    def begin(self) -> None:
        """The member has started."""
        member = self.member
        image, raft = member.disk.written, member.raft
        self.number = 0
        self.emitted_index = image.last_index
        self.emitted_leading = 0
        self.handed_index = member.machine.applied
        self.configurations = configurations_of(image)
        self.match: dict[int, int] = {}
        self.last_indexes: list[tuple[int, int]] = []
        self.seen: tuple[object, ...] = ()
        self.term = raft.term if raft is not None else 0
        self.vote = raft.vote if raft is not None else 0
        self.commit = raft.commit_index if raft is not None else 0
        self.applied = member.machine.applied
        self.role = Role.FOLLOWER
        self.leading_term = 0
        self.has_sent_entries = False
        self.is_quiescent = False

    def old_last_index(self) -> int:
        """For a leader, its last index two election timeouts ago; 0 if it did not lead then.

        A member may collect its work for a tick. So two ticks are added.
        """
        until = self.member.ticks - 2 * self.member.settings.election_timeout_ticks - 2
        return max((index for ticks, index in self.last_indexes if ticks <= until), default=0)

    def take_entries(self, entries: tuple[Entry, ...]) -> None:
        """*entries* replace the log from the first one on."""
        first = entries[0].index
        while self.configurations[-1][0] >= first:
            self.configurations.pop()
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION:
                place = (entry.index, Configuration.decode(entry.data))
                self.configurations.append(place)


def configurations_of(image: Image) -> list[tuple[int, Configuration]]:
    """The configurations in a log, with their indexes. The first belongs to its start."""
    return [
        (image.compacted_index, image.configuration),
        *(
            (entry.index, Configuration.decode(entry.data))
            for entry in image.entries
            if entry.kind is EntryKind.CONFIGURATION
        ),
    ]


class Ledger:
    """The history of the group.

    :param configuration: the first configuration.
    :ivar views: for each member that has ever existed.
    :ivar leaders: the leader of each term.
    :ivar leader_logs: for each term, the terms of the entries in the leader's log, from index 0 on.
    :ivar committed: all entries that a member knew to be committed. The one at 0 is a placeholder.
    :ivar commit_terms: the term in which each of them was committed.
    :ivar configurations: the committed configurations, with their indexes.
    :ivar entries: every entry that was in any log, by index and term.
    :ivar votes: the candidate that got a vote, by voter and term.
    :ivar answers: the answers of the state machine, by index.
    :ivar digests: the digests of the state machine, by index.
    :ivar asked: the commit index at the start of each read.
    """

    def __init__(self, configuration: Configuration) -> None:
        self.views: dict[int, View] = {}
        self.leaders: dict[int, int] = {}
        self.leader_logs: dict[int, list[int]] = {}
        self.committed: list[Entry] = [Entry(0, 0, EntryKind.NOOP)]
        self.commit_terms = [0]
        self.configurations: list[tuple[int, Configuration]] = [(0, configuration)]
        self.entries: dict[tuple[int, int], Before] = {}
        self.votes: dict[tuple[int, int], int] = {}
        self.answers: dict[int, Answer | None] = {}
        self.digests: dict[int, bytes] = {}
        self.asked: dict[bytes, int] = {}

    @property
    def commit_index(self) -> int:
        """The highest commit index that any member has reached."""
        return len(self.committed) - 1

    @property
    def configuration(self) -> Configuration:
        """The latest committed configuration."""
        return self.configurations[-1][1]

    def configuration_at(self, index: int) -> Configuration:
        """The configuration that is valid at a committed entry."""
        return next(each for place, each in reversed(self.configurations) if place <= index)

    def commit(self, entry: Entry, term: int) -> None:
        """The leader of *term* has committed the next entry."""
        self.committed.append(entry)
        self.commit_terms.append(term)
        if entry.kind is EntryKind.CONFIGURATION:
            self.configurations.append((entry.index, Configuration.decode(entry.data)))

    def disk(self, replica: int) -> Disk | None:
        """The disk of *replica*, if it exists."""
        view = self.views.get(replica)
        return None if view is None else view.member.disk

    def agrees(self, image: Image, index: int, term: int) -> bool:
        """Whether a disk has the same entries up to *index* as the leader of *term*."""
        if index <= image.compacted_index:
            return index <= self.commit_index
        held, log = image.term_at(index), self.leader_logs.get(term)
        if held is None or log is None or index >= len(log):
            return False
        return held == log[index]


def holders(ledger: Ledger, voters: tuple[int, ...], entry: Entry) -> int:
    """The number of voters whose disks have *entry* for certain."""
    count = 0
    for voter in voters:
        disk = ledger.disk(voter)
        if disk is None:
            continue
        image = disk.durable
        # Compacted entries were applied, and other invariants have checked them then.
        if entry.index <= image.compacted_index or image.term_at(entry.index) == entry.term:
            count += 1
    return count
