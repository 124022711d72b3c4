"""``kvcli where`` and ``kvcli ring``: how keys and partitions are spread over the cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from kvtwist.cli.cluster.ring_picture import draw_ring
from kvtwist.cli.cluster.survey import survey_of
from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.show import Printer, counted, json_of, table, text_of
from kvtwist.client import Client
from kvtwist.core.address import parse_addresses
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.cluster.placement import arc_start
from kvtwist.core.raft_terms import SendMode
from kvtwist.core.ring import Ring, hash_bytes, tag
from kvtwist.core.status.health import ReplicaHealth, Verdict
from kvtwist.core.status.status import partition_object
from kvtwist.errors import Unavailable
from kvtwist.wire.survey import Survey


async def where(client: Client, printer: Printer, key: bytes, peers: str) -> int:
    survey = survey_of(client)
    await survey.ask_status(parse_addresses(peers))
    if survey.partition_map is None:
        raise no_cluster(survey)
    partition_map = survey.partition_map
    number = partition_map.partition_of(key)
    # While a replica moves, a member that is not in the row of the partition can lead it.
    await survey.ask_replicas(partition_map.members, group_of(number), 1)
    (verdict,) = survey.verdicts([number])
    settings = partition_map.settings
    plain = Ring([member.name for member in partition_map.members], settings.tokens_per_member)
    preferred = plain.preference_list(arc_start(number, settings.partitions))
    position = hash_bytes(tag(key))
    owner = partition_map.replicas[number][0]
    if printer.as_json:
        printer.object(
            {
                **json_of("key", key),
                "position": position,
                "address": str(owner.address),
                **partition_object(verdict),
                "preference_list": preferred,
            }
        )
        return EXIT_OK
    tagged = "" if tag(key) == key else f", by its hash tag {text_of(tag(key))!r}"
    group = f", group {verdict.group}" if verdict.group else ""
    printer.line(f"key              {text_of(key)}")
    printer.line(f"ring position    {position} of 2^32{tagged}")
    printer.line(f"partition        {number} of {settings.partitions}{group}")
    printer.line(f"owner            {owner.name} at {owner.address}")
    printer.line(f"replicas         {', '.join(verdict.members)}")
    printer.line(f"preference list  {', '.join(preferred)}")
    for line in _state_lines(verdict, settings.durable, printer.columns_max):
        printer.line(line)
    return EXIT_OK


def no_cluster(survey: Survey) -> Unavailable:
    """The error if no node belongs to a cluster: the nodes wait for others, or cannot be
    reached."""
    for name, missing in survey.waiting().items():
        message = f"the cluster is not bootstrapped yet: {name} waits for {', '.join(missing)}"
        return Unavailable(message, waiting_for=missing)
    problems = ", ".join(f"{address} ({why})" for address, why in survey.answers.items())
    return Unavailable(
        f"no node can be reached: {problems}", waiting_for=[*map(str, survey.answers)]
    )


def _state_lines(verdict: Verdict, durable: bool, columns_max: int | None) -> Iterator[str]:
    """Yield the leader, the quorum, and a table of the replicas."""
    if durable:
        led = f"{verdict.leader}, in term {verdict.term}" if verdict.leader else "none"
        yield f"leader           {led}"
        yield f"commit index     {verdict.commit:,}"
        takes = "takes" if verdict.present == 1 else "take"
        yield (
            f"quorum           {verdict.needed} of {counted(verdict.voters, 'replica')}; "
            f"{verdict.present} {takes} part"
        )
    no = f"{'unknown' if verdict.is_unknown else 'no'}: {verdict.problem}"
    yield f"available        {'yes' if verdict.is_available else no}"
    if durable:
        yield ""
        yield from table(
            ("MEMBER", "REPLICA", "ROLE", "TERM", "MATCH", "LAG", "APPLIED", "STATE"),
            [_replica_row(each, each.member in verdict.members) for each in verdict.replicas],
            columns_max,
        )


def _replica_row(seen: ReplicaHealth, is_wanted: bool) -> tuple[str, ...]:
    status, progress = seen.status, seen.progress
    role = status.role.value if status is not None else "-"
    if status is not None and not seen.is_voter:
        role = "learner"
    return (
        seen.member or "?",
        f"{seen.replica}" if seen.replica else "-",
        role,
        f"{status.term:,}" if status is not None else "-",
        f"{progress.match:,}" if progress is not None and progress.has_reported else "-",
        "-" if seen.lag is None else f"{seen.lag:,}",
        f"{status.applied:,}" if status is not None else "-",
        _replica_state(seen, is_wanted),
    )


def _replica_state(seen: ReplicaHealth, is_wanted: bool) -> str:
    if seen.absent:
        return seen.absent
    if seen.progress is not None and seen.progress.sending in _SENDING:
        return _SENDING[seen.progress.sending]
    if not is_wanted:
        return "will be removed"
    return "ok" if seen.is_voter else "does not vote yet"


_SENDING = {
    SendMode.PROBE: "its leader looks for the end of its log",
    SendMode.SNAPSHOT: "receives a snapshot",
}


async def ring(client: Client, printer: Printer) -> int:
    partition_map = await client.topology()
    settings = partition_map.settings
    plain = Ring([member.name for member in partition_map.members], settings.tokens_per_member)
    owners = [row[0].name for row in partition_map.replicas]
    owned = Counter(owners)
    if printer.as_json:
        printer.object(
            {
                "cluster_id": partition_map.cluster_id,
                "epoch": partition_map.epoch,
                "partitions": settings.partitions,
                "tokens_per_member": settings.tokens_per_member,
                "members": [
                    {
                        "name": member.name,
                        "address": str(member.address),
                        "partitions": owned[member.name],
                        "share": owned[member.name] / settings.partitions,
                        "token_share": plain.share(member.name),
                    }
                    for member in partition_map.members
                ],
                "owners": owners,
            }
        )
        return EXIT_OK
    legend = [
        (member.name, f"{owned[member.name]}", f"{owned[member.name] / settings.partitions:.1%}")
        for member in partition_map.members
    ]
    for line in draw_ring(owners, legend, printer.columns_max):
        printer.line(line)
    return EXIT_OK
