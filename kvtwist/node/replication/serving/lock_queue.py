"""A leader's queue for locked keys: requests wait here, and not by entries that are refused.

It has the locks as they will be at the end of the log. A transaction holds its keys from the
proposal of its `Prepare` to that of its `Resolve`, so the next `Prepare` shares that sync.

1. **The oldest claim gets a key first.** So no new sharer passes a writer that waits.
2. **A claim that holds nothing goes as soon as nobody holds its keys.** It is a single entry, and
   delays nobody.
3. **Wound-wait:** a claim wounds the younger holders in its way, which give way unless they are
   about to end. All partitions see the same ages, so each deadlock has a wounded holder.

Safety does not depend on it. The state machine refuses an entry that meets a lock, for example one
from the time of an earlier leader.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Container

from kvtwist.core.state.answers import Locked, TransactionId
from kvtwist.errors import KvtwistError
from kvtwist.node.partitions.callbacks import notify
from kvtwist.node.replication.serving.lock_waits import Resume
from kvtwist.wire.answer_shapes import error_of


class Claim:
    """The wish for some keys of a partition, all at once.

    :param keys: each with whether it is wanted exclusively.
    :param age: from `kvtwist.node.transactions.ages`. Lower is older.
    :param id: for the errors of those who wait for it.
    :param resume: called once, unless it is released first: with ``None`` at its turn, or with the
        error that ends its wait.
    :param on_wound: may be called many times. Without it, the claim ends with its turn. With it, it
        holds the keys until `LockQueue.release`.

    :ivar is_prepared: whether an intent has its *id*. Then it also ends with that intent.
    """

    __slots__ = ("age", "id", "is_prepared", "is_wounded", "keys", "on_wound", "resume")

    def __init__(
        self,
        keys: dict[bytes, bool],
        age: int,
        id: TransactionId,
        resume: Resume,
        on_wound: Callable[[Claim], None] | None = None,
    ) -> None:
        self.keys = keys
        self.age = age
        self.id = id
        self.resume = resume
        self.on_wound = on_wound
        self.is_prepared = self.is_wounded = False


class LockQueue:
    """The claims of one replica. While one waits, another one holds.

    :ivar held: the holders of each key, each with whether it holds it exclusively.
    :ivar of_transactions: the claims that their owner has entered here, until they end.
    """

    def __init__(self) -> None:
        self.held: dict[bytes, dict[Claim, bool]] = {}
        self.of_transactions: dict[TransactionId, Claim] = {}
        self._queues: dict[bytes, list[Claim]] = {}  # the oldest first
        self._waiting: dict[Claim, int] = {}  # with the tick of its end
        self._freed: dict[bytes, None] = {}
        self._is_granting = False
        self._ticks = 0

    def refusal(self, keys: dict[bytes, bool]) -> KvtwistError | None:
        """The `KeyLocked` of a single entry for *keys*; ``None`` if it may be proposed."""
        locked = self._holder_before(keys)
        return None if locked is None else error_of(locked)

    def add(self, claim: Claim, wait_ticks: int) -> None:
        """Its turn may come within this call."""
        if self._obstacle(claim) is None:
            self._grant(claim)
            return
        self._waiting[claim] = self._ticks + wait_ticks
        younger: dict[Claim, None] = {}
        for key, is_exclusive in claim.keys.items():
            insort(self._queues.setdefault(key, []), claim, key=_age)
            for holder, excludes in self.held.get(key, {}).items():
                if not (is_exclusive or excludes):
                    break
                if holder.age > claim.age:
                    younger[holder] = None
        for holder in younger:
            assert holder.on_wound is not None
            holder.is_wounded = True
            notify(holder.on_wound, holder)

    def release(self, claim: Claim) -> None:
        """End a claim, whether it waits, holds or has ended."""
        if self.of_transactions.get(claim.id) is claim:
            del self.of_transactions[claim.id]
        if claim in self._waiting:
            self._dequeue(claim)
        for key in claim.keys:
            holders = self.held.get(key)
            if holders is not None and holders.pop(claim, None) is not None and not holders:
                del self.held[key]
                if key in self._queues:
                    self._freed[key] = None
        self._grant_freed()

    def refuse(self, claim: Claim, error: KvtwistError | None = None) -> bool:
        """End the wait of *claim*, by default with `KeyLocked`. Returns whether it waited."""
        if claim not in self._waiting:
            return False
        locked = self._obstacle(claim) or Locked(next(iter(claim.keys)), claim.id)
        self._dequeue(claim)
        notify(claim.resume, error or error_of(locked))  # first: it may take its place again
        self.release(claim)
        return True

    def tick(self, intents: Container[TransactionId]) -> None:
        self._ticks += 1
        for claim in [*self.of_transactions.values()]:
            if claim.is_prepared and claim.id not in intents:  # another leader has resolved it
                self.release(claim)
        for claim in [each for each, end in self._waiting.items() if end <= self._ticks]:
            self.refuse(claim)

    def give_up(self, error: KvtwistError) -> None:
        """The replica has stopped. It refuses all entries, so nobody must wait for a turn."""
        self.held.clear()
        for claim in [*self._waiting]:
            self.refuse(claim, error)

    def _holder_before(self, keys: dict[bytes, bool]) -> Locked | None:
        for key, is_exclusive in keys.items():
            if key in self.held:
                holder, excludes = next(iter(self.held[key].items()))
                if is_exclusive or excludes:
                    return Locked(key, holder.id)
        return None

    def _obstacle(self, claim: Claim) -> Locked | None:
        locked = self._holder_before(claim.keys)
        if locked is not None or claim.on_wound is None:
            return locked
        for key, is_exclusive in claim.keys.items():
            for other in self._queues.get(key, ()):
                if other is claim or other.age > claim.age:
                    break
                if is_exclusive or other.keys[key]:
                    return Locked(key, other.id)
        return None

    def _dequeue(self, claim: Claim) -> None:
        del self._waiting[claim]
        for key in claim.keys:
            queue = self._queues[key]
            queue.remove(claim)
            if queue:
                self._freed[key] = None
            else:
                del self._queues[key]

    def _grant(self, claim: Claim) -> None:
        if claim.on_wound is not None:
            for key, is_exclusive in claim.keys.items():
                self.held.setdefault(key, {})[claim] = is_exclusive
        notify(claim.resume, None)

    def _grant_freed(self) -> None:
        """In a loop, because a claim may end within its turn."""
        if self._is_granting:
            return
        self._is_granting = True
        while self._freed:
            key, _ = self._freed.popitem()
            if self._holder_before({key: False}) is None:
                self._grant_key(key)
        self._is_granting = False

    def _grant_key(self, key: bytes) -> None:
        for claim in [each for each in self._queues.get(key, ()) if each.on_wound is None]:
            self._offer(claim)
        for claim in [*self._queues.get(key, ())]:
            self._offer(claim)
            if claim.keys[key]:
                break

    def _offer(self, claim: Claim) -> None:
        if claim in self._waiting and self._obstacle(claim) is None:
            self._dequeue(claim)
            self._grant(claim)


def _age(claim: Claim) -> int:
    return claim.age
