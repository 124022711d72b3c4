"""Takes events, and gives the items of the timeline."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from kvtwist.core.cluster.groups import ONE
from kvtwist.core.events import Event
from kvtwist.core.timeline.callers import BackupEpisode, PrefixDeleteEpisode, SecurityEpisode
from kvtwist.core.timeline.episodes import Episodes, TimelineItem
from kvtwist.core.timeline.layouts import Layouts
from kvtwist.core.timeline.leaders import Leaders
from kvtwist.core.timeline.moves import Memberships
from kvtwist.core.timeline.problems import (
    Bootstrap,
    Copies,
    CpuShareChange,
    DiskEpisode,
    DiskSpaceChange,
    DiskSpeedChange,
    DroppedEpisode,
    FailedCopies,
    Joining,
    LayoutSwitch,
    LinkSpeedChange,
    Missed,
    RefusedEpisode,
    ReplicaStops,
    Stopping,
)
from kvtwist.core.timeline.silences import Silences
from kvtwist.core.timeline.suspicions import Suspicions


class EventTimeline:
    """The timeline of one node, or of all nodes of a cluster.

    Add the events in the order of their times. Events of a node that was cut off can come later:
    they change the items of that time.

    :param members: the names of all members, if the events do not have them. A single node has no
        events of the others.
    :param with_keys: also tell what names keys. Dashboards and recordings must not.
    """

    def __init__(self, members: Iterable[str] = (), with_keys: bool = False) -> None:
        self._episodes = Episodes()
        self._layouts = Layouts()
        self._leaders = Leaders(self._episodes, self._layouts)
        self._silences = Silences(self._episodes, self._leaders.led_by, members)
        self._suspicions = Suspicions(self._episodes)
        self._memberships = Memberships(self._episodes)
        self._disks: dict[str, float] = {}
        self._tellers: Final[Mapping[str, Callable[[Event], None]]] = {
            "started": self._started,
            "stopping": self._stopping,
            "silent": self._silent,
            "alive": self._alive,
            "suspect": self._accused,
            "dead": self._accused,
            "contradicted": self._suspicions.refuted,
            "role": self._role,
            "hand_over": self._leaders.hand_over,
            "membership": self._membership,
            "replica_stopped": self._replica_stopped,
            "snapshot": self._snapshot,
            "layout": self._layout,
            "disk": self._disk,
            "disk_space": self._disk_space,
            "disk_speed": self._disk_speed,
            "link_speed": self._link_speed,
            "cpu_share": self._cpu_share,
            "refused": self._refused,
            "dropped": self._dropped,
            "security": self._security,
            "backup": self._backup,
            "missed": self._missed,
            **({"prefix_delete": self._prefix_delete} if with_keys else {}),
        }

    def take(self, now_seconds: float) -> list[TimelineItem]:
        """The items that are new or have changed since the last call, by their times."""
        self._silences.advance(now_seconds)
        return self._episodes.take(now_seconds)

    def add(self, event: Event) -> None:
        """Add an event. Unknown kinds are ignored: a later release may have more."""
        self._silences.advance(event.at_seconds)
        tell = self._tellers.get(event.kind)
        if tell is not None and self._silences.knows(event.node):
            tell(event)

    def see_layout(self, at_seconds: float, is_shared: bool) -> None:
        """Add the layout of the cluster's map. The nodes may not remember the switch to it."""
        if self._layouts.see(at_seconds, is_shared):
            self._episodes.revise()

    def interrupt(self, at_seconds: float) -> None:
        """A person acts on the cluster. No earlier item will tell the effects."""
        self._episodes.interrupt(at_seconds)

    def _silent(self, event: Event) -> None:
        self._silences.silent(event)
        self._leaders.silent(event.fields["member"], event.at_seconds)

    def _alive(self, event: Event) -> None:
        self._silences.alive(event)
        self._leaders.alive(event.fields["member"])

    def _accused(self, event: Event) -> None:
        """If the member was asked to stop, the timeline has said so. A node still lists the
        accusers that have fallen silent since."""
        member, misses = event.fields["member"], self._silences.misses
        if self._silences.knows(member) and not self._silences.is_stopping(member):
            accusers = [each for each in event.fields["accusers"] if not misses(event.node, each)]
            self._suspicions.accused(event, accusers)

    def _role(self, event: Event) -> None:
        self._leaders.role(event, self._silences.is_fresh(event.node, event.at_seconds))

    def _started(self, event: Event) -> None:
        how = event.fields["how"]
        self._disks.pop(event.node, None)
        self._memberships.started(event.node)
        self._suspicions.started(event.node, event.at_seconds)
        self._silences.started(event.node, event.at_seconds, is_back=how in ("back", "empty"))
        if how == "founded":
            self._episodes.grow(Bootstrap(event.at_seconds))
        elif how == "joined":
            self._silences.joined(event.node)
            joining = self._episodes.grow(Joining(event.at_seconds))
            joining.nodes.add(event.node)
            if event.fields.get("rolled_back"):
                joining.rolled_back.add(event.node)

    def _stopping(self, event: Event) -> None:
        self._silences.stopping(event.node)
        self._episodes.grow(Stopping(event.at_seconds)).nodes.add(event.node)

    def _layout(self, event: Event) -> None:
        result = "done" if event.fields["has_switched"] else "cancelled"
        self._episodes.grow(LayoutSwitch(event.at_seconds, event.fields["groups"], result))
        if event.fields["has_switched"]:
            self._layouts.switched(event.at_seconds, event.fields["groups"] == ONE)
            self._leaders.switched(event.at_seconds)
            self._episodes.revise()

    def _disk(self, event: Event) -> None:
        """A disk that works is news only if it did not work before."""
        node, condition = event.node, event.fields["condition"]
        failed_seconds = self._disks.pop(node, None)
        if condition != "open":
            self._disks[node] = event.at_seconds if failed_seconds is None else failed_seconds
        elif failed_seconds is None:
            return
        disk = self._episodes.grow(DiskEpisode(event.at_seconds, node, condition))
        disk.reason = event.fields.get("reason", "")
        disk.bad_seconds = 0.0 if failed_seconds is None else event.at_seconds - failed_seconds

    def _disk_space(self, event: Event) -> None:
        space = "low" if event.fields["is_low"] else "free"
        self._episodes.grow(DiskSpaceChange(event.at_seconds, event.node, space))

    def _disk_speed(self, event: Event) -> None:
        speed = "slow" if event.fields["is_slow"] else "fast"
        change = self._episodes.grow(DiskSpeedChange(event.at_seconds, event.node, speed))
        change.sync_seconds = event.fields["sync_ms"] / 1000
        record_us = event.fields.get("record_us")
        change.record_us = record_us if isinstance(record_us, int) else 0
        open_read_ms = event.fields.get("open_read_ms")
        change.open_seconds = open_read_ms / 1000 if isinstance(open_read_ms, int) else 0.0

    def _link_speed(self, event: Event) -> None:
        speed = "slow" if event.fields["is_slow"] else "ok"
        change = self._episodes.grow(LinkSpeedChange(event.at_seconds, event.node, speed))
        change.round_trip_seconds = event.fields["round_trip_ms"] / 1000

    def _cpu_share(self, event: Event) -> None:
        state = "starved" if event.fields["is_starved"] else "ok"
        change = self._episodes.grow(CpuShareChange(event.at_seconds, event.node, state))
        change.share = event.fields["share"]

    def _snapshot(self, event: Event) -> None:
        fields = event.fields
        result = fields["result"]
        if result == "done" and self._memberships.copied(
            fields["partition"], fields["to"], fields["bytes"]
        ):
            return
        if result == "done":
            copies = self._episodes.grow(Copies(event.at_seconds, event.node, fields["to"]))
            copies.sizes_bytes[fields["partition"]] = fields["bytes"]
            copies.note(event.at_seconds - fields["seconds"])
        else:
            failed = FailedCopies(event.at_seconds, event.node, fields["to"], result)
            self._episodes.grow(failed).partitions.add(fields["partition"])

    def _membership(self, event: Event) -> None:
        if self._silences.knows(event.fields["member"]):
            self._memberships.changed(event)

    def _replica_stopped(self, event: Event) -> None:
        stops = ReplicaStops(event.at_seconds, event.node, event.fields["reason"])
        self._episodes.grow(stops).partitions.add(event.fields["partition"])
        self._memberships.stopped(event.node, event.fields["partition"])

    def _refused(self, event: Event) -> None:
        refused = RefusedEpisode(event.at_seconds, event.node, event.fields["limit"])
        self._episodes.grow(refused).count += event.fields["count"]

    def _dropped(self, event: Event) -> None:
        dropped = DroppedEpisode(event.at_seconds, event.node, event.fields["reason"])
        self._episodes.grow(dropped).count += event.fields["count"]

    def _security(self, event: Event) -> None:
        subject = (event.fields[name] for name in ("what", "who", "detail"))
        episode = SecurityEpisode(event.at_seconds, event.node, *subject)
        self._episodes.grow(episode).count += event.fields["count"]

    def _prefix_delete(self, event: Event) -> None:
        subject = (event.fields[name] for name in ("who", "address", "prefix"))
        episode = self._episodes.grow(PrefixDeleteEpisode(event.at_seconds, event.node, *subject))
        episode.stage = "more" if episode.stage == "more" else event.fields["stage"]
        episode.keys += event.fields["keys"]

    def _backup(self, event: Event) -> None:
        self._episodes.grow(BackupEpisode(event.at_seconds, f"{event.fields['keys']:,}"))

    def _missed(self, event: Event) -> None:
        missed = Missed(event.at_seconds, event.node)
        self._episodes.grow(missed).count += event.fields["count"]
