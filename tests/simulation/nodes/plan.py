"""The random choices for a run, made before it begins.

Most runs have only some kinds of faults, and have these often: see `tests.simulation.raft.plan`.
Limits are low, so that rare events are frequent (X3).
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from random import Random

from kvtwist.testing.disk import DiskQuality
from kvtwist.testing.network import NetworkQuality

FAULTS = (
    "crash",
    "power_cut",
    "rolling_restart",
    "freeze",
    "leader_freeze",
    "slow_host",
    "cut",
    "flapping_cut",
    "resets",
    "half_open",
    "late_packets",
    "disk_stall",
    "disk_failure",
    "disk_full",
    "client_crash",
    "client_freeze",
    "unknown_node",
    "address",
    "replica_stop",
    "aimed_crash",
    "one_way",
    "wrong_advertise",
    "disk_stays_full",
    "double_fault",
    "rollback",
    "slow_disk",
    "far",
    "cut_link",
    "lookups",
    "new_ips",
)
"""The faults that `tests.simulation.nodes.faults.Nemesis` can cause."""
CHANGES = ("join", "decommission", "recommission", "replace", "remove", "absence", "unheard")
"""The changes of the members that `tests.simulation.nodes.operator.Operator` can make."""
LASTING = ("swap", "slow_disk", "far", "cut_link", "one_door", "slow_lookups")
"""What `tests.simulation.nodes.lasting.LastingFaults` can cause, in this order. With an odd
seed, the sick member is also "starved" of CPU time."""
SECOND_CLUSTERS = ("clone", "lone_host")
"""Faults that run another cluster. Each happens once in a fifth of all runs."""
FREQUENT = ("replica_stop", "aimed_crash")
"""Faults that most runs have."""


@dataclass(frozen=True, slots=True)
class Plan:
    """One run.

    :ivar nodes: the number of founders.
    :ivar spares: the number of machines that can join later.
    :ivar replicas: the wanted number of replicas of each partition.
    :ivar chaos_seconds: how long there are faults. After that, everything is repaired.
    :ivar faults: the kinds of faults, from `FAULTS`. In some runs only members come and go.
    :ivar once: further faults, each of which happens once.
    :ivar changes: the kinds of changes of the members, from `CHANGES`.
    :ivar fault_seconds: the average time between two faults or changes.
    :ivar heals: whether all nodes return before the partitions must work again. Otherwise a
        minority is still dead, frozen or isolated (R9).
    :ivar lasting: faults from `LASTING`, which begin after the recovery, and stay.
    :ivar actions: for transactions: only these of `tests.serializability.teller.ACTIONS`, if any.
    :ivar slow_reads: see `tests.simulation.nodes.slow_reads`.
    :ivar has_names: whether the addresses of the nodes are host names.
    :ivar falls_silent: whether all clients pause before that, so that groups become quiescent.
    :ivar clock_error: how much faster or slower the clock of a host can be.
    :ivar look_ticks: how often a node looks at the map, and at the groups that it leads.
    :ivar log_entries_max: a longer log is compacted.
    :ivar log_held_times: how many times longer a log can be because of slow replicas.
    :ivar catch_up_bytes: the logs of a node may grow so far for snapshots, while faults last.
    :ivar holds_for_replays: whether even small groups keep the log for an absent voter.
    :ivar snapshot_piece_bytes: the size of the pieces in which snapshots are sent and written.
    :ivar session_idle_ms: the idle time of the clients' sessions.
    :ivar quiesce_ticks: an idle group becomes quiescent after this time; 0 means never.
    :ivar clients: the number of client processes. Each has *lanes* with one request at a time.
    :ivar stock_clients: the number of clients that use stock AMP, and never repeat a request.
    :ivar think_seconds: the typical pause of a lane between two requests.
    :ivar timeouts_seconds: the timeouts of the clients, in turn.
    :ivar keys: the number of normal keys.
    :ivar counters: the number of counters.
    :ivar value_bytes: the size of the largest values.
    :ivar recent_bytes: the size of the record cache of a group.
    :ivar cached_record_bytes: that cache has only outlines of larger records.
    :ivar save_ticks: how often a group saves its state, and can cut its log.
    :ivar backlog_writes: a leader that is behind sheds the writes beyond so many.
    :ivar prefers_leaders: whether the operator keeps changing where leaders should be.
    :ivar groups: the layout that the founders ask for.
    :ivar switch_seconds: the operator asks for another layout so often, on average; 0: never.
    :ivar locks: whether there are programs that take locks.
    :ivar backups: whether a program makes backups, in `tests.simulation.transactions`.
    :ivar zones: how many zones the machines are in; 0: each is in its own.
    :ivar watch_bytes: the memory of a node for the latest changes.
    :ivar cache_share_bytes: the bound of each partition's evictable keys; 0: nobody writes any.
    """

    seed: int
    nodes: int = 3
    spares: int = 0
    partitions: int = 4
    replicas: int = 3
    chaos_seconds: float = 10.0
    links: NetworkQuality = field(default_factory=NetworkQuality)
    disks: DiskQuality = field(default_factory=DiskQuality)
    faults: tuple[str, ...] = ()
    changes: tuple[str, ...] = ()
    fault_seconds: float = 1.0
    heals: bool = True
    falls_silent: bool = False
    clock_error: float = 0.0
    look_ticks: int = 10
    log_entries_max: int = 20
    log_held_times: int = 4
    snapshot_piece_bytes: int = 1000
    session_idle_ms: int = 600_000
    quiesce_ticks: int = 20
    clients: int = 3
    lanes: int = 2
    stock_clients: int = 1
    think_seconds: float = 0.1
    timeouts_seconds: tuple[float, ...] = (5.0, 1.0)
    keys: int = 6
    counters: int = 2
    value_bytes: int = 100
    recent_bytes: int = 2000
    zones: int = 0
    watch_bytes: int = 32 << 20
    locks: bool = False
    backups: bool = False
    lasting: tuple[str, ...] = ()
    actions: tuple[str, ...] = ()
    slow_reads: bool = False
    has_names: bool = False
    cached_record_bytes: int = 4096
    save_ticks: int = 4
    backlog_writes: int = 64
    prefers_leaders: bool = False
    catch_up_bytes: int = 256 << 20
    once: tuple[str, ...] = ()
    groups: str = "each"
    switch_seconds: float = 0.0
    holds_for_replays: bool = False
    cache_share_bytes: int = 0


def draw(seed: int) -> Plan:
    """Make the plan for *seed*. Half of all keep the default layout."""
    plan, random = _draw(seed), Random(f"layout {seed}")
    drawn = [each for each in SECOND_CLUSTERS if Random(f"{each}? {seed}").random() < 0.2]
    plan = replace(plan, once=(*plan.once, *drawn))
    late = Random(f"late reads {seed}").choice((0.0, 0.0, 0.01, 0.05))
    record_seconds = Random(f"records {seed}").choice((0.0, 0.0, 0.0, 0.002))
    plan = replace(
        plan,
        disks=replace(plan.disks, late=late, record_seconds=record_seconds),
        holds_for_replays=Random(f"replays {seed}").random() < 0.3,
    )
    if seed % 7 in (4, 6):
        plan = replace(plan, cache_share_bytes=Random(f"cache {seed}").choice((3000, 8000)))
    if random.random() < 0.5:
        return plan
    return replace(
        plan,
        nodes=random.choice((plan.nodes, max(3, plan.replicas))),
        partitions=max(2, plan.partitions),
        groups=random.choice(("each", "one", "auto")),
        switch_seconds=random.choice((0.7, 1.5, 4.0)),
        fault_seconds=plan.fault_seconds * random.choice((1, 4)),  # a switch needs all holders
    )


def _draw(seed: int) -> Plan:
    random = Random(f"plan {seed}")
    nodes = random.choices((3, 4, 5, 7), (25, 35, 30, 10))[0]
    share = random.choice((0.2, 0.4, 0.6))
    plan = Plan(
        seed=seed,
        nodes=nodes,
        spares=random.choice((1, 2, 3)),
        partitions=random.choice((1, 1, 2, 2, 4, 8)),
        replicas=random.choices((1, 3, 5), (5, 75, 20))[0],
        chaos_seconds=random.choice((6.0, 10.0, 15.0)),
        links=NetworkQuality(
            delay_seconds=random.choice((0.0001, 0.0005, 0.005)),
            late=random.choice((0.0, 0.0, 0.02)),
            late_seconds=random.choice((0.05, 0.5)),
            bytes_per_second=random.choice((float("inf"), 1e6, 1e7)),
        ),
        disks=DiskQuality(
            sync_seconds=random.choice((0.0005, 0.002, 0.01)),
            read_seconds=random.choice((0.0005, 0.005)),
            cold=random.choice((0.0, 0.3, 0.3, 1.0)),
        ),
        faults=()
        if random.random() < 0.2
        else tuple(
            each for each in FAULTS if random.random() < (0.6 if each in FREQUENT else share)
        ),
        changes=tuple(each for each in CHANGES if random.random() < 0.6),
        fault_seconds=random.choice((0.4, 1.0, 2.0)),
        heals=random.random() < 0.6,
        falls_silent=random.random() < 0.6,
        clock_error=random.choice((0.0, 0.0, 0.02, 0.05)),
        look_ticks=random.choice((1, 1, 10)),
        log_entries_max=random.choice((4, 8, 30)),
        log_held_times=random.choice((1, 1, 4)),
        snapshot_piece_bytes=random.choice((100, 1000, 1 << 18)),
        session_idle_ms=random.choice((600, 5_000, 600_000)),
        quiesce_ticks=random.choice((0, 10, 10, 20)),
        clients=random.randrange(1, 4),
        lanes=random.choice((1, 2, 3)),
        stock_clients=random.choice((1, 2, 3)),
        think_seconds=random.choice((0.02, 0.05, 0.2)),
        timeouts_seconds=random.choice(((5.0,), (5.0, 1.0), (2.0, 0.3))),
        keys=random.choice((2, 4, 8)),
        counters=random.choice((1, 1, 2)),
        value_bytes=random.choice((20, 20, 300, 3000)),
        recent_bytes=random.choice((0, 2000, 1 << 20)),
        zones=random.choice((0, 0, 2, 3)),
        watch_bytes=random.choice((5_000, 50_000, 32 << 20)),
        locks=random.random() < 0.35,
        lasting=tuple(each for each in LASTING if random.random() < 0.4)
        if random.random() < 0.35
        else (),
        has_names=random.random() < 0.4,
        cached_record_bytes=random.choice((340, 4096)),
        save_ticks=random.choice((4, 4, 8)),
        backlog_writes=random.choice((2, 64, 64)),
        prefers_leaders=random.random() < 0.3,
        catch_up_bytes=random.choice((1000, 256 << 20)),
    )
    if plan.lasting and seed % 2:
        plan = replace(plan, lasting=(*plan.lasting, "starved"))
    if plan.replicas == 1:
        partitions = random.choice((plan.partitions, 8))  # the fault needs two groups on a disk
        return replace(plan, partitions=partitions, once=("busy_disks_fill",))
    return replace(plan, once=("reelection",) if random.random() < 0.2 else ())
