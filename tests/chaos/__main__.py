"""Real nodes under real faults: one run, seeded.

python -m tests.chaos --seconds 180 --seed 7
python -m tests.chaos --seed 7 --schedule
python -m tests.chaos --transactions --seconds 600
python -m tests.chaos --switches --changes join
python -m tests.chaos --cache --seconds 60
python -m tests.chaos --engine postgresql --seconds 60
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from kvtwist.core.cluster.topology import REPLICAS_DEFAULT
from kvtwist.testing.processes import Processes
from tests.chaos.cache import SHARE_BYTES
from tests.chaos.campaign import Campaign, Plan, run_to_end
from tests.chaos.cluster import Cluster
from tests.chaos.evidence import FILE, read
from tests.chaos.gateways import schedule as of_gateways
from tests.chaos.gateways.campaign import GatewayCampaign
from tests.chaos.gateways.servers import ENGINES
from tests.chaos.members import Changes
from tests.chaos.network import Network, NotPermittedError
from tests.chaos.node_campaign import NodeCampaign
from tests.chaos.report import Report
from tests.chaos.schedule import Kind, Schedule, draw
from tests.chaos.transactions import TransactionCampaign
from tests.chaos.verdict import wrong_with

_STATUS = {"PASSED": 0, "FAILED": 1, "INVALID": 3}


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.chaos",
        description=__doc__,
        epilog="Status 0: passed; 1: failed; 3: invalid, too little happened.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seconds", type=float, default=180.0, help="of faults (180)")
    parser.add_argument("--seed", type=int, help="of the schedule; another one each time if absent")
    parser.add_argument("--engine", choices=[*ENGINES], help="the nodes are gateways over it")
    parser.add_argument(
        "--transactions", action="store_true", help="also run transactions, and make backups"
    )
    parser.add_argument(
        "--switches", action="store_true", help="also switch between the layouts of Raft groups"
    )
    parser.add_argument(
        "--cache", action="store_true", help="also write evictable keys, far beyond a small bound"
    )
    parser.add_argument(
        "--nodes", type=int, help="(5, or 2 gateways; with --switches 3, or 4 with --changes)"
    )
    parser.add_argument("--clients", type=int, default=10)
    parser.add_argument("--partitions", type=int, default=16)
    parser.add_argument(
        "--per-second",
        type=float,
        help="plain operations of all clients (600; 240 beside transactions)",
    )
    parser.add_argument("--answers-min", type=int, help="go on until there are so many (a third)")
    parser.add_argument("--faults", nargs="+", metavar="NAME", help="only these")
    parser.add_argument(
        "--changes",
        choices=[each.value for each in Changes],
        help="what changes all the time: replicas move (moves), nodes join and leave (join), lose "
        "their disk (replace), or are away for long, or for good (absence); needs four nodes",
    )
    parser.add_argument(
        "--memory", action="store_true", help="nodes that keep nothing: this has to fail"
    )
    parser.add_argument("--no-netns", action="store_true", help="do not cut the network")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the report there")
    parser.add_argument(
        "--evidence",
        type=Path,
        metavar="DIR",
        help="leave logs, data and history there; a run that fails always leaves them somewhere",
    )
    parser.add_argument(
        "--judge", type=Path, metavar="FILE", help=f"judge the {FILE} of another run again, only"
    )
    parser.add_argument("--schedule", action="store_true", help="show the schedule only")
    chosen = parser.parse_args()
    if chosen.engine and chosen.memory:
        parser.error("--memory is not for gateways")
    if chosen.transactions and (chosen.engine or chosen.memory):
        parser.error("--transactions is not for gateways or --memory")
    if chosen.switches and (chosen.engine or chosen.memory or chosen.partitions == 1):
        parser.error("--switches is not for gateways, --memory or one partition")
    if chosen.cache and (chosen.engine or chosen.memory):
        parser.error("--cache is not for gateways or --memory")
    chosen.per_second = chosen.per_second or (240.0 if chosen.transactions else 600.0)
    if chosen.answers_min is None:
        chosen.answers_min = int(chosen.per_second * chosen.seconds / 3)
    if chosen.switches:  # each further node means more moves before a switch
        chosen.nodes = chosen.nodes or REPLICAS_DEFAULT + bool(chosen.changes)
    chosen.nodes = chosen.nodes or (2 if chosen.engine else 5)
    kinds = of_gateways.KINDS[chosen.engine] if chosen.engine else Kind
    by_name = {kind.name: kind for kind in kinds}
    if not {*(chosen.faults or ())} <= {*by_name}:
        parser.error(f"--faults: choose from {', '.join(by_name)}")
    chosen.faults = [by_name[name] for name in chosen.faults or by_name]
    return chosen


def main() -> int:
    """Return the exit code."""
    chosen = _arguments()
    if chosen.judge is not None:
        wrong = wrong_with(read(chosen.judge), None if chosen.engine else chosen.partitions)
        print(*(wrong or ["PASSED"]), sep="\n")
        return _STATUS["FAILED"] if wrong else 0
    seed = random.SystemRandom().randrange(1 << 32) if chosen.seed is None else chosen.seed
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _interrupted)
    with ExitStack() as stack:
        network, why_not = _network(chosen, stack)
        can_change = chosen.nodes > REPLICAS_DEFAULT and not (chosen.memory or chosen.engine)
        changes = Changes(chosen.changes or Changes.MOVES) if can_change else None
        schedule = _schedule(chosen, seed, changes, has_network=network is not None)
        plan = Plan(
            seed,
            chosen.seconds,
            chosen.nodes,
            chosen.clients,
            chosen.partitions,
            pace=chosen.per_second / chosen.clients / chosen.partitions,
            answers_min=chosen.answers_min,
            schedule=schedule,
            changes=changes,
            options=("--memory",) if chosen.memory else (),
            no_network=why_not,
            engine=chosen.engine or "",
            transactions=chosen.transactions,
            switches=chosen.switches,
            cache=chosen.cache,
        )
        if chosen.schedule:
            print(*schedule, sep="\n")
            return 0
        report = _run(plan, network, chosen.evidence, stack)
    if chosen.json:
        chosen.json.write_text(json.dumps(report.as_json(), indent=2) + "\n")
    print(report)
    return _STATUS[report.verdict]


def _schedule(
    chosen: argparse.Namespace, seed: int, changes: Changes | None, *, has_network: bool
) -> Schedule:
    if chosen.engine:
        return of_gateways.draw(seed, chosen.seconds, chosen.nodes, chosen.faults)
    kinds = [*chosen.faults]
    if changes is Changes.REPLACE and Kind.KILL_SOURCE in kinds:
        kinds.remove(Kind.KILL_SOURCE)  # a lost disk is the source of all moves
    return draw(
        seed,
        chosen.seconds,
        chosen.nodes,
        chosen.partitions,
        has_network=has_network,
        has_moves=changes is not None,
        has_long_pauses=changes not in (None, Changes.MOVES),
        has_switches=chosen.switches,
        kinds=kinds,
    )


def _network(chosen: argparse.Namespace, stack: ExitStack) -> tuple[Network | None, str]:
    """Return the network, and the reason if there is none."""
    if chosen.engine:
        return None, "not cut"
    if chosen.no_netns:
        return None, "not cut (--no-netns)"
    try:
        network = Network(chosen.nodes + 1)
    except NotPermittedError as error:
        print(f"THE NETWORK IS NOT CUT: {error}", flush=True)
        return None, f"NOT CUT: {error}"
    stack.callback(network.close)
    network.enter()
    return network, ""


def _run(plan: Plan, network: Network | None, evidence: Path | None, stack: ExitStack) -> Report:
    from twisted.internet import reactor

    from kvtwist.wire.clock import make_monotonic

    make_monotonic(reactor)
    if plan.engine:
        processes = Processes(nodes=0)
        stack.callback(processes.close)
        servers = ENGINES[plan.engine](processes)
        stack.callback(servers.close)
        cluster = Cluster(plan.nodes, None, plan.options, engine=servers.url)
    else:
        options = (f"--partitions={plan.partitions}", *plan.options)
        if plan.cache:
            options += (f"--evictable-bytes-max={SHARE_BYTES * plan.partitions}",)
        cluster = Cluster(plan.nodes, network, options, plan.changes is Changes.JOIN)
    stack.callback(cluster.close)
    print(f"data in {cluster.directory}", flush=True)
    cluster.found()
    # Create the campaign before the next line is printed. A signal during the creation could get
    # lost in a Deferred of its client, and tests send signals after that line.
    say = partial(print, flush=True)
    of_nodes = TransactionCampaign if plan.transactions else NodeCampaign
    campaign = (
        GatewayCampaign(reactor, plan, cluster, servers, say)
        if plan.engine
        else of_nodes(reactor, plan, cluster, network, say)
    )
    print(f"seed {plan.seed}: {len(plan.schedule)} faults in {plan.seconds:g} s", flush=True)
    try:
        run_to_end(reactor, campaign.run)
        campaign.stop()
        report = campaign.judge()
    except Exception:
        print(f"evidence: {_keep(campaign, evidence)}", flush=True)
        raise
    if report.verdict == "FAILED" or evidence is not None:
        print(f"evidence: {_keep(campaign, evidence)}", flush=True)
    return report


def _keep(campaign: Campaign, evidence: Path | None) -> Path:
    """Save everything that may help to find the cause."""
    if evidence is None:
        evidence = Path(tempfile.mkdtemp(prefix=f"kvtwist-evidence-{campaign.report.seed}-"))
    campaign.keep(evidence)
    return evidence


def _interrupted(number: int, _: object) -> None:
    """Raise, so that everything is stopped and removed. `run_to_end` handles signals
    differently."""
    raise SystemExit(128 + number)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
