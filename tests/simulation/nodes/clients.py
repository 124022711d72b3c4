"""Real clients, each in a simulated process, and their requests.

A `ClientProcess` has a host, a `kvtwist.client.Client`, and a few *lanes*. Each lane has one
request at a time. A request without an answer is *unknown*, unless the client said that it was not
done. A process can be killed; then a new one replaces it. `tests.simulation.nodes.bursts` pauses
some processes, and starts bursts in them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client import Client, Condition, Get, Put
from kvtwist.client.operations import Consistency
from kvtwist.core.address import Address
from kvtwist.errors import ConditionsFailed, KvtwistError, ManyFailed, NotDone
from kvtwist.testing.network import Network
from tests.linearizability.history import ABSENT, Kind
from tests.simulation.nodes.bursts import Accident
from tests.simulation.nodes.history import LATE_SECONDS, History
from tests.simulation.nodes.plan import Plan

_KINDS = (
    *[Kind.GET] * 6,
    *[Kind.PUT] * 4,
    *[Kind.COMPARE_AND_SET] * 3,
    Kind.DELETE,
)
_MANY = 0.08
"""The share of requests with many keys."""
_COUNTED = 0.2
"""The share of requests to counters."""
_BATCHES = 0.06
"""The share of batches. They write or read both keys of `PAIR`, which always have one value."""
_EXPIRING = 0.06
"""The share of requests to the key that expires."""
_STALE = 0.2
"""The share of reads that are stale."""
_RECENT = 0.3
"""The share of reads that are recent. The history has them as stale ones, and
`tests.simulation.nodes.recent_reads` checks how old they are."""
PAIR = (b"{pair}:left", b"{pair}:right")
EXPIRING = b"expiring"
TTL_SECONDS_MAX = 1.0


class ClientProcess:
    """A process with one client.

    :param peers: the addresses that the client gets.
    :ivar is_up: whether it runs.
    """

    def __init__(
        self,
        name: str,
        ip: str,
        plan: Plan,
        network: Network,
        history: History,
        keys: Sequence[bytes],
        counters: Sequence[bytes],
        peers: Sequence[Address],
        timeout_seconds: float,
        clock_rate: float,
    ) -> None:
        self.name = name
        self.ip = ip
        self.is_up = False
        self.timeout_seconds = timeout_seconds
        self._plan = plan
        self._network = network
        self._history = history
        self._keys = keys
        self._counters = counters
        self._peers = peers
        self._clock_rate = clock_rate
        self._random = Random(f"{name} {plan.seed}")
        self._life = 0
        self._is_resting = False
        self._tickets: dict[int, None] = {}

    def start(self) -> None:
        """Start to send requests."""
        self._life += 1
        self.is_up = True
        self.host = self._network.boot(self.ip, self._clock_rate)
        self.client = Client(
            self.host,
            [str(each) for each in self._peers],
            timeout_seconds=self.timeout_seconds,
            insecure=True,
            random=self._random.random,
        )
        if self._life == 1:  # a later one may begin when the faults are over
            self._accident = Accident(
                self.name,
                self._plan,
                self.host,
                self.client,
                self._history,
                self.timeout_seconds,
                self._deadline,
            )
        for lane in range(self._plan.lanes):
            self._think(f"{self.name}.{self._life}.{lane}")

    def crash(self) -> None:
        """Kill the process. The outcome of its open requests is unknown."""
        self.is_up = False
        self.host.die(self._random.choice(("killed", "reset", "power")))
        for ticket in [*self._tickets]:
            if self._history.is_open(ticket):
                self._history.unknown(ticket, "its client was killed")
        self._tickets.clear()
        self._accident.crashed()

    def rest(self) -> None:
        """Start no new requests."""
        self._is_resting = True

    def _think(self, lane: str) -> None:
        pause = self._plan.think_seconds * 2 * self._random.random()
        self.host.callLater(pause, self._next, lane)

    def _next(self, lane: str) -> None:
        if self._is_resting:
            return
        drawn = self._random.random()
        if drawn < _MANY:
            done = self._many(lane)
        elif drawn < _MANY + _COUNTED:
            done = self._count(lane, self._random.choice(self._counters))
        elif drawn < _MANY + _COUNTED + _BATCHES:
            done = self._batch(lane)
        elif drawn < _MANY + _COUNTED + _BATCHES + _EXPIRING:
            done = self._expiring(lane)
        else:
            kind = self._random.choice(_KINDS)
            done = self._one(lane, kind, self._random.choice(self._keys))
        done.addCallback(lambda _: self._think(lane))
        done.addErrback(self._history.is_bug)

    # -- one key --------------------------------------------------------------------------------

    def _deadline(self) -> float:
        return self._network.clock.now + (self.timeout_seconds + LATE_SECONDS) / self._clock_rate

    def _begin(self, lane: str, kind: Kind, key: bytes, **asked: Any) -> int:
        ticket = self._history.begin(lane, kind, key, self._deadline(), **asked)
        self._tickets[ticket] = None
        return ticket

    def _one(self, lane: str, kind: Kind, key: bytes) -> Deferred[Any]:
        history, client = self._history, self.client
        done: Deferred[Any]
        value = history.new_value(self._random, self._plan.value_bytes)
        match kind:
            case Kind.GET:
                how = self._consistency()
                ticket = self._begin(lane, kind, key, is_stale=how != "linearizable")
                done = client.get(key, consistency=how).addCallback(self._got, ticket, key)
            case Kind.PUT:
                ticket = self._begin(lane, kind, key, value=value)
                done = client.put(key, value).addCallback(self._wrote, ticket, kind, key)
            case Kind.COMPARE_AND_SET:
                version = history.version_of(key)
                ticket = self._begin(lane, kind, key, value=value, version=version)
                swapped = client.compare_and_set(key, value, version)
                done = swapped.addCallback(self._wrote, ticket, kind, key)
            case Kind.DELETE:
                ticket = self._begin(lane, kind, key)
                done = client.delete(key).addCallback(self._deleted, ticket, key)
            case _:
                raise AssertionError(kind)
        return done.addErrback(self._failed, ticket, key)

    def _consistency(self) -> Consistency:
        drawn = self._random.random()
        return "stale" if drawn < _STALE else "recent" if drawn > 1 - _RECENT else "linearizable"

    def _got(self, record: Any, ticket: int, key: bytes) -> None:
        version = ABSENT if record is None else record.version
        value = None if record is None else bytes(record.value)
        self._end(ticket)
        self._history.answered(ticket, Kind.GET, key, version=version, value=value)

    def _wrote(self, version: int, ticket: int, kind: Kind, key: bytes) -> None:
        self._end(ticket)
        self._history.answered(ticket, kind, key, version=version)

    def _deleted(self, was_there: bool, ticket: int, key: bytes) -> None:
        self._end(ticket)
        if was_there:
            self._history.answered(ticket, Kind.DELETE, key)
        else:
            self._history.answered(ticket, Kind.DELETE, key, done=False, version=ABSENT)

    def _failed(self, failure: Failure, ticket: int, key: bytes) -> None:
        error = failure.value
        if not isinstance(error, KvtwistError):
            failure.raiseException()
        self._end(ticket)
        self._history.failed(ticket, key, error)

    def _end(self, ticket: int) -> None:
        self._tickets.pop(ticket, None)

    # -- counters -------------------------------------------------------------------------------

    def _count(self, lane: str, key: bytes) -> Deferred[Any]:
        if self._random.random() < 0.2:
            return self._one(lane, Kind.GET, key)
        amount = self._random.randrange(1, 10)
        ticket = self._begin(lane, Kind.INCREMENT, key, amount=amount)
        done: Deferred[Any] = self.client.increment(key, amount)
        done.addCallback(self._counted, ticket, key)
        return done.addErrback(self._failed, ticket, key)

    def _counted(self, sum: Any, ticket: int, key: bytes) -> None:
        self._end(ticket)
        value = b"%d" % sum.number
        self._history.answered(ticket, Kind.INCREMENT, key, version=sum.version, value=value)

    # -- keys that expire -----------------------------------------------------------------------

    def _expiring(self, lane: str) -> Deferred[Any]:
        if self._random.random() < 0.6:
            return self._one(lane, Kind.GET, EXPIRING)
        value = self._history.new_value(self._random, 20)
        ttl_seconds = self._random.uniform(0.05, TTL_SECONDS_MAX)
        # The clock of the leader may be faster than the true time.
        earliest = ttl_seconds * (1 - 2 * self._plan.clock_error)
        self._network.clock.after(earliest, self._history.may_expire, (EXPIRING, value))
        ticket = self._begin(lane, Kind.PUT, EXPIRING, value=value)
        done: Deferred[Any] = self.client.put(EXPIRING, value, ttl_seconds=ttl_seconds)
        done.addCallback(self._wrote, ticket, Kind.PUT, EXPIRING)
        # A touch changes neither value nor version, so the history does not need it.
        done.addCallback(lambda _: self.client.touch(self._keys[0], None))
        return done.addErrback(self._not_wrote, ticket)

    def _not_wrote(self, failure: Failure, ticket: int) -> None:
        failure.trap(KvtwistError)
        if self._history.is_open(ticket):
            self._failed(failure, ticket, EXPIRING)

    # -- batches --------------------------------------------------------------------------------

    def _batch(self, lane: str) -> Deferred[Any]:
        """A batch counts as one operation for each key, each in its own lane. Some batches have a
        condition for the first key."""
        drawn = self._random.random()
        is_read, when = drawn < 0.6, []
        value = self._history.new_value(self._random, 20)
        kind = Kind.GET if is_read else Kind.PUT
        asked: dict[bytes, dict[str, Any]] = {
            key: {} if is_read else {"value": value} for key in PAIR
        }
        kinds = dict.fromkeys(PAIR, kind)
        if drawn > 0.8:
            # The second one fails nearly always.
            version = self._random.choice((self._history.version_of(PAIR[0]), ABSENT))
            when = [Condition(PAIR[0], version)]
            asked[PAIR[0]]["version"], kinds[PAIR[0]] = version, Kind.COMPARE_AND_SET
        tickets = {
            key: self._begin(f"{lane}/{number}", kinds[key], key, **asked[key])
            for number, key in enumerate(PAIR)
        }
        done: Deferred[Any] = self.client.batch(
            *[Get(key) if is_read else Put(key, value) for key in PAIR], when=when
        )
        done.addCallback(self._batch_done, kind, tickets)
        return done.addErrback(self._batch_failed, tickets)

    def _batch_done(self, results: Any, kind: Kind, tickets: dict[bytes, int]) -> None:
        for (key, ticket), result in zip(tickets.items(), results, strict=True):
            if kind is Kind.GET:
                self._got(result, ticket, key)
            else:
                self._wrote(result, ticket, kind, key)
        if kind is Kind.GET and len({record and record.value for record in results}) > 1:
            raise AssertionError(f"a batch was carried out in part: {results}")

    def _batch_failed(self, failure: Failure, tickets: dict[bytes, int]) -> None:
        if failure.check(ConditionsFailed):
            # Only the key with the condition was compared.
            self._failed(failure, tickets.pop(PAIR[0]), PAIR[0])
            failure = Failure(NotDone("the condition of the other key has failed"))
        for key, ticket in tickets.items():
            self._failed(failure, ticket, key)

    # -- many keys ------------------------------------------------------------------------------

    def _many(self, lane: str) -> Deferred[Any]:
        some = self._random.sample(self._keys, self._random.randrange(1, len(self._keys) + 1))
        # A request with many keys counts as one operation for each key, each in its own lane.
        lanes = {key: f"{lane}/{number}" for number, key in enumerate(some)}
        done: Deferred[Any]
        drawn = self._random.random()
        if drawn < 0.5:
            how = self._consistency()
            is_stale = how != "linearizable"
            tickets = {
                key: self._begin(lanes[key], Kind.GET, key, is_stale=is_stale) for key in some
            }
            done = self.client.get_many(some, consistency=how)
            done.addCallbacks(
                self._got_many,
                self._many_failed,
                callbackArgs=(tickets,),
                errbackArgs=(tickets, self._got_many),
            )
            return done
        if drawn < 0.6:
            tickets = {key: self._begin(lanes[key], Kind.DELETE, key) for key in some}
            done = self.client.delete_many(some)
            done.addCallbacks(
                self._deleted_many,
                self._many_failed,
                callbackArgs=(tickets,),
                errbackArgs=(tickets, self._deleted_many),
            )
            return done
        values = {key: self._history.new_value(self._random, 50) for key in some}
        tickets = {
            key: self._begin(lanes[key], Kind.PUT, key, value=value)
            for key, value in values.items()
        }
        done = self.client.put_many(values)
        done.addCallbacks(
            self._put_many,
            self._many_failed,
            callbackArgs=(tickets,),
            errbackArgs=(tickets, self._put_many),
        )
        return done

    def _got_many(self, records: dict[bytes, Any], tickets: dict[bytes, int]) -> None:
        for key, record in records.items():
            self._got(record, tickets[key], key)

    def _put_many(self, versions: dict[bytes, int], tickets: dict[bytes, int]) -> None:
        for key, version in versions.items():
            self._wrote(version, tickets[key], Kind.PUT, key)

    def _deleted_many(self, existed: dict[bytes, bool], tickets: dict[bytes, int]) -> None:
        for key, was_there in existed.items():
            self._deleted(was_there, tickets[key], key)

    def _many_failed(
        self, failure: Failure, tickets: dict[bytes, int], answered: Callable[..., None]
    ) -> None:
        failure.trap(ManyFailed)
        failed: Any = failure.value
        answered(failed.results, tickets)
        for key, error in failed.errors.items():
            self._end(tickets[key])
            self._history.failed(tickets[key], key, error)
