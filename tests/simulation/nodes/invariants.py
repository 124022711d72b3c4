"""The invariants of a running cluster.

`tests.simulation.nodes.watching` calls the `Inspector` for each new replica, each applied entry,
and each message that leaves. The `Ledger` knows the rest, above all the data on each disk.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from kvtwist.core.cluster.groups import FIRST_PARTITION_GROUP, META, NEW, Group
from kvtwist.core.cluster.meta import decode, encode
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.raft import Configuration, Entry, EntryKind, Message, Role
from kvtwist.core.raft.configuration import Change, Remove
from kvtwist.core.raft.messages import (
    AppendRequest,
    AppendResponse,
    Heartbeat,
    PreVoteRequest,
    PreVoteResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from kvtwist.core.state.answers import GenerationMismatch, GenerationSet
from kvtwist.core.state.commands import BulkWrite
from kvtwist.node.partitions.callbacks import ReadCallback
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.node.replication.serving.reads import Reads
from kvtwist.storage.layout import BASE
from kvtwist.testing.trace import Trace
from tests.expiries import index_problem
from tests.simulation.nodes.layouts import LayoutRules
from tests.simulation.nodes.ledger import (
    GroupLedger,
    Holder,
    Ledger,
    Promises,
    Violation,
    digest_of,
    groups_in,
    state_of,
)
from tests.simulation.nodes.membership import MemberRules
from tests.simulation.nodes.recent_reads import RecentReads

DIGEST_EVERY = 8
"""The whole state is hashed at each multiple of this index."""


class Breakdown(Exception):
    """An error that the simulator has put into a replica."""


class Inspector:
    """Compares the actions of all nodes with the ledger.

    :ivar topology: the latest map that any node has followed; ``None`` before the bootstrap.
    :ivar committed: the latest map that the meta group has committed; ``None`` before the first. A
        node can read it, and end, before any node has followed it.
    :ivar on_step: called with a node's name and the step of a move that it does now.
    :ivar unwatched: makes a context in which the nodes of another cluster can run.
    :ivar broken: the replicas that have stopped after a `Breakdown`, by group. They have not
        returned, and the map still has them.
    :ivar at_risk: the groups that have lost a disk while they were about to lose a voter, too.
    :ivar counts: the moves, and the stopped replicas that were replaced.
    """

    def __init__(self, ledger: Ledger, trace: Trace) -> None:
        self.ledger = ledger
        self.trace = trace
        self._names: dict[Replica, str] = {}
        self._owners: dict[object, Replica] = {}
        self._present: dict[str, dict[int, Replica]] = {}
        self._asked: dict[ReadCallback, int] = {}
        self._revisions: dict[ReadCallback, int] = {}
        self._highest_revisions: dict[int, int] = {}  # in any layout
        self._answer: object = None
        self._changes: dict[bytes, set[int]] = {}
        self._maps: dict[int, bytes] = {}
        self._epochs: dict[str, int] = {}
        self._given_up: set[str] = set()  # disks whose place another one has in a later map
        self._highest: dict[tuple[str, int], int] = {}
        self._held: dict[tuple[str, int], int | None] = {}
        self.members = MemberRules(trace.clock, ledger, self.wrong)
        self.layouts = LayoutRules(ledger, self.wrong)
        self.recent_reads = RecentReads(self)
        self.topology: Topology | None = None
        self.committed: Topology | None = None
        self.on_step: Callable[[str, str], None] = lambda name, step: None
        self.unwatched: Callable[[], AbstractContextManager[None]] = nullcontext
        self.broken: dict[int, set[int]] = {}
        self.at_risk: set[int] = set()
        self.counts: Counter[str] = Counter()
        self.violation: Violation | None = None

    def wrong(self, invariant: str, what: str) -> None:
        """An invariant does not hold. The error is raised, and also stored, because nodes catch
        errors."""
        violation = Violation(invariant, what)
        if self.violation is None:
            self.violation = violation
        raise violation

    # -- replicas -------------------------------------------------------------------------------

    def present(self, name: str) -> list[Replica]:
        """The replicas of a node since its last start."""
        return [*self._present.get(name, {}).values()]

    def name_of(self, replica: Replica) -> str:
        return self._names[replica]

    def replica_of(self, part: object) -> Replica:
        """The one that has this `Applier`, `Partition` or `Reads`."""
        return self._owners[part]

    def leading(self) -> list[Replica]:
        """The replicas on running nodes that believe to lead a partition."""
        return [
            replica
            for replicas in self._present.values()
            for replica in replicas.values()
            if replica.leads and replica.group >= FIRST_PARTITION_GROUP
        ]

    def gone(self, name: str) -> None:
        """A node has stopped."""
        self._present.pop(name, None)
        self.members.stopped(name)

    def ended(self, name: str, groups: Iterable[int]) -> None:
        """The replicas of these groups have ended on a node."""
        for group in groups:
            self._present.get(name, {}).pop(group, None)

    def started(self, name: str, replica: Replica, topology: Topology) -> None:
        """A replica was created from the data on its disk. Only the map creates one (M7)."""
        self._names[replica] = name
        self._owners[replica.applier] = replica
        for each in replica.partitions:
            self._owners[each] = self._owners[each.reads] = replica
        if self._is_old_copy(name):
            return
        self._present.setdefault(name, {})[replica.group] = replica
        group, raft = self.ledger.group_of(replica), replica.raft
        self.broken.get(replica.group, set()).discard(raft.replica)
        self._is_on_disk(name, replica.group, raft.replica, "runs")
        promises = group.promises.get(raft.replica)
        if promises is not None and raft.term < promises.term:
            self.wrong("term_never_falls", f"{name}: {replica.group}: {raft.term} after {promises}")
        if (
            promises is not None
            and raft.term == promises.term
            and promises.vote not in (0, raft.vote)
        ):
            self.wrong("vote_is_kept", f"{name}: {replica.group}: {raft.vote} after {promises}")
        self.layouts.started(name, replica, topology)
        if replica.applied_index >= group.base:  # not a new one, which waits for a snapshot
            self._same_state(name, replica, "after a restart")

    def _is_old_copy(self, name: str) -> bool:
        """Such a node may start, and ask who would vote for it. It must do nothing else."""
        return self.ledger.identity_on_disk(name) in self.ledger.rolled_back

    def demoted(self, name: str, evidence: str) -> None:
        """A node takes its directory for an old copy."""
        if not self._is_old_copy(name):
            self.wrong("only_old_copies_are_demoted", f"{name}: {evidence}")

    def will_stop(self, replica: Replica) -> None:
        """The simulator has planted an error. The replica counts as stopped from now on."""
        self.broken.setdefault(replica.group, set()).add(replica.raft.replica)

    def stopped(self, replica: Replica, why: BaseException | None) -> None:
        """A replica has stopped after an error. No disk has damaged data here, so this is a bug,
        unless the simulator has planted the error."""
        name, group = self._names[replica], replica.group
        if not isinstance(why, Breakdown):
            self.wrong("replicas_do_not_stop", f"{name}: {group}: {why!r}")
        self.trace.add("stopped", name, f"group {group} replica {replica.raft.replica}")
        if self._present.get(name, {}).get(group) is replica:
            del self._present[name][group]

    def taken(self, replica: Replica) -> None:
        """A node has taken a replica's Ready."""
        raft = replica.raft
        name = self._names.get(replica)
        if name is None or raft.role is not Role.LEADER:
            return
        group, log = self.ledger.group_of(replica), raft.log
        self._leads(name, replica.group, raft.replica, raft.term)
        index = log.configuration_index
        term = log.term_at(index) or 0
        group.used(index, term, raft.configuration)
        if index <= log.commit_index:
            group.is_configured(index, term)

    def step(self, replica: Replica, step: str) -> None:
        """A replica does this step of a move."""
        self.on_step(self._names[replica], step)

    def changing(self, replica: Replica, change: Change) -> None:
        """A leader is about to propose a change of its group."""
        if change == Remove(replica.raft.replica):
            self.wrong("leader_does_not_remove_itself", f"group {replica.group}: {change}")

    def can_spare(self, group: int, replicas: Iterable[int], for_good: bool = False) -> bool:
        """Whether a group has a majority without these replicas. Those that have stopped, or whose
        disk is lost or given up, do not count.

        Learners among them count as voters. The leader notices only after a moment that they are
        gone, and may promote them until then.

        :param for_good: whether it keeps this majority. If its row shrinks, a replica that had
            stopped is removed, even if it runs again.
        """
        known = self.ledger.groups[group]
        gone = {*replicas, *self.broken.get(group, ()), *self._lost(group)}
        row = self.committed.groups.get(group) if self.committed and for_good else None
        if row is not None and _shrinks(row):
            gone |= {each.id for each in row.leaving}
        return all(
            2 * len({*each.voters} - gone) > len({*each.voters} | gone.intersection(each.learners))
            for each in known.configurations
        )

    def _lost(self, group: int) -> set[int]:
        """The replicas whose disk is lost or given up."""
        return {
            id
            for id, holder in self.ledger.groups[group].holders.items()
            if not self.ledger.has_disk(holder) or holder.identity in self._given_up
        }

    def will_lose(self, name: str) -> None:
        """The disk of this node is about to be lost."""
        groups = self.ledger.groups
        self.at_risk |= {id for id in groups if not self.can_spare(id, self._on(name, id), True)}

    def beyond_repair(self) -> set[int]:
        """The groups that a double fault has left without a majority of disks. No other group may
        ever be so."""
        return {
            group
            for group in self.at_risk
            for each in self.ledger.groups[group].configurations
            if 2 * len({*each.voters} - self._lost(group)) <= len(each.voters)
        }

    def to_restart(self) -> set[str]:
        """The nodes whose replica has stopped, in a group without a majority. The log asks people
        to restart them."""
        return {
            self.ledger.groups[group].holders[id][0]
            for group, broken in self.broken.items()
            for id in broken
            if not self.can_spare(group, (), for_good=True)
        }

    def can_lose(self, name: str, for_good: bool = False) -> bool:
        """Whether each group has a majority without the disk of this node."""
        return self.ledger.identity_on_disk(name) is not None and all(
            self.can_spare(id, self._on(name, id), for_good) for id in self.ledger.groups
        )

    def _on(self, name: str, group: int) -> list[int]:
        """The replicas of a group that the present disk of a node has, or had."""
        holder = (name, self.ledger.identity_on_disk(name))
        return [id for id, each in self.ledger.groups[group].holders.items() if each == holder]

    def must_go(self, replica: Replica) -> bool:
        """Whether the latest map does not want this replica."""
        assert self.topology is not None
        row = self.topology.groups.get(replica.group)
        return row is None or replica.raft.replica not in row.voters

    def is_current(self, replica: Replica) -> bool:
        """Whether its group is one of the latest layout."""
        return self.ledger.groups.get(replica.group) is self.ledger.group_of(replica)

    def _leads(self, name: str, group: int, replica: int, term: int) -> None:
        leaders = self.ledger.group_with(group, replica).leaders
        known = leaders.get(term)
        if known is None:
            leaders[term] = replica
            self.trace.add("leader", name, f"group {group} term {term}")
        elif known != replica:
            self.wrong("one_leader_in_a_term", f"group {group}, {term}: {known} and {replica}")

    # -- the map --------------------------------------------------------------------------------

    def changing_map(self, topology: Topology, epoch: int) -> None:
        """The leader of the meta group proposes a map that follows from that of *epoch*."""
        self._changes.setdefault(encode(topology), set()).add(epoch)
        if self.topology is not None:
            # Already now: the disk may be put back before any node has the new map.
            self._given_up |= _disks_of(self.topology) - _disks_of(topology)

    def following(self, name: str, topology: Topology) -> None:
        """A node is about to work with a map: a later one, or the one on its disk when it starts.

        Its disk has the map already. The map was made from the one before (M1), and all nodes have
        the same map of this epoch.
        """
        data, epoch = encode(topology), topology.epoch
        self.trace.add("map", name, f"epoch {epoch}")
        if self.ledger.map_on_disk(name) != topology:
            self.wrong("map_is_durable", f"{name}: epoch {epoch}")
        if epoch > 1 and epoch - 1 not in self._changes.get(data, ()):
            self.wrong("map_follows_from_the_one_before", f"{name}: epoch {epoch}")
        if self._maps.setdefault(epoch, data) != data:
            self.wrong("one_map_in_an_epoch", f"{name}: epoch {epoch}")
        disk = self._disk(name)
        if self._is_old_copy(name):
            return
        if epoch < self._epochs.get(disk, 0):
            self.wrong("epochs_rise", f"{name}: {epoch} after {self._epochs[disk]}")
        self._epochs[disk] = epoch
        if self.topology is None or epoch > self.topology.epoch:
            self._changed(topology)
            self.topology = topology

    def _disk(self, name: str) -> str:
        """The identity of a node's disk."""
        identity = self.ledger.identity_on_disk(name)
        assert identity is not None
        return identity

    def _changed(self, topology: Topology) -> None:
        """Compare the rows of a new map with those of the one before."""
        self.members.changed(self.topology, topology)
        self.ledger.follow(topology)
        is_switch = self.topology is not None and self.topology.origin != topology.origin
        if is_switch:  # layout successors run, whatever became of the replicas before them
            self.counts[f"layout: {'shared' if topology.is_shared else 'spread'}"] += 1
            self.counts["layout: empty voters"] += len(topology.origin.empty)
            self.broken, self.at_risk = {META: self.broken.get(META, set())}, self.at_risk & {META}
        elif self.topology is not None and self.topology.seal not in (0, topology.seal):
            self.counts["layout: cancelled"] += 1
        identities = {member.name: member.identity for member in topology.members}
        for row in topology.groups.values():
            known = self.ledger.groups[row.id]
            for id, member, _ in row.replicas:
                if member is None:  # its disk is lost
                    continue
                holder = Holder(member, identities[member])
                if known.holders.setdefault(id, holder) != holder:
                    what = f"group {row.id}: {id} is {known.holders[id]} and {holder}"
                    self.wrong("replica_id_is_allocated_once", what)
            if max(known.holders) >= row.next_replica:
                self.wrong("replica_id_is_allocated_once", f"group {row.id}: {row.next_replica}")
            if known.wanted.setdefault(row.generation, row.voters) != row.voters:
                what = f"group {row.id}: {row.generation} is {known.wanted[row.generation]}"
                self.wrong("generation_has_one_row", f"{what} and {row.voters}")
            if self.topology is not None and (row.id == META or not is_switch):
                self._dropped(known, self.topology.groups[row.id], row)

    def _dropped(self, known: GroupLedger, before: Group, row: Group) -> None:
        """The map drops a replica only after a configuration without it is committed (M5)."""
        for id in {each.id for each in before.replicas} - {each.id for each in row.replicas}:
            if any(id in each.replicas for each in known.possible_configurations):
                what = f"group {row.id}: {id} is in one of {known.possible_configurations}"
                self.wrong("replica_is_removed_before_it_is_dropped", what)
            is_broken = id in self.broken.get(row.id, ())
            self.counts["stopped replicas replaced" if is_broken else "moves"] += 1
            self.broken.get(row.id, set()).discard(id)

    def holds(self, name: str, topology: Topology) -> None:
        """A node works with a map. Its disk has the replicas that the map gives to it, and no
        others. The ids of a group only rise there, so an ended replica never returns (M3)."""
        disk = self._disk(name)
        if self._is_old_copy(name):
            return
        for group, row in topology.groups.items():
            at, replica = (disk, group), row.replica_of(name)
            if replica != self._held.get(at):
                if replica is not None and replica <= self._highest.get(at, 0):
                    what = f"{name}: group {group}: {replica} after {self._highest[at]}"
                    self.wrong("replica_ids_rise_on_a_disk", what)
                self._held[at] = replica
                self._highest[at] = max(self._highest.get(at, 0), replica or 0)
        held = {group for group, row in topology.groups.items() if row.replica_of(name)}
        logs = groups_in(self.ledger.disks[name].synced, (BASE,))
        if held != logs:
            self.wrong("disk_has_the_replicas_of_its_map", f"{name}: {logs}, not {held}")

    def _is_on_disk(self, name: str, group: int, replica: int, what: str) -> None:
        """Only a replica that its disk has may act (M3, M7). It belongs to this disk alone, so a
        replica whose disk is lost never acts again (R11)."""
        known = self.ledger.replica_on_disk(name, group)
        if known != replica:
            what = f"{name}: group {group}: {replica} {what}, and the disk has {known}"
            self.wrong("only_the_map_creates_a_replica", what)
        holder = self.ledger.group_with(group, replica).holders[replica]
        if not self.ledger.has_disk(holder):
            what = f"{name}: group {group}: {replica} {what}, and its disk was {holder.identity}"
            self.wrong("lost_disk_never_counts", what)

    # -- messages -------------------------------------------------------------------------------

    def sending(self, name: str, group: int, message: Message) -> None:
        """A message is about to leave a node."""
        known, sender = self.ledger.group_with(group, message.sender), message.sender
        self.trace.show(f"group {group}", f"{name} > {known.name_of(message.to)}", message)
        if self._is_old_copy(name) and isinstance(message, PreVoteRequest):
            return
        self._is_on_disk(name, group, sender, "speaks")
        match message:
            case VoteResponse(granted=True):
                self._votes(name, group, message, message.to)
            case VoteRequest():
                self._votes(name, group, message, message.sender)
            case AppendResponse(rejected=False, index=index) if index:
                self._acknowledges(name, group, message)
            case AppendRequest() | Heartbeat() | TimeoutNow():
                self._leads(name, group, sender, message.term)
        if not isinstance(message, PreVoteRequest | PreVoteResponse):
            promises = known.promises.get(sender, Promises())
            if message.term > promises.term:
                known.promises[sender] = Promises(message.term, 0)

    def _votes(self, name: str, group: int, message: Message, vote: int) -> None:
        """A vote is on disk before it leaves, and there is one in each term (R1, R2)."""
        known = self.ledger.group_with(group, message.sender)
        promises = Promises(message.term, vote)
        hard = self.ledger.hard_state(name, group)
        if hard != promises and hard.term <= message.term:
            self.wrong("vote_is_durable", f"{name}: group {group}: {message}, the disk has {hard}")
        if known.votes.setdefault((message.sender, message.term), vote) != vote:
            self.wrong("one_vote_in_a_term", f"{name}: group {group}: {message}")
        if message.term >= known.promises.get(message.sender, Promises()).term:
            known.promises[message.sender] = promises

    def _acknowledges(self, name: str, group: int, message: AppendResponse) -> None:
        """The entries that a follower acknowledges are on its disk (R1, R2)."""
        replica = self._present[name][group]
        log, index = replica.raft.log, message.index
        if index > log.last_index or message.term < replica.raft.term:
            return  # a later leader has truncated it
        term = log.term_at(index)
        known = self.ledger.group_of(replica)
        if term is not None and not self.ledger.has(message.sender, known, index, term):
            self.wrong("acknowledged_is_durable", f"{name}: group {group}: {message}")

    # -- what is applied ------------------------------------------------------------------------

    def applying(self, replica: Replica, entry: Entry) -> None:
        """An entry is about to be applied."""
        name, group = self._names[replica], self.ledger.group_of(replica)
        known = group.committed.setdefault(entry.index, entry)
        if known != entry:
            self.wrong("committed_entries_agree", f"{name}: {replica.group}: {entry}, not {known}")
        if entry.index > group.highest:
            if entry.index != group.highest + 1:
                self.wrong("applied_in_order", f"{name}: {entry.index} after {group.highest}")
            group.highest = entry.index
            if entry.kind is EntryKind.CONFIGURATION:
                self._configures(group, entry)
            wrong = self.ledger.is_safe(group, entry.index)
            if wrong is not None:
                self.wrong("committed_is_on_a_majority_of_disks", f"{name} applies: {wrong}")
        self._answer = None

    def _configures(self, known: GroupLedger, entry: Entry) -> None:
        """A configuration is committed. It is one step towards the row that belongs to the
        generation of the group at this entry (M4)."""
        group, after = known.id, Configuration.decode(entry.data)
        known.used(entry.index, entry.term, after)
        known.is_configured(entry.index, entry.term)
        before, known.configuration = known.configuration, after
        generation = known.generations[entry.index - 1]
        row = set(known.wanted[generation])
        gained = {*after.replicas} - {*before.replicas} | {*after.voters} - {*before.voters}
        lost = {*before.replicas} - {*after.replicas} | {*before.voters} - {*after.voters}
        if gained - row or lost & row:
            what = f"group {group}: {after} after {before} in generation {generation}: {row}"
            self.wrong("configuration_follows_the_row_of_its_generation", what)

    def answered(self, answer: object) -> None:
        """The state machine has answered an entry."""
        self._answer = answer

    def applied(self, replica: Replica, entry: Entry, command: Any, revisions: list[int]) -> None:
        """An entry was applied.

        :param revisions: of the partitions before it.
        """
        name, group = self._names[replica], self.ledger.group_of(replica)
        for partition, before in zip(replica.partitions, revisions, strict=True):
            self.recent_reads.applied(partition)
            revision, highest = partition.revision, self._highest_revisions
            highest[partition.number] = max(revision, highest.get(partition.number, 0))
            for version in range(before + 1, revision + 1):
                self.ledger.versions.setdefault((partition.number, version), (group, entry.index))
        epoch = self.committed.epoch if self.committed else 0
        if replica.group == META and revision > epoch:
            self.committed = decode(command.operations[0].value, revision)
        self._is_of_its_generation(name, replica, entry, command)
        self.layouts.applied(replica, group, entry, command, group.generations[entry.index - 1])
        known = group.answers.setdefault(entry.index, self._answer)
        if known != self._answer:
            what = f"{name}: {replica.group}, {entry.index}: {self._answer}, not {known}"
            self.wrong("same_answer_everywhere", what)
        self._same_state(name, replica, "")

    def installed(self, replica: Replica) -> None:
        """A snapshot has replaced a replica's state (R13)."""
        self.trace.add("installed", self._names[replica], f"group {replica.group}")
        self._same_state(self._names[replica], replica, "after a snapshot")

    def _is_of_its_generation(
        self, name: str, replica: Replica, entry: Entry, command: Any
    ) -> None:
        """A request for another generation than the partition's is refused (C5)."""
        group, answer = self.ledger.group_of(replica), self._answer
        current = group.generations[entry.index - 1]
        is_bulk = isinstance(command, BulkWrite)
        pairs = zip(command.writes, answer.answers, strict=True) if is_bulk else [(command, answer)]
        for request, own in pairs:
            is_refused = isinstance(own, GenerationMismatch)
            if (getattr(request, "generation", current) != current) != is_refused:
                what = f"group {replica.group}, {entry.index}: {request} in {current}: {own}"
                self.wrong("generation_is_checked", f"{name}: {what}")
            if is_refused and not getattr(request, "session", 0):
                # Its leader has chosen the generation.
                what = f"{name}: group {replica.group}: {request}"
                self.wrong("leader_knows_the_generation", what)
        is_changed = isinstance(answer, GenerationSet)
        group.generations[entry.index] = command.new_generation if is_changed else current

    def _same_state(self, name: str, replica: Replica, when: str) -> None:
        group, index = self.ledger.group_of(replica), replica.applied_index
        state = state_of(replica)
        known = group.states.setdefault(index, state)
        if known != state:
            what = f"{name}: group {replica.group} at {index} {when}: {state}, not {known}"
            self.wrong("same_state_everywhere", what)
        if when or index % DIGEST_EVERY == 0:
            self.same_digest(name, replica)

    def same_digest(self, name: str, replica: Replica) -> None:
        """Compare the whole state of a replica with others at the same index."""
        group, index = self.ledger.group_of(replica), replica.applied_index
        digest = [(each.machine.generation, digest_of(each)) for each in replica.partitions]
        if group.digests.setdefault(index, digest) != digest:
            self.wrong("same_state_everywhere", f"{name}: group {replica.group} at {index}")
        for each in replica.partitions:
            self.check_cached_ranges(each)
            self._check_expiries(name, each)

    def _check_expiries(self, name: str, partition: Partition) -> None:
        records = partition.state.records
        self.counts["expiry indexes partly on disk"] += records.expiries.horizon_ms() is not None
        if problem := index_problem(records):
            self.wrong("expiry_index_is_exact", f"{name}: partition {partition.number}: {problem}")

    def check_cached_ranges(self, partition: Partition) -> None:
        """Compare each cached range with the store and the changes that are on their way to it."""
        records, now_ms = partition.state.records, partition.applied_ms
        for cached in records.ranges._ranges.values():
            self.counts["cached ranges compared after a write"] += cached.unread_writes > 0
            found, stored = (
                [(key, record) for key, record in each if not 0 < record[2] <= now_ms]
                for each in (cached.records, records.items(cached.start, cached.end))
            )
            if found != stored:
                what = f"partition {partition.number} from {cached.start!r}: {found}, not {stored}"
                self.wrong("cached_range_is_current", what)

    # -- what is answered -----------------------------------------------------------------------

    def acknowledged(self, key: bytes, version: int) -> None:
        """A client was promises that its write has succeeded."""
        made = self.ledger.versions.get((self.ledger.partition_of(key), version))
        if made is None:
            self.wrong("answered_when_applied", f"{key!r} at {version}: nobody has applied it")
            return
        wrong = self.ledger.is_safe(*made)
        if wrong is not None:
            self.wrong("acknowledged_is_on_a_majority_of_disks", f"{key!r} at {version}: {wrong}")

    def asked(self, partition: Partition, reader: ReadCallback) -> None:
        """A read has started. Unless it is stale, it must see everything that is committed now.
        Only a voter answers a stale read, because a learner may lack most of the data."""
        replica = self.replica_of(partition)
        if not reader.is_stale:
            self._asked[reader] = self.ledger.group_of(replica).highest
            self._revisions[reader] = self._highest_revisions.get(partition.number, 0)
        elif replica.raft.replica not in replica.raft.configuration.voters:
            what = f"{self._names[replica]}: group {replica.group}: {replica.raft.configuration}"
            self.wrong("voters_answer_stale_reads", what)

    def reading(self, reads: Reads) -> None:
        """Confirmed reads are about to be answered."""
        replica = self.replica_of(reads)
        applied = replica.applied_index
        for index, readers in reads.confirmed:
            if index > applied:
                break
            for reader in readers:
                self._shows(replica, reader)
                revision = replica.partitions[reads.position].revision
                if revision < self._revisions.pop(reader, 0):
                    self.wrong("read_is_fresh", f"{self._names[replica]}: {revision} is too old")

    def _shows(self, replica: Replica, reader: ReadCallback) -> None:
        committed = self._asked.pop(reader, 0)
        if replica.applied_index < committed:
            what = f"{self._names[replica]}: group {replica.group}: a read at "
            what += f"{replica.applied_index}, though {committed} was committed before it"
            self.wrong("read_is_fresh", what)


def _shrinks(row: Group) -> bool:
    """Whether a leaving replica has no successor. A voter that was leaving and stays after all has
    the role of a new one, but leaves the row with an even number."""
    has_successor = any(each.role == NEW for each in row.replicas) and len(row.voters) % 2 == 1
    return bool(row.leaving) and not has_successor


def _disks_of(topology: Topology) -> set[str]:
    """The identities of the members."""
    return {member.identity for member in topology.members}
