"""Reads a page of changes with a watch that ends as soon as it has some."""

from __future__ import annotations

import json
from typing import Final

from kvtwist.core.address import Address
from kvtwist.core.state.changes import DELETED, EXPIRED, PUT
from kvtwist.errors import EngineUnavailable, KvtwistError
from kvtwist.storage.external import DATA, ChangePage, EntryChange, Forgotten
from kvtwist.storage.external.etcd.epochs import Epochs
from kvtwist.storage.external.etcd.errors import Denied, error_of
from kvtwist.storage.external.etcd.members import Members
from kvtwist.storage.external.etcd.messages import (
    DUE,
    EXPIRY,
    OWN_END,
    Body,
    key_of,
    span,
    value_of,
)

PAGE_BYTES_MAX: Final = 4 << 20
"""Of JSON. The revision that goes over it is the last one."""
DATA_BYTES_MAX: Final = 8 << 10
"""Longer data is left out."""
REVISIONS_PER_ANSWER: Final = 1000
"""etcd sends at most so many at once."""


async def read_changes(members: Members, epochs: Epochs, first: int) -> ChangePage:
    """`kvtwist.storage.external.ExternalEngine.changes`. The heartbeats end the wait."""
    for attempts_left in reversed(range(len(members.addresses))):
        _, timeline, current = await epochs.read([])  # it also finds a member that works
        raw = timeline.raw(first)
        if raw is None or not 0 < raw <= current:
            raise Forgotten(f"etcd has no revision {first}")
        member = members.addresses[0]
        try:
            page = await _watch(members, member, raw)
            break
        except Denied:
            raise
        except EngineUnavailable:  # it has failed since the read
            members.use_last(member)
            if not attempts_left:
                raise
    _, timeline, _ = await epochs.read([])  # an epoch may have begun meanwhile
    if timeline.raw(first) != raw:
        raise Forgotten(f"etcd has lost revision {first}")
    return ChangePage(
        [(timeline.revision(each), _of_data(changes)) for each, changes in page.revisions.items()],
        not page.is_cut and len(page.revisions) < REVISIONS_PER_ANSWER,
    )


async def _watch(members: Members, member: Address, raw: int) -> _Page:
    page = _Page(raw)
    wanted = span(DATA, OWN_END, start_revision=str(raw), fragment=True)
    try:
        await members.stream(member, "watch", {"create_request": wanted}, page.take)
    except EngineUnavailable:
        if not page.is_whole:  # otherwise nothing was written after *raw*
            raise
    if page.error is not None:
        raise page.error
    if not page.is_whole:
        raise EngineUnavailable("etcd has ended a watch")
    return page


class _Page:
    """Collects the answers of a watch.

    :ivar is_whole: whether the last revision has all its changes.
    :ivar is_cut: whether later ones were left out.
    """

    def __init__(self, first: int) -> None:
        self.revisions: dict[int, list[EntryChange]] = {first: []}
        self.is_whole = self.is_cut = False
        self.error: KvtwistError | None = None
        self._size_bytes = 0

    def take(self, body: bytearray) -> bool:
        """A `kvtwist.storage.external.etcd.connection.Reader`. Each line is an answer."""
        while (end := body.find(b"\n")) >= 0:
            answer = json.loads(body[:end])
            del body[: end + 1]
            self._add(answer)
            self._size_bytes += end
            if self.error or (self.is_whole and len(self.revisions) > 1):
                return True
        return False

    def _add(self, answer: Body) -> None:
        result = answer.get("result")
        if result is None:
            self.error = error_of(answer, False)
        elif result.get("compact_revision"):
            self.error = Forgotten("etcd has compacted these revisions")
        elif result.get("canceled"):
            self.error = EngineUnavailable(f"etcd has ended a watch: {result.get('cancel_reason')}")
        elif "events" in result:
            self.is_whole = not result.get("fragment")
            for event in result["events"]:
                revision = int(event["kv"]["mod_revision"])
                is_full = self._size_bytes > PAGE_BYTES_MAX and len(self.revisions) > 1
                if is_full and revision not in self.revisions:
                    self.is_whole = self.is_cut = True
                    return
                self.revisions.setdefault(revision, []).append(_change(event))


def _change(event: Body) -> EntryChange:
    found = event["kv"]
    if event.get("type") == "DELETE":
        return EntryChange(DELETED, key_of(found), b"")
    data = value_of(found)
    return EntryChange(PUT, key_of(found), None if len(data) > DATA_BYTES_MAX else data)


def _of_data(changes: list[EntryChange]) -> list[EntryChange]:
    """The end of a lease is one revision, which also deletes the lease's own key. A gateway that
    deletes expired keys before that also writes `EXPIRY`."""
    has_ended = any(
        key == EXPIRY or (kind == DELETED and key.startswith(DUE)) for kind, key, _ in changes
    )
    return [
        each._replace(kind=EXPIRED) if has_ended else each
        for each in changes
        if each.key.startswith(DATA)
    ]
