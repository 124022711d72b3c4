"""``kvcli status``: how the cluster is, its members, and partitions with problems."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from textwrap import wrap
from typing import Final

from kvtwist.cli.cluster.survey import survey_of
from kvtwist.cli.cluster.waiting import Wait
from kvtwist.cli.exit_codes import EXIT_OK, EXIT_UNAVAILABLE
from kvtwist.cli.show import Printer, counted, table
from kvtwist.client import Client
from kvtwist.core.address import parse_addresses
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.target import Target, address_of
from kvtwist.core.cluster.topology import ACTIVE, JOINING
from kvtwist.core.controller.rows import useful_voters
from kvtwist.core.eviction import PREFIXES
from kvtwist.core.status.eviction import eviction_of
from kvtwist.core.status.health import (
    ReplicaProblem,
    Verdict,
    by_endless_copy,
    by_problem,
    by_replica_problem,
)
from kvtwist.core.status.layouts import AWAITS_LAYOUT
from kvtwist.core.status.links import unconnected
from kvtwist.core.status.low_disks import low_disks
from kvtwist.core.status.slow_members import has_slow_disk
from kvtwist.core.status.status import IS_OPEN, ClusterStatus, lag_by_member, status_object
from kvtwist.core.status.summary import not_founded
from kvtwist.core.text import printable
from kvtwist.core.words import names, partitions
from kvtwist.errors import KvtwistError
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.survey import Survey

LOOK_SECONDS: Final = 1.0
"""How long status looks for an evictable key."""


async def status(
    client: Client, printer: Printer, peers: str, with_partitions: bool, wait: Wait | None = None
) -> int:
    if wait is None:
        survey = survey_of(client, allows_tie=True)
        await survey.ask_everything(parse_addresses(peers))
    else:
        survey = await _wait_until_complete(client, peers, wait)
    partition_map = survey.partition_map
    if printer.as_json:
        printer.object(status_object(survey, with_partitions))
    if partition_map is None:
        for line in [] if printer.as_json else _unfounded_lines(survey):
            printer.line(line)
        return EXIT_UNAVAILABLE
    verdicts = survey.verdicts(range(partition_map.settings.partitions))
    is_usable = all(each.is_available for each in verdicts) and survey.alarm() is None
    if not printer.as_json:
        eviction = eviction_of(partition_map, survey.by_name())
        is_shown = eviction.is_in_use
        if is_shown is None and is_usable:
            is_shown = await _finds_evictable_key(client)
        notes = [*survey.notes(verdicts), *(eviction.lines() if is_shown else ())]
        columns_max = printer.columns_max
        for line in _lines(survey, partition_map, verdicts, notes, with_partitions, columns_max):
            printer.line(line)
    return EXIT_OK if is_usable and not survey.lacks_free_space(verdicts) else EXIT_UNAVAILABLE


async def _finds_evictable_key(client: Client) -> bool:
    """Look for one such key, because gateways do not report them."""
    try:
        scan = partial(client.with_timeout(LOOK_SECONDS).scan, limit=1, keys_only=True)
        return bool([each for prefix in PREFIXES async for each in scan(prefix)])
    except KvtwistError:  # status must work without the right to read, and under overload
        return False


async def _wait_until_complete(client: Client, peers: str, wait: Wait) -> Survey:
    """Wait until nothing is `_missing`. Return the answers that say so."""
    while True:
        survey = survey_of(client, allows_tie=True)
        try:
            await survey.ask_everything(parse_addresses(peers))
        except KvtwistError as error:
            missing = str(error)
        else:
            missing = _missing(survey)
        if not missing:
            wait.end()
            return survey
        await wait.pause(missing)


def _missing(survey: ClusterStatus) -> str:
    """Return what is missing first; empty if nothing is."""
    if survey.partition_map is None:
        return not_founded(survey.waiting(), bool(survey.foreign)).text
    if alarm := survey.alarm():
        return alarm.text
    verdicts = survey.verdicts(range(survey.partition_map.settings.partitions))
    if any(each.problem or each.replica_problems for each in verdicts):
        return next(_problems(verdicts))
    meta = survey.verdict_of_meta()
    if meta is not None and (meta.problem or meta.replica_problems):
        return "the meta group is short of a replica"
    if unchecked := survey.unchecked():
        return str(unchecked[0])
    known = survey.partition_map
    staying = sum(each.state in (ACTIVE, JOINING) for each in known.members)
    copies = useful_voters(known.settings.replicas, staying)
    if known.settings.durable and known.replicas_in_force < copies:
        return f"each partition gets {copies} replicas when the new members are active"
    joining = {each.name for each in known.members if each.state == JOINING}
    for name, answer in survey.by_name().items():
        if (why := answer.get("not_ready")) and (name in joining or why == AWAITS_LAYOUT):
            return str(why)
    return ""


def _lines(
    survey: ClusterStatus,
    partition_map: PartitionMap,
    verdicts: Sequence[Verdict],
    notes: Sequence[str],
    with_partitions: bool,
    columns_max: int | None,
) -> Iterator[str]:
    settings = partition_map.settings
    keys = survey.key_count(verdicts)
    summary = survey.summary(verdicts)
    yield summary.text
    yield summary.more
    yield ""
    yield (
        f"cluster {partition_map.cluster_id[:8]}, epoch {partition_map.epoch}: "
        f"{counted(len(partition_map.members), 'member')}, "
        f"{counted(settings.partitions, 'partition')}, {counted(keys, 'key')}"
    )
    yield ""
    yield from _member_lines(survey, partition_map, verdicts, columns_max)
    yield from _unknown_addresses(partition_map, survey.answers)
    yield from _other_peers(survey)
    yield from _version_lines(survey, settings.durable and not partition_map.engine)
    yield from notes
    meta = survey.verdict_of_meta()
    problems = [*_problems(verdicts), *(() if meta is None else _meta_lines(meta))]
    if problems and survey.divergence() is None:  # else they would only promise an election
        yield ""
        yield from problems
    if with_partitions:
        yield ""
        yield from _partition_lines(verdicts if meta is None else [meta, *verdicts], columns_max)


def _version_lines(survey: ClusterStatus, is_durable: bool) -> Iterator[str]:
    by_release: dict[str, list[str]] = {}
    for name, answer in survey.by_name().items():
        by_release.setdefault(printable(answer["software"]), []).append(name)
    oldest_first = sorted(by_release, key=lambda each: [(len(n), n) for n in each.split(".")])
    releases = "; ".join(f"{each} on {names(by_release[each])}" for each in oldest_first)
    if is_durable:
        yield f"cluster version {survey.cluster_version()}, kvtwist {releases}"
    elif len(by_release) > 1:
        yield f"kvtwist {releases}"
    if why := survey.version_blockers():
        yield f"the cluster version cannot rise: {why}"


def _meta_lines(meta: Verdict) -> Iterator[str]:
    """Report problems of the meta group. They concern no key. If a node is away, other lines say
    so."""
    name = "the meta group, which no read or write needs"
    if not meta.is_available:
        yield f"{_label(meta)}: {name}: {meta.problem}"
        return
    for problem in meta.replica_problems:
        if problem.ends_by_itself:
            yield f"short of a replica: {name}: {_short(problem)}"


def _member_lines(
    survey: ClusterStatus,
    partition_map: PartitionMap,
    verdicts: Sequence[Verdict],
    columns_max: int | None,
) -> list[str]:
    owned = Counter(row[0].name for row in partition_map.replicas)
    answers, silent, lags = survey.by_name(), survey.silent(), lag_by_member(verdicts)
    liveness = survey.liveness()
    rows = [
        (
            member.name,
            str(member.address),
            f"{liveness[member.name]}",
            f"{owned[member.name]}",
            *_answer_cells(member.name, answers.get(member.name), silent, lags.get(member.name)),
        )
        for member in partition_map.members
    ]
    lost = unconnected(partition_map.members, answers)
    for at, member in enumerate(partition_map.members):
        senders = [sender for sender, receiver in lost if receiver == member.name]
        if member.name in answers and senders:
            who = "others" if len(senders) > 1 else senders[0]
            rows[at] = (*rows[at][:-1], f"{rows[at][-1]}; {who} cannot reach it at this address")
    head = ("MEMBER", "ADDRESS", "LIVENESS", "OWNS", "LEADS", "REPLICAS", "LAG", "KEYS", "DISK")
    return _fitted((*head, "UP", "ANSWERS"), rows, columns_max)


def _fitted(
    head: Sequence[str], rows: Sequence[Sequence[str]], columns_max: int | None
) -> list[str]:
    """Return the table of members. On a narrow terminal, problems move below it, and the least
    important columns are left out."""
    lines = table(head, rows)
    if columns_max is None or max(map(len, lines)) <= columns_max:
        return lines
    members, notes = [dict(zip(head, row, strict=True)) for row in rows], []
    for cells in members:
        name, liveness, answers = cells["MEMBER"], cells["LIVENESS"], cells.pop("ANSWERS")
        cells["LIVENESS"] = liveness.split()[0]
        if cells["LIVENESS"] not in ("alive", "-") or answers != "yes":
            notes.append(f"{name}: {liveness}; answers: {answers}")
    optional = ("OWNS", "UP", "REPLICAS", "LEADS")
    for count in range(len(optional) + 1):
        kept = [name for name in members[0] if name not in optional[:count]]
        short = [[cells[name] for name in kept] for cells in members]
        if max(map(len, table(kept, short))) <= columns_max:
            break
    if count:
        notes.append(f"A wider terminal or a pipe also shows {', '.join(optional[:count])}.")
    wrapped = [line for note in notes for line in wrap(note, columns_max, subsequent_indent="  ")]
    return table(kept, short, columns_max) + wrapped


def _answer_cells(
    name: str, answer: Values | None, silent: Mapping[str, str], lag: int | None
) -> tuple[str, ...]:
    """What a member says of itself, and how far it is behind."""
    lag_text = "-" if lag is None else f"{lag:,}"
    if answer is None:
        return ("-", "-", lag_text, "-", "-", "-", f"no: {silent[name]}")
    return (
        _or_dash(answer["leads"]),
        _or_dash(answer["held"]),
        lag_text,
        f"{answer['key_count']:,}",
        _disk(answer),
        f"{answer['uptime_ms'] // 1000:,} s",
        _answers(answer, silent.get(name, "")),
    )


def _answers(answer: Values, missing: str) -> str:
    problem = ", ".join(answer["unreachable"])
    yes = f"yes, via {answer['via']}" if "via" in answer else "yes"
    answers = f"{yes}, but cannot reach {problem}" if problem else yes
    return f"{answers}; no answer about its replicas: {missing}" if missing else answers


def _or_dash(number: int | None) -> str:
    return "-" if number is None else f"{number:,}"


def _unknown_addresses(
    partition_map: PartitionMap, answers: Mapping[Target, Values | str]
) -> Iterator[str]:
    """Report addresses that were asked but belong to no member."""
    known = {member.address for member in partition_map.members}
    for target, answer in answers.items():
        address = address_of(target)
        if isinstance(answer, str):
            if address not in known:
                yield f"{address}: {answer}"
        elif address in known:
            continue
        elif answer["cluster_id"] != partition_map.cluster_id:
            yield f"{address} is not in this cluster: it is {answer['name']}"
        elif partition_map.engine:
            state = answer["trouble"] or "it works"
            yield f"{address} is another gateway to the same data, {answer['name']}: {state}"


def _other_peers(survey: ClusterStatus) -> Iterator[str]:
    """Report addresses in ``--peers`` where no member is. A member may answer there and advertise
    another address: then ``--peers`` is not what is wrong."""
    members = survey.by_name().values()
    answered = {str(address_of(at)) for at, answer in survey.answers.items() if answer in members}
    listed_by: dict[str, list[str]] = {}
    for name, answer in survey.by_name().items():
        for address in {*answer["unknown_peers"]} - answered:
            listed_by.setdefault(address, []).append(name)
    for address, who in sorted(listed_by.items()):
        yield f"no member is at {address}: correct --peers at the next start of {names(who)}"


def _problems(verdicts: Sequence[Verdict]) -> Iterator[str]:
    """Yield all problems with their partitions. Then yield those that move to another member, and
    those that another member than their owner leads."""
    elsewhere = [each for each in verdicts if each.leader and not each.is_led_by_owner]
    for problem, numbers in by_problem(verdicts).items():
        first = next(each for each in verdicts if each.partition == numbers[0])
        yield f"{_label(first)}: {partitions(numbers)}: {problem}"
    for member, numbers in by_endless_copy(verdicts).items():
        yield (
            f"cannot catch up: {partitions(numbers)}: each snapshot is out of date when it reaches "
            f"{member}. Raise the rate with kvcli cluster set rate, or write less for a while"
        )
    for short, numbers in by_replica_problem(verdicts).items():
        yield f"short of a replica: {partitions(numbers)}: {_short(short)}"
    for way, numbers in sorted(_moves(verdicts).items()):
        yield f"moving: {partitions(numbers)}: {way}"
    leading: dict[str, list[int]] = {}
    for each in elsewhere:
        if each.partition is not None:
            leading.setdefault(f"{each.leader} instead of {each.owner}", []).append(each.partition)
    for who, numbers in sorted(leading.items()):
        yield f"not led by its owner: {partitions(numbers)}: {who}"


def _label(verdict: Verdict) -> str:
    return "UNKNOWN" if verdict.is_unknown else "UNAVAILABLE"


def _moves(verdicts: Sequence[Verdict]) -> dict[str, list[int]]:
    """The partitions of which a member waits for a replica that another member will give up."""
    found: dict[str, list[int]] = {}
    for each in verdicts:
        wanted = {*each.members}
        held = {replica.member for replica in each.replicas if replica.is_voter} - {""}
        if each.partition is not None and held - wanted and wanted - held:
            way = f"from {names(held - wanted)} to {names(wanted - held)}"
            found.setdefault(way, []).append(each.partition)
    return found


def _short(short: ReplicaProblem) -> str:
    if not short.entries:
        return f"{short.member} {short.why}".lstrip()
    entries = "1 entry" if short.entries == 1 else f"{short.entries:,} entries"
    return f"{short.member} {short.why}, by {entries}"


def _partition_lines(verdicts: Sequence[Verdict], columns_max: int | None) -> list[str]:
    head = ("PARTITION", "OWNER", "LEADER", "TERM", "COMMIT", "LAG", "REPLICAS", "KEYS", "STATE")
    return table(head, [*map(_partition_row, verdicts)], columns_max)


def _disk(answer: Values) -> str:
    condition: str | None = answer["condition"]
    if condition != IS_OPEN:
        return condition or "-"
    if answer.get("disk_unknown"):
        return "unknown"
    return "low" if low_disks({"": answer}) else "slow" if has_slow_disk(answer) else "ok"


def _partition_row(verdict: Verdict) -> tuple[str, ...]:
    lag = max((seen.lag for seen in verdict.replicas if seen.lag is not None), default=None)
    state = verdict.problem or "; ".join(map(_short, verdict.replica_problems)) or "ok"
    return (
        "meta" if verdict.partition is None else f"{verdict.partition}",
        verdict.owner,
        verdict.leader or "-",
        f"{verdict.term:,}",
        f"{verdict.commit:,}",
        _or_dash(lag),
        f"{verdict.present} of {verdict.voters}",
        f"{verdict.key_count:,}",
        state if verdict.is_available else f"{_label(verdict)}: {state}",
    )


def _unfounded_lines(survey: ClusterStatus) -> Iterator[str]:
    summary = not_founded(survey.waiting(), bool(survey.foreign))
    yield summary.text
    yield summary.more
    yield ""
    for address, answer in survey.answers.items():
        if isinstance(answer, str):
            yield f"{address}: {answer}"
