"""A leader's queue for locked keys: requests wait here, and not as log entries that are refused.

It has the locks as they will be at the end of the log. A transaction holds its keys from the
proposal of its `Prepare` to that of its `Resolve`, so the next `Prepare` shares that sync.

1. **The oldest queue entry gets a key first.** So no new sharer passes a writer that waits.
2. **A queue entry that holds nothing goes as soon as nobody holds its keys.** It is a single log
   entry, and delays nobody.
3. **Wound-wait:** a queue entry wounds the younger holders in its way, which give way unless they
   are about to end. All partitions see the same ages, so each deadlock has a wounded holder.

Safety does not depend on it. The state machine refuses a log entry that meets a lock, for example
one from the time of an earlier leader.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Container

from kvtwist.core.state.answers import Locked, TransactionId
from kvtwist.errors import KvtwistError
from kvtwist.node.partitions.callbacks import notify
from kvtwist.node.replication.serving.lock_waits import Resume
from kvtwist.wire.answer_shapes import error_of


class QueueEntry:
    """The wish for some keys of a partition, all at once.

    :param keys: each with whether it is wanted exclusively.
    :param age: from `kvtwist.node.transactions.hybrid_clock`. Lower is older.
    :param id: for the errors of those who wait for it.
    :param resume: called once, unless it is released first: with ``None`` at its turn, or with the
        error that ends its wait.
    :param on_wound: may be called many times. Without it, the queue entry ends with its turn. With
        it, it holds the keys until `LockQueue.release`.

    :ivar is_prepared: whether an intent has its *id*. Then it also ends with that intent.
    """

    __slots__ = ("age", "id", "is_prepared", "is_wounded", "keys", "on_wound", "resume")

    def __init__(
        self,
        keys: dict[bytes, bool],
        age: int,
        id: TransactionId,
        resume: Resume,
        on_wound: Callable[[QueueEntry], None] | None = None,
    ) -> None:
        self.keys = keys
        self.age = age
        self.id = id
        self.resume = resume
        self.on_wound = on_wound
        self.is_prepared = self.is_wounded = False


class LockQueue:
    """The queue entries of one replica. While one waits, another one holds.

    :ivar held: the holders of each key, each with whether it holds it exclusively.
    :ivar of_transactions: the queue entries that their owner has entered here, until they end.
    """

    def __init__(self) -> None:
        self.held: dict[bytes, dict[QueueEntry, bool]] = {}
        self.of_transactions: dict[TransactionId, QueueEntry] = {}
        self._queues: dict[bytes, list[QueueEntry]] = {}  # the oldest first
        self._waiting: dict[QueueEntry, int] = {}  # with the tick of its end
        self._freed: dict[bytes, None] = {}
        self._is_granting = False
        self._ticks = 0

    def refusal(self, keys: dict[bytes, bool]) -> KvtwistError | None:
        """The `KeyLocked` of a single entry for *keys*; ``None`` if it may be proposed."""
        locked = self._holder_before(keys)
        return None if locked is None else error_of(locked)

    def add(self, queue_entry: QueueEntry, wait_ticks: int) -> None:
        """Its turn may come within this call."""
        if self._obstacle(queue_entry) is None:
            self._grant(queue_entry)
            return
        self._waiting[queue_entry] = self._ticks + wait_ticks
        younger: dict[QueueEntry, None] = {}
        for key, is_exclusive in queue_entry.keys.items():
            insort(self._queues.setdefault(key, []), queue_entry, key=_age)
            for holder, excludes in self.held.get(key, {}).items():
                if not (is_exclusive or excludes):
                    break
                if holder.age > queue_entry.age:
                    younger[holder] = None
        for holder in younger:
            assert holder.on_wound is not None
            holder.is_wounded = True
            notify(holder.on_wound, holder)

    def release(self, queue_entry: QueueEntry) -> None:
        """End a queue entry, whether it waits, holds or has ended."""
        if self.of_transactions.get(queue_entry.id) is queue_entry:
            del self.of_transactions[queue_entry.id]
        if queue_entry in self._waiting:
            self._dequeue(queue_entry)
        for key in queue_entry.keys:
            holders = self.held.get(key)
            if holders is not None and holders.pop(queue_entry, None) is not None and not holders:
                del self.held[key]
                if key in self._queues:
                    self._freed[key] = None
        self._grant_freed()

    def refuse(self, queue_entry: QueueEntry, error: KvtwistError | None = None) -> bool:
        """End the wait of *queue_entry*, by default with `KeyLocked`. Returns whether it waited."""
        if queue_entry not in self._waiting:
            return False
        locked = self._obstacle(queue_entry) or Locked(next(iter(queue_entry.keys)), queue_entry.id)
        self._dequeue(queue_entry)
        notify(queue_entry.resume, error or error_of(locked))  # first: it may take its place again
        self.release(queue_entry)
        return True

    def tick(self, intents: Container[TransactionId]) -> None:
        self._ticks += 1
        for queue_entry in [*self.of_transactions.values()]:
            if (
                queue_entry.is_prepared and queue_entry.id not in intents
            ):  # another leader has resolved it
                self.release(queue_entry)
        for queue_entry in [each for each, end in self._waiting.items() if end <= self._ticks]:
            self.refuse(queue_entry)

    def give_up(self, error: KvtwistError) -> None:
        """The replica has stopped. It refuses all entries, so nobody must wait for a turn."""
        self.held.clear()
        for queue_entry in [*self._waiting]:
            self.refuse(queue_entry, error)

    def _holder_before(self, keys: dict[bytes, bool]) -> Locked | None:
        for key, is_exclusive in keys.items():
            if key in self.held:
                holder, excludes = next(iter(self.held[key].items()))
                if is_exclusive or excludes:
                    return Locked(key, holder.id)
        return None

    def _obstacle(self, queue_entry: QueueEntry) -> Locked | None:
        locked = self._holder_before(queue_entry.keys)
        if locked is not None or queue_entry.on_wound is None:
            return locked
        for key, is_exclusive in queue_entry.keys.items():
            for other in self._queues.get(key, ()):
                if other is queue_entry or other.age > queue_entry.age:
                    break
                if is_exclusive or other.keys[key]:
                    return Locked(key, other.id)
        return None

    def _dequeue(self, queue_entry: QueueEntry) -> None:
        del self._waiting[queue_entry]
        for key in queue_entry.keys:
            queue = self._queues[key]
            queue.remove(queue_entry)
            if queue:
                self._freed[key] = None
            else:
                del self._queues[key]

    def _grant(self, queue_entry: QueueEntry) -> None:
        if queue_entry.on_wound is not None:
            for key, is_exclusive in queue_entry.keys.items():
                self.held.setdefault(key, {})[queue_entry] = is_exclusive
        notify(queue_entry.resume, None)

    def _grant_freed(self) -> None:
        """In a loop, because a queue entry may end within its turn."""
        if self._is_granting:
            return
        self._is_granting = True
        while self._freed:
            key, _ = self._freed.popitem()
            if self._holder_before({key: False}) is None:
                self._grant_key(key)
        self._is_granting = False

    def _grant_key(self, key: bytes) -> None:
        for queue_entry in [each for each in self._queues.get(key, ()) if each.on_wound is None]:
            self._offer(queue_entry)
        for queue_entry in [*self._queues.get(key, ())]:
            self._offer(queue_entry)
            if queue_entry.keys[key]:
                break

    def _offer(self, queue_entry: QueueEntry) -> None:
        if queue_entry in self._waiting and self._obstacle(queue_entry) is None:
            self._dequeue(queue_entry)
            self._grant(queue_entry)


def _age(queue_entry: QueueEntry) -> int:
    return queue_entry.age
