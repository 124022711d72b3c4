"""Hypothesis strategies for commands, answers and records."""

from __future__ import annotations

from hypothesis import strategies as st

from kvtwist.core.state.answers import NotWritten, WriteAnswer, Written
from kvtwist.core.state.commands import (
    Advance,
    BulkWrite,
    Command,
    Expire,
    OpenSession,
    SetGeneration,
    VersionCondition,
    Write,
    decode_entry,
    encode,
)
from kvtwist.core.state.operations import Delete, Get, Increment, Operation, Put, Touch
from kvtwist.core.state.outcomes import (
    Changed,
    Counted,
    Found,
    FoundTooMuch,
    Mismatch,
    NotNumeric,
    SumOutOfRange,
    Unchanged,
)

u32 = st.integers(0, 2**32 - 1)
u64 = st.integers(0, 2**64 - 1)
int64 = st.integers(-(2**63), 2**63 - 1)
data = st.binary(max_size=5)
versions = st.none() | u64

operations: st.SearchStrategy[Operation] = st.one_of(
    st.builds(Put, data, data, u64, versions),
    st.builds(Delete, data, versions),
    st.builds(Increment, data, int64, st.just(0) | u64),
    st.builds(Get, data),
    st.builds(Touch, data, u64, versions),
)
conditions = st.builds(VersionCondition, data, u64)


def tuples_of(parts: st.SearchStrategy[object]) -> st.SearchStrategy[tuple[object, ...]]:
    return st.lists(parts, max_size=3).map(tuple)


writes = st.builds(Write, u64, u64, u64, u64, u64, tuples_of(operations), tuples_of(conditions))


def _bulk_write(stamp_ms, parts):
    """In the form in which it is decoded."""
    alone = [Write(stamp_ms, *whose, (operation,)) for *whose, operation in parts]
    return BulkWrite(stamp_ms, tuple(decode_entry(encode(each)) for each in alone))


commands: st.SearchStrategy[Command] = st.one_of(
    writes,
    st.builds(_bulk_write, u64, tuples_of(st.tuples(u64, u64, u64, u64, operations))),
    st.builds(OpenSession, u64, u64, u64),
    st.builds(Expire, u64, u64, u32),
    st.builds(Advance, u64),
    st.tuples(u64, u64, u64)
    .filter(lambda numbers: numbers[1] < numbers[2])
    .map(lambda numbers: SetGeneration(*numbers)),
)

seen = st.one_of(
    st.tuples(st.just(0), st.none()), st.tuples(st.integers(1, 2**64 - 1), st.none() | data)
)
u16 = st.integers(0, 2**16 - 1)
results = st.one_of(
    st.builds(Changed, u64),
    st.builds(Unchanged),
    st.builds(Counted, u64, int64),
    seen.map(lambda pair: Found(*pair)),
)
failures = st.one_of(
    st.builds(lambda index, pair: Mismatch(index, *pair), u16, seen),
    st.builds(NotNumeric, u16, u64),
    st.builds(SumOutOfRange, u16, u64),
    st.builds(FoundTooMuch, u16, u64),
)
answers: st.SearchStrategy[WriteAnswer] = st.one_of(
    st.builds(Written, tuples_of(results)),
    st.builds(NotWritten, tuples_of(failures)),
)
