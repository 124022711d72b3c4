"""Reads a page of changes with a watch that ends as soon as it has some.

The end of a lease is one revision, and so is ``etcdctl del --prefix``. It may have any size:

* etcd's time to cut an answer into fragments is quadratic in its events. But a whole one takes it
  seven times the size of its values. So only a watch that is far behind asks for fragments, and
  does without if etcd falls silent.
* etcd is silent while it encodes an answer. A member that answers other requests gets more time.
* A large revision is read once, although the next page begins with it.
* One that is too large counts as compacted, with all before it.
"""

from __future__ import annotations

from typing import Final

from twisted.logger import Logger

from kvtwist.core.address import Address
from kvtwist.core.state.changes import DELETED, EXPIRED
from kvtwist.errors import EngineUnavailable, KvtwistError
from kvtwist.gateway.engines import DATA, ChangePage, EntryChange, Forgotten
from kvtwist.gateway.engines.etcd.epochs import Epochs, Timeline
from kvtwist.gateway.engines.etcd.errors import Denied
from kvtwist.gateway.engines.etcd.members import Members
from kvtwist.gateway.engines.etcd.messages import DUE, EXPIRY, OWN_END, PULSE, span, text
from kvtwist.gateway.engines.etcd.watch_page import Unreadable, WatchPage

REVISIONS_PER_ANSWER: Final = 1000
"""etcd sends at most so many at once."""
LARGE_CHANGES: Final = 500
"""A revision with more is *large*."""
FAR_REVISIONS: Final = 32
ENCODING_SECONDS: Final = 30.0
"""For so long a member that works may owe an answer. A million events take about that."""

_log = Logger(namespace="kvtwist.storage")


class _TooManyEvents(KvtwistError):
    """For fragments."""


class Changes:
    """`kvtwist.gateway.engines.ExternalEngine.changes`. The heartbeats end the wait."""

    def __init__(self, members: Members, epochs: Epochs) -> None:
        self._members = members
        self._epochs = epochs
        self._large: dict[int, list[EntryChange]] = {}  # at most one: a page has ended with it
        self._unreadable = -1  # the latest revision from which no watch gets on

    async def read(self, first: int) -> ChangePage:
        known = self._large.get(first)
        raw, page = await self._watch_any(first, known)
        # A compaction at the start of a watch takes its deletions, and etcd does not say so.
        kept = [] if known is None else [{"key": text(PULSE), "revision": str(raw)}]
        _, timeline, _ = await self._epochs.read(kept)  # an epoch may have begun meanwhile
        if timeline.raw(first) != raw:
            raise Forgotten(f"etcd has lost revision {first}")
        revisions = [
            (timeline.revision(each), changes if changes is known else _of_data(changes))
            for each, changes in page.revisions.items()
        ]
        self._large.pop(first, None)
        if len(revisions[-1][1]) > LARGE_CHANGES:
            self._large = dict(revisions[-1:])
        return ChangePage(revisions, not page.is_cut and len(revisions) < REVISIONS_PER_ANSWER)

    async def _watch_any(
        self, first: int, known: list[EntryChange] | None
    ) -> tuple[int, WatchPage]:
        """The raw revision of *first*, and the page of a member that works."""
        attempts_left, may_fragment = len(self._members.addresses), True
        while True:
            if first <= self._unreadable:
                raise Forgotten(f"the changes since revision {first} are too many for a watch")
            _, timeline, current = await self._epochs.read([])  # it also finds a member that works
            raw = timeline.raw(first)
            if raw is None or not 0 < raw <= current:
                raise Forgotten(f"etcd has no revision {first}")
            member, page = self._members.addresses[0], WatchPage(raw, known)
            is_fragmented = may_fragment and current - raw > FAR_REVISIONS
            try:
                await self._watch(member, page, raw if known is None else raw + 1, is_fragmented)
                return raw, page
            except _TooManyEvents:
                may_fragment = False
            except Unreadable as error:
                self._give_up(timeline, error)
                raise
            except Denied:
                raise
            except EngineUnavailable:  # it has failed since the read
                self._members.use_last(member)
                if not (attempts_left := attempts_left - 1):
                    raise

    def _give_up(self, timeline: Timeline, error: Unreadable) -> None:
        if (revision := timeline.revision(error.raw)) > self._unreadable:
            self._unreadable = revision
            _log.warn("{why}: watches from before that get Compacted", why=str(error))

    async def _watch(
        self, member: Address, page: WatchPage, start: int, is_fragmented: bool
    ) -> None:
        is_quiet = False

        async def is_encoding(silent_seconds: float) -> bool:
            """If that has lasted too long, the page fails."""
            nonlocal is_quiet
            is_quiet = page.is_created and not await self._owes_heartbeat(member, page)
            if is_quiet or not page.is_created:
                return False
            if is_fragmented:
                page.error = _TooManyEvents()
            elif silent_seconds >= ENCODING_SECONDS:
                page.error = Unreadable(page.last, "etcd takes too long to send its changes")
            return page.error is None

        options = {"fragment": True} if is_fragmented else {}
        wanted = {"create_request": span(DATA, OWN_END, start_revision=str(start), **options)}
        try:
            await self._members.stream(member, "watch", wanted, page.take, is_encoding)
        except EngineUnavailable:
            if not (is_quiet or page.error):
                raise
        if page.error is not None:
            raise page.error
        if not page.is_whole or (len(page.revisions) == 1 and not is_quiet):
            raise EngineUnavailable("etcd has ended a watch")

    async def _owes_heartbeat(self, member: Address, page: WatchPage) -> bool:
        # Not linearizable: writes wait while etcd collects the events, and such a read with them.
        wanted = {"key": text(PULSE), "serializable": True}
        pulses = (await self._members.ask_member(member, "kv/range", wanted)).get("kvs", ())
        return any(int(each["mod_revision"]) > page.last for each in pulses)


def _of_data(changes: list[EntryChange]) -> list[EntryChange]:
    """The end of a lease is one revision, which also deletes the lease's own key. A gateway that
    deletes expired keys before that also writes `EXPIRY`."""
    has_ended = any(
        key == EXPIRY or (kind == DELETED and key.startswith(DUE)) for kind, key, _ in changes
    )
    return [
        EntryChange(EXPIRED, each.key, each.data) if has_ended else each
        for each in changes
        if each.key.startswith(DATA)
    ]
