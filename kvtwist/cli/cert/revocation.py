"""``kvcli cert revoke`` and ``revoked``. Committed is not yet in force, so both ask each member."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.cli.cert.issued import ISSUED, Issued
from kvtwist.cli.exit_codes import EXIT_OK, EXIT_UNKNOWN
from kvtwist.cli.policies import Known, ask_member, ask_members, latest_policy
from kvtwist.cli.show import Printer, counted, table
from kvtwist.client import Client
from kvtwist.core.cluster.topology import Member
from kvtwist.core.rights import Kind
from kvtwist.errors import ConfigurationError, KvtwistError, Refused
from kvtwist.runtime.gather import all_of
from kvtwist.wire.survey import ASK_SECONDS, brief
from kvtwist.wire.tls import was_revoked

PAUSE_SECONDS: Final = 0.1


async def revoke(
    reactor: Any,
    client: Client,
    printer: Printer,
    issued: Issued,
    names: Sequence[str],
    wait_seconds: float,
    is_interrupted: Callable[[], bool] = lambda: False,
) -> int:
    """:param names: of holders, or serial numbers."""
    serials = issued.serials_of(names)
    members = await _members(client)
    await client.change_map("revoke", *serials)
    for serial in sorted(issued.successors().intersection(serials).difference(names)):
        printer.error(
            f"{issued.holders[serial].name} was revoked before, and now its newer certificate "
            f"{serial} is too. kvcli cert revoke --again repeats only earlier revocations"
        )
    try:
        issued.mark(serials)
    except ConfigurationError as error:
        printer.error(f"the revocation is not marked: {error}")
    try:
        members = (await client.topology()).members
    except KvtwistError as error:
        printer.error(
            "it is unknown whether a node has joined meanwhile, and lacks the revocation "
            f"({brief(error)}): check with kvcli cert revoked"
        )
    excluded = _excluded(issued, serials).intersection(each.name for each in members)
    sharing = Counter(each.address for each in members)
    members = [each for each in members if each.name not in excluded]
    waits = (
        _confirmation(
            reactor, client, each, sharing[each.address] == 1, serials, wait_seconds, is_interrupted
        )
        for each in members
    )
    doubts = await all_of(map(Deferred.fromCoroutine, waits))
    missing = {each.name: why for each, why in zip(members, doubts, strict=True) if why}
    if printer.as_json:
        printer.object({"revoked": serials, "unconfirmed": missing})
    if missing:
        who = ", ".join(f"{name} ({why})" for name, why in missing.items())
        printer.error(
            f"the revocation is committed, but not confirmed by {who}. Such a member may accept "
            "the certificate until it reaches the others: check with kvcli cert revoked"
        )
        return EXIT_UNKNOWN
    if not printer.as_json:
        nodes = "no other node" if excluded else "no node"
        certificates = counted(len(serials), "certificate")
        holders = issued.holders
        named = (f"{each} of {holders[each].name}" if each in holders else each for each in names)
        printer.line(f"{nodes} accepts {', '.join(named)} any more ({certificates})")
    return EXIT_OK


async def list_revoked(client: Client, printer: Printer, issued: Issued) -> int:
    answers = await ask_members(client, await _members(client), skip_unknown=True)
    revoked, rows = latest_policy(answers).revoked, []
    for serial in sorted({*revoked, *issued.revoked}):
        name = issued.holders[serial].name if serial in issued.holders else None
        missing = {node: why for node, each in answers.items() if (why := _doubt(each, [serial]))}
        if printer.as_json:
            printer.object({"serial": serial, "name": name, "unconfirmed": missing})
        rows.append((name or "?", serial, ", ".join(missing) or "-"))
    if not printer.as_json:
        lines = table(("NAME", "SERIAL", "NOT CONFIRMED BY"), sorted(rows), printer.columns_max)
        for line in lines if rows else ["no certificate is revoked"]:
            printer.line(line)
    for node, answer in answers.items():
        if isinstance(answer, KvtwistError) and not (rows and printer.as_json):  # rows name it
            what = "them all" if rows else "revocations"
            printer.error(f"{node} cannot be asked, and may know {what}: {brief(answer)}")
    if lacking := issued.revoked.difference(revoked):
        printer.error(
            f"this cluster lacks {counted(len(lacking), 'revocation')} of {ISSUED}: run kvcli cert "
            "revoke --again"
        )
    return EXIT_OK


async def _members(client: Client) -> Sequence[Member]:
    known = await client.topology()
    if known.engine or not known.settings.durable:
        raise Refused(
            "only a cluster on disk has revocations: replace the CA (docs/operations/security.md)"
        )
    return known.members


def _excluded(issued: Issued, serials: Collection[str]) -> set[str]:
    """The nodes that lose their last certificate. Nobody tells them, so they cannot confirm."""
    nodes = {serial: each.name for serial, each in issued.holders.items() if each.kind is Kind.NODE}
    valid = nodes.keys() - {*serials, *issued.revoked}
    return {nodes[each] for each in serials if each in nodes} - {nodes[each] for each in valid}


async def _confirmation(
    reactor: Any,
    client: Client,
    member: Member,
    has_own_address: bool,
    serials: Collection[str],
    wait_seconds: float,
    is_interrupted: Callable[[], bool],
) -> str:
    """Wait until *member* confirms. Returns why it has not; empty if it has."""
    deadline = reactor.seconds() + wait_seconds
    while True:
        seconds = max(ASK_SECONDS, deadline - reactor.seconds())
        answer = await ask_member(client, member, seconds, skip_unknown=True)
        if _is_refusal(answer, serials) and not has_own_address:  # a refusal names no node
            return "it shares its address with another member, which may be the one that refuses"
        doubt = _doubt(answer, serials)
        if doubt and is_interrupted():
            return "the wait was interrupted"
        if not doubt or reactor.seconds() >= deadline:
            return doubt
        await deferLater(reactor, PAUSE_SECONDS)


def _is_refusal(answer: Known | KvtwistError, serials: Collection[str]) -> bool:
    """An admin who revokes the certificate in use gets no other confirmation than a refusal."""
    text = str(answer) if isinstance(answer, KvtwistError) else ""
    return any(was_revoked(each) in text for each in serials)


def _doubt(answer: Known | KvtwistError, serials: Collection[str]) -> str:
    if isinstance(answer, KvtwistError):
        return "" if _is_refusal(answer, serials) else brief(answer)
    if answer.confirmed.issuperset(serials):
        return ""
    has_heard = {*serials} <= {*answer.policy.revoked}
    return "it has not saved it" if has_heard else "it has an earlier map"
