"""The commands of ``kvcli`` that change who belongs to the cluster, with their options and help."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from kvtwist.cli.group import Invocation, cli, json_too
from kvtwist.cli.quantities import DURATION

if TYPE_CHECKING:
    from kvtwist.cli.cluster.waiting import Wait

timeout_option = click.option(
    "--timeout",
    "wait_seconds",
    type=DURATION,
    help="With --wait: exit with 3 if it takes longer.  [default: no limit]",
)

_ADVICE = "the change may have been made, or may still be made: see kvcli status"


def waiting(is_waiting: bool, wait_seconds: float | None) -> Wait | None:
    """What ``--wait`` and ``--timeout`` ask for."""
    if not is_waiting:
        if wait_seconds is not None:
            raise click.UsageError("--timeout needs --wait here; for a request, write it first.")
        return None
    from twisted.internet import reactor

    from kvtwist.cli.cluster.waiting import Wait
    from kvtwist.wire.clock import make_monotonic

    make_monotonic(reactor)  # before the wait begins, because that notes the time
    return Wait(reactor, wait_seconds)


@cli.group()
def member() -> None:
    """List the members of the cluster, or let some leave.

    To add a member, start a node with the address of any member:

    \b
    twistd kvnode --id=node-4 --addr=:8004 --join=:8001

    If the disk of a member is lost, start a node with its --id, an empty directory, --join and
    --replace.
    """


@member.command("list")
@json_too
@click.pass_obj
def list_members(invocation: Invocation) -> None:
    """List all members.

    STATE is joining, active, leaving, or lost: silent for so long that others get its replicas.
    LIVENESS is alive, silent, suspect or dead, since when, and according to whom:
    docs/internals/failure-detection.md.
    NOT HEARD BY names the members that hear nothing from this one. TO COME is the number of
    replicas that it still gets, and their size. TO GO is the number of those that it gives away.
    """
    from kvtwist.cli.cluster.members import member_list as work

    peers = invocation.peers
    invocation.run(lambda client, printer: work(client, printer, peers))


@member.command()
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option("--wait", "is_waiting", is_flag=True, help="Return when they have left.")
@timeout_option
@json_too
@click.pass_obj
def decommission(
    invocation: Invocation, names: tuple[str, ...], is_waiting: bool, wait_seconds: float | None
) -> None:
    """Move all replicas off members, and then remove them.

    Other members get their replicas first, so no partition has fewer than before. Then the nodes
    end with status 0. Name all members that shall leave in one command. Then none of them gets
    replicas from another one. If a member that has just joined must take their place, the command
    first waits until that one is active.

    The cluster does this by itself, also after Ctrl-C. "kvcli member recommission" cancels it.

    Exits with 4 if too few members would remain, and with 1 if a name is not a member.
    """
    from kvtwist.cli.cluster.members import decommission as work

    peers = invocation.peers
    wait = waiting(is_waiting, wait_seconds)
    join_wait = wait or waiting(True, None)
    invocation.run(
        lambda client, printer: work(client, printer, peers, names, wait, join_wait),
        is_write=wait is None,
        advice=_ADVICE,
    )


@member.command()
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@json_too
@click.pass_obj
def recommission(invocation: Invocation, names: tuple[str, ...]) -> None:
    """Cancel the decommissioning of members."""
    from kvtwist.cli.cluster.members import recommission as work

    peers = invocation.peers
    invocation.run(
        lambda client, printer: work(client, printer, peers, names), is_write=True, advice=_ADVICE
    )


@member.command()
@click.argument("name")
@json_too
@click.pass_obj
def remove(invocation: Invocation, name: str) -> None:
    """Remove a member that is gone for good.

    Other members make its replicas again now. Without this command, they do that after the time in
    "kvcli cluster show". The member may not come back, except as a new one.

    Exits with 4 if the member is alive, or if its data is needed.
    """
    from kvtwist.cli.cluster.members import remove as work

    peers = invocation.peers
    join_wait = waiting(True, None)
    invocation.run(
        lambda client, printer: work(client, printer, peers, name, join_wait),
        is_write=True,
        advice=_ADVICE,
    )


@cli.group()
def rebalance() -> None:
    """Show which replicas move, or stop that for a while."""


@rebalance.command("status")
@json_too
@click.pass_obj
def rebalance_status(invocation: Invocation) -> None:
    """Show the moving replicas, and the time left.

    The time is an estimate.
    """
    from kvtwist.cli.cluster.rebalance import rebalance_status as work

    peers = invocation.peers
    invocation.run(lambda client, printer: work(client, printer, peers))


@rebalance.command()
@json_too
@click.pass_obj
def pause(invocation: Invocation) -> None:
    """Stop starting moves and repairs of replicas.

    Those under way go on. A node that fails is not replaced until "kvcli rebalance resume".
    """
    from kvtwist.cli.cluster.rebalance import pause as work

    _run(invocation, work)


@rebalance.command()
@json_too
@click.pass_obj
def resume(invocation: Invocation) -> None:
    """Move and repair replicas again."""
    from kvtwist.cli.cluster.rebalance import resume as work

    _run(invocation, work)


def _run(invocation: Invocation, work: Any) -> None:
    peers = invocation.peers
    invocation.run(
        lambda client, printer: work(client, printer, peers), is_write=True, advice=_ADVICE
    )
