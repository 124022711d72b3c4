"""The latest events of a node, for people: `kvtwist.core.events` explains each kind.

No request on data makes an event. Requests, connections and messages that the node turns away are
counted, and make one event a second.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvtwist.core.cluster.groups import Group, partition_of_group
from kvtwist.core.events import DISK, OVERLOAD_REASONS, Event
from kvtwist.core.raft import AddLearner, Change, Demote, Promote, Remove, RoleChange
from kvtwist.core.text import printable

EVENTS_MAX: Final = 4000
PREFIX_DELETES_MAX: Final = 1000
"""These events have a list of their own: clients make them, and must not push out others."""
COUNT_SECONDS: Final = 1.0
OVERLOADED_SECONDS: Final = 10.0
"""A node reports overload for so long after it has refused a request because of that."""
OVERLOAD_WARNING_SECONDS: Final = 60.0
"""The log gets at most one warning of an overload in this time."""
CALLERS_MAX: Final = 3
"""So many security events of one sort have their own details in a second."""
DETAIL_CHARACTERS_MAX: Final = 200

_CHANGES: Final[Mapping[type[Change], str]] = {
    AddLearner: "add",
    Promote: "promote",
    Demote: "demote",
    Remove: "remove",
}

_Fields: TypeAlias = tuple[tuple[str, str], ...]

_log = Logger(namespace="kvtwist.node")


class NodeEvents:
    """The events of one node. The parts of the node report to it.

    :param name: of the node.
    :param seconds: a monotonic clock.

    :ivar latest: the number of the latest event; 0 if there is none.
    :ivar groups: to name the members in events of replicas.
    :ivar shared_partitions: how many share a log; else 1. Each gets the events of its group.
    """

    def __init__(self, reactor: Any, name: str, seconds: Callable[[], float]) -> None:
        self._reactor = reactor
        self._name = name
        self._seconds = seconds
        self._events: deque[Event] = deque(maxlen=EVENTS_MAX)
        self._prefix_deletes: deque[Event] = deque(maxlen=PREFIX_DELETES_MAX)
        self._last_lost: Event | None = None
        self._listeners: dict[Callable[[Event], None], None] = {}
        self._silent_since: dict[str, float] = {}
        self._counts: Counter[tuple[str, _Fields]] = Counter()
        self._counting: Any = None
        self._waiting: dict[Deferred[None], None] = {}
        self._waking: Any = None
        self._overloaded_until = self._next_warning_at = float("-inf")
        self._overload_limit = ""
        self.latest = 0
        self.groups: Mapping[int, Group] = {}
        self.shared_partitions = 1

    def listen(self, notify: Callable[[Event], None]) -> Callable[[], None]:
        """Call *notify* with each event from now on. Returns a function that ends this.

        Listeners only inform people. If one raises an exception, it gets no more events, and the
        node goes on.
        """
        self._listeners[notify] = None

        def stop_listening() -> None:
            self._listeners.pop(notify, None)

        return stop_listening

    def after(self, number: int) -> list[Event]:
        """The events after this number. If some of them are lost, ``missed`` is in the place of the
        last of these. With 0 there is none: a new reader has missed nothing."""
        kept = (*self._events, *self._prefix_deletes)
        found = [event for event in kept if event.number > number]
        lost = self._last_lost
        if number and lost is not None and lost.number > number:
            found.append(
                lost._replace(kind="missed", fields={"count": self.latest - number - len(found)})
            )
        found.sort(key=lambda event: event.number)
        return found

    def next_event(self) -> Deferred[None]:
        """Fires after the next event, together with others of the same moment; or when it is
        cancelled."""
        waiting: Deferred[None] = Deferred(lambda waiting: waiting.callback(None))
        self._waiting[waiting] = None

        def forget(_: None) -> None:
            del self._waiting[waiting]

        return waiting.addCallback(forget)

    def _wake(self) -> None:
        self._waking = None
        for waiting in tuple(self._waiting):
            if not waiting.called:  # the callback of another one may have cancelled it
                waiting.callback(None)

    def add(self, kind: str, **fields: Any) -> None:
        self.latest += 1
        event = Event(self.latest, self._seconds(), self._name, kind, fields)
        kept = self._prefix_deletes if kind == "prefix_delete" else self._events
        if len(kept) == kept.maxlen and (self._last_lost is None or kept[0] > self._last_lost):
            self._last_lost = kept[0]
        kept.append(event)
        if self._waiting and self._waking is None:
            self._waking = self._reactor.callLater(0, self._wake)
        for notify in tuple(self._listeners):
            try:
                notify(event)
            except Exception:
                self._listeners.pop(notify, None)
                _log.failure("a bug: a listener has failed, and gets no more events")

    # -- other members --------------------------------------------------------------------------

    @property
    def silent_members(self) -> Collection[str]:
        """The members that are silent now."""
        return self._silent_since.keys()

    def member_silent(self, member: str) -> None:
        self._silent_since[member] = self._seconds()
        self.add("silent", member=member)

    def member_alive(self, member: str) -> None:
        """*member*, which was silent, sends messages again."""
        seconds = self._seconds() - self._silent_since.pop(member)
        self.add("alive", member=member, seconds=round(seconds, 3))

    def member_accused(self, member: str, state: str, accusers: Collection[str]) -> None:
        """:param state: "suspect" or "dead"."""
        self.add(state, member=member, accusers=[*accusers])

    def member_refuted(self, member: str) -> None:
        """*member* was accused, and is alive."""
        self.add("contradicted", member=member)

    def member_removed(self, member: str) -> None:
        self._silent_since.pop(member, None)

    # -- replicas -------------------------------------------------------------------------------

    def replica_changed_role(self, group: int, change: RoleChange) -> None:
        fields: dict[str, Any] = {
            "role": change.role.value,
            "term": change.term,
            "cause": change.cause.value,
        }
        if change.votes:
            fields["votes"] = [self._member(group, replica) for replica in change.votes]
        self._add_of_replica("role", group, fields)

    def replica_stopped(self, group: int, reason: str) -> None:
        self._add_of_replica("replica_stopped", group, {"reason": reason})

    def leadership_handed_over(self, group: int, to: str | None, cause: str) -> None:
        """The leader here has asked member *to* to lead."""
        self._add_of_replica("hand_over", group, {"to": to, "cause": cause})

    def membership_changed(self, group: int, change: Change) -> None:
        """The leader here has proposed another configuration."""
        what, member = _CHANGES[type(change)], self._member(group, change.replica)
        self._add_of_replica("membership", group, {"change": what, "member": member})

    def snapshot_sent(
        self, group: int, to: int, sizes_bytes: Sequence[int], seconds: float, result: str
    ) -> None:
        """A snapshot for replica *to* has arrived or has failed. Each partition has a size."""
        fields = {"to": self._member(group, to), "seconds": round(seconds, 3), "result": result}
        for partition, size_bytes in zip(self._partitions(group), sizes_bytes, strict=False):
            self.add("snapshot", partition=partition, bytes=size_bytes, **fields)

    def _add_of_replica(self, kind: str, group: int, fields: Mapping[str, Any]) -> None:
        for partition in self._partitions(group):
            self.add(kind, partition=partition, **fields)

    def _partitions(self, group: int) -> range:
        """The meta group has no events, and neither has one that the layout has no more."""
        first = partition_of_group(group)
        if first is None or group not in self.groups:
            return range(0)
        return range(first, first + self.shared_partitions)

    def _member(self, group: int, replica: int) -> str:
        row = self.groups.get(group)
        return (row.member_of(replica) if row else None) or ""

    # -- what the node turns away ---------------------------------------------------------------

    def refused(self, limit: str) -> None:
        """The node has refused a request or a connection: over *limit*."""
        self._count("refused", ("limit", limit))
        if limit in OVERLOAD_REASONS:
            self._note_overload(limit)

    def _note_overload(self, limit: str) -> None:
        now = self._seconds()
        self._overloaded_until, self._overload_limit = now + OVERLOADED_SECONDS, limit
        if now >= self._next_warning_at:
            self._next_warning_at = now + OVERLOAD_WARNING_SECONDS
            why = OVERLOAD_REASONS[limit]
            _log.warn("this node is overloaded, and refuses requests {why}: see kvcli top", why=why)

    @property
    def is_disk_overloaded(self) -> bool:
        return self.is_overloaded and self._overload_limit == DISK

    @property
    def is_overloaded(self) -> bool:
        return self._seconds() < self._overloaded_until

    def dropped(self, reason: str) -> None:
        """The node has dropped a message or a connection. *reason* is one of a few texts."""
        self._count("dropped", ("reason", reason))

    def security(self, what: str, who: object, detail: str) -> None:
        """A flood from many addresses must not push the other events out of the list."""
        sort = "what", what
        fields = sort, ("who", str(who)), ("detail", printable(detail[:DETAIL_CHARACTERS_MAX]))
        is_many = sum(each[0] == sort for _, each in self._counts) >= CALLERS_MAX
        if is_many and ("security", fields) not in self._counts:
            fields = sort, ("who", "others"), ("detail", "")
        self._count("security", *fields)

    def _count(self, kind: str, *fields: tuple[str, str]) -> None:
        self._counts[kind, fields] += 1
        if self._counting is None:
            self._counting = self._reactor.callLater(COUNT_SECONDS, self._add_counts)

    def _add_counts(self) -> None:
        self._counting = None
        counts, self._counts = self._counts, Counter()
        for (kind, fields), count in counts.items():
            self.add(kind, **dict(fields), count=count)

    def stop(self) -> None:
        self.add_counts()

    def add_counts(self) -> None:
        """Add the events that are being counted now, and not at the end of their second."""
        if self._counting is not None:
            self._counting.cancel()
            self._add_counts()
