"""Checks the clients' histories at the end of a run."""

from __future__ import annotations

from collections.abc import Iterable

from kvtwist.core.ring import partition_of
from tests.linearizability.expiries import late_sightings
from tests.linearizability.history import Kind, Operation, Outcome
from tests.linearizability.judge import assert_linearizable
from tests.linearizability.revisions import check_revisions
from tests.linearizability.stale import never_written
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.plan import Plan


def judge(
    operations: tuple[Operation, ...],
    stale_reads: tuple[Operation, ...],
    watched: Iterable[Operation],
    plan: Plan,
    counters: Iterable[bytes],
) -> None:
    """Check that the history is linearizable, and that stale reads have found old values only.

    :param watched: the changes that a watch has seen.
    :raises Violation: when it is not.
    """
    try:
        assert_linearizable(operations)
    except AssertionError as error:
        raise Violation("linearizability", str(error)) from error
    if late := late_sightings(operations):
        raise Violation("keys_expire", f"the value was still there: {late[0]}")
    if wrong_reads := never_written(stale_reads, operations):
        raise Violation("stale_reads_find_old_values", str(wrong_reads[0]))
    every = (*operations, *stale_reads, *watched)
    clashes = check_revisions(every, lambda key: partition_of(key, plan.partitions))
    if clashes:
        raise Violation("versions_grow", str(clashes[0]))
    for key in counters:
        if wrong := miscounted(key, operations):
            raise Violation("exactly_once", wrong)


def miscounted(key: bytes, operations: Iterable[Operation]) -> str | None:
    """An error text if the last value of a counter is impossible; else ``None``.

    The counter must only have been incremented. The linearizability check finds the same errors,
    but this check is much simpler.
    """
    those = [each for each in operations if each.key == key]
    last = [each for each in those if each.kind is Kind.GET and each.answer is not None][-1]
    assert last.answer is not None
    counted = [each for each in those if each.kind is Kind.INCREMENT]
    least = sum(each.amount for each in counted if each.is_change)
    most = least + sum(each.amount for each in counted if each.outcome is Outcome.UNKNOWN)
    value = int(last.answer.value or b"0")
    if least <= value <= most:
        return None
    return f"{key!r} is {value}, and should be from {least} to {most}"
