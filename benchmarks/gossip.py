"""Simulates the gossip of up to 1,000 members, and draws the pictures in ``docs/internals``:
``python benchmarks/gossip.py``.

It runs in virtual time, so the results are always the same. Only the lines with
"(measured)" differ.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from statistics import median
from time import process_time

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from _options import progress
from _picture import LinearScale, Panel, Scale, draw
from kvtwist.core.swim import State
from tests.simulation.swim.mutants import planted, without_lifeguard
from tests.simulation.swim.world import TICKS_PER_SECOND, World

DOCS = Path(__file__).resolve().parents[1] / "docs" / "internals"
COMMAND = "Simulated in virtual time, with 256 partitions: python benchmarks/gossip.py"
MEMBERS = (2, 3, 5, 10, 30, 100, 300, 1000)
MEMBERS_WITH_SLOW = (10, 30, 100)
PULSES_PER_SECOND = 5
BOX_SECONDS = 25e-6
"""An estimate: the processor time to send or to read a small box."""
SERIES = {"lifeguard": "SWIM with Lifeguard", "swim": "SWIM alone"}


def seeds(members: int) -> range:
    """Three runs, or one if there are many members."""
    return range(3 if members <= 30 else 1)


def main() -> None:
    print_figures()
    print_travel()
    draw_deaths()
    draw_slow()
    draw_messages()


def variant(name: str) -> AbstractContextManager[None]:
    """The code as it is, or without Lifeguard."""
    return nullcontext() if name == "lifeguard" else planted(without_lifeguard)


def print_travel() -> None:
    """Print how many of 100 members have heard a rumour."""
    world = World(100, seed=1, has_pulses=False)
    world.kill(world.machines["m1"])
    while not world.changes:
        world.step()
    print("\nThe first of 100 members suspects another one. So many know it after")
    for tenths in range(0, 12, 2):
        count = sum(change.state is State.SUSPECT for _, _, change in world.changes)
        print(f"  {tenths / 10:.1f} s {count:>6}")
        world.run(0.2)


# -- a member dies ------------------------------------------------------------------------------


def death_seconds(
    members: int, seed: int, *, is_frozen: bool = False, has_pulses: bool = True
) -> dict[State, float]:
    """Return when the first member calls a failed one silent and suspect, and the last one dead."""
    world = World(members, seed, has_pulses=has_pulses)
    world.run(2 + seed / 3)
    failed = world.machines["m1"]
    failed.is_frozen, failed.is_down = is_frozen, not is_frozen
    began = world.step_count
    while not world.is_dead_everywhere("m1"):
        world.step()
    seconds = {State.DEAD: (world.step_count - began) / TICKS_PER_SECOND}
    for at, _, change in world.changes:
        seconds.setdefault(change.state, (at - began) / TICKS_PER_SECOND)
    return seconds


def median_deaths(variant_name: str, members: int, has_pulses: bool) -> dict[State, float]:
    """The median of `death_seconds`, for each state."""
    progress(f"deaths, {variant_name}, {members} members")
    with variant(variant_name):
        runs = [death_seconds(members, seed, has_pulses=has_pulses) for seed in seeds(members)]
    return {state: median(run[state] for run in runs) for state in (State.SUSPECT, State.DEAD)}


def draw_deaths() -> None:
    """Draw how long it takes until the others know that a member has failed."""
    panels = []
    for title, has_pulses in (
        ("Members of the same partition send each other pulses", True),
        ("No pulses, only probes", False),
    ):
        groups = {}
        for members in MEMBERS:
            lifeguard = median_deaths("lifeguard", members, has_pulses)
            groups[f"{members:,}"] = {
                "suspect": lifeguard[State.SUSPECT],
                "dead": lifeguard[State.DEAD],
                "swim": median_deaths("swim", members, has_pulses)[State.DEAD],
            }
        panels.append(Panel(title, groups))
    save(
        "gossip-deaths",
        "A member dies",
        "Seconds until the first other member suspects it, and until all call it dead, by the "
        "number of members.",
        {
            "suspect": "first suspicion",
            "dead": "dead everywhere",
            "swim": "dead, without Lifeguard",
        },
        panels,
        LinearScale,
        "s",
    )


# -- slow members -------------------------------------------------------------------------------


def healthy_called_dead(members: int, seed: int, pause_seconds: float) -> float:
    """Return the share of the healthy members that anybody calls dead within half a minute. One
    member in ten is slow."""
    world = World(members, seed, pause_seconds=pause_seconds)
    slow = list(world.machines)[: members // 10]
    for name in slow:
        world.machines[name].is_slow = True
    world.run(30)
    dead = {change.identity for _, _, change in world.changes if change.state is State.DEAD}
    return len(dead.difference(slow)) / (members - len(slow))


def draw_slow() -> None:
    """Draw what slow members do to the healthy ones."""
    panels = []
    for pause_seconds in (2, 5):
        groups: dict[str, dict[str, float]] = {f"{members:,}": {} for members in MEMBERS_WITH_SLOW}
        for name in SERIES:
            with variant(name):
                for members in MEMBERS_WITH_SLOW:
                    progress(f"slow members, {name}, {members} members")
                    shares = [
                        healthy_called_dead(members, seed, pause_seconds) for seed in seeds(members)
                    ]
                    groups[f"{members:,}"][name] = 100 * median(shares)
        panels.append(Panel(f"They stand still for {pause_seconds} s at a time", groups))
    save(
        "gossip-slow",
        "One member in ten is slow",
        "Percent of the healthy members that are called dead within half a minute, by the number "
        "of members.",
        SERIES,
        panels,
        LinearScale,
        "%",
    )


# -- messages -----------------------------------------------------------------------------------


def draw_messages() -> None:
    """Draw what an idle member sends."""
    groups: dict[str, dict[str, float | None]] = {}
    for members in MEMBERS:
        progress(f"messages, {members} members")
        world = World(members, seed=1)
        world.run(20)
        peers = sum(len(machine.peers) for machine in world.machines.values()) / members
        groups[f"{members:,}"] = {
            "pulses": PULSES_PER_SECOND * (members - 1),
            "peer pulses": PULSES_PER_SECOND * peers,
            "gossip": world.message_count / 20 / members or None,
        }
    save(
        "gossip-messages",
        "What an idle member sends",
        "Messages a second, by the number of members. Logarithmic scale.",
        {
            "pulses": "pulses to all",
            "peer pulses": "pulses to its groups",
            "gossip": "pings and acks",
        },
        [Panel("All members are healthy", groups)],
        Scale,
        "messages/s",
    )


def save(
    name: str,
    title: str,
    subtitle: str,
    titles: Mapping[str, str],
    panels: Sequence[Panel],
    kind: type[Scale] | type[LinearScale],
    unit: str,
) -> None:
    """Write a picture, and print its numbers."""
    picture = draw(title, subtitle, titles, panels, COMMAND, kind, unit)
    (DOCS / f"{name}.svg").write_text(picture)
    progress("")
    print(f"\n{title}. {subtitle}")
    for panel in panels:
        print(f"\n{panel.title + ', ' + unit:<62}" + "".join(f"{each:>8}" for each in panel.groups))
        for series, label in titles.items():
            values = [group.get(series) for group in panel.groups.values()]
            cells = ("-" if value is None else f"{value:.1f}" for value in values)
            print(f"  {label:<60}" + "".join(f"{cell:>8}" for cell in cells))


# -- figures to reach -----------------------------------------------------------------------------


def print_figures() -> None:
    """Print what `docs/internals/failure-detection.md` promises."""
    print("A member fails, worst of three runs, seconds    silent  suspect  dead everywhere")
    for members in (2, 3, 5, 10):
        for is_frozen in (False, True):
            runs = [death_seconds(members, seed, is_frozen=is_frozen) for seed in seeds(members)]
            worst = (max(run[state] for run in runs) for state in list(State)[1:])
            how = "frozen" if is_frozen else "killed"
            print(f"  {members:>3} members, {how:<27}" + "".join(f"{each:>9.2f}" for each in worst))
    print("\nHealthy members that anybody calls dead")
    for title, share in (
        ("5 idle members, 10 runs of 5 minutes", called_dead(5, 300, runs=10, slow=0)),
        ("5 members, one with 10 % of a core, 60 s", called_dead(5, 60, runs=10, slow=1)),
        ("100 members, 60 s", called_dead(100, 60, runs=1, slow=0)),
    ):
        print(f"  {title:<44}{share:>6}")
    print_cost(10)
    print_cost(100)


def called_dead(members: int, seconds: float, runs: int, slow: int) -> int:
    """Return the number of living members that anybody has called dead in these runs."""
    count = 0
    for seed in range(runs):
        progress(f"{members} members, run {seed}")
        world = World(members, seed)
        for machine in list(world.machines.values())[:slow]:
            machine.is_slow = True
        world.run(seconds)
        count += len({each.identity for _, _, each in world.changes if each.state is State.DEAD})
    progress("")
    return count


def print_cost(members: int) -> None:
    """Print the share of a core that liveness takes of one idle node."""
    world = World(members, seed=1)
    world.run(5)
    before, began = world.message_count, process_time()
    world.run(20)
    core = (process_time() - began) / 20 / members
    gossip = (world.message_count - before) / 20 / members
    peers = sum(len(machine.peers) for machine in world.machines.values()) / members
    boxes = 2 * (gossip + PULSES_PER_SECOND * peers)
    print(
        f"\nAn idle node of {members}: {peers:.0f} peers, {gossip:.1f} messages of gossip a second"
    )
    print(f"  {core:.2%} of a core for core/swim (measured)")
    print(f"  {boxes * BOX_SECONDS:.2%} for {boxes:.0f} boxes a second (estimate)")


if __name__ == "__main__":
    main()
