"""One round of an atomic read: an `ObserveKeys` to each node that leads some of the keys.

Keys that fail are sent again, without waiting for other nodes, and only their partitions get other
guesses. A node forwards only those whose leader the client has not reached. A first attempt passes
a window of its node, unless writers wait for it.
"""

from __future__ import annotations

from collections.abc import Container, Coroutine, Sequence
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvtwist.client.sending.calls import Place
from kvtwist.client.sending.leaders import LeaderGuesses
from kvtwist.client.sending.links import Links, log_if_bug
from kvtwist.client.sending.route import Route
from kvtwist.client.sending.runner import CONGESTION_ERRORS, RequestRunner, attempt_timeout_ms
from kvtwist.client.sending.window import Window
from kvtwist.errors import (
    KeyLocked,
    KvtwistError,
    NoAnswer,
    NotLeader,
    NotSent,
    TooLarge,
    Unavailable,
)
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import ObserveKeys
from kvtwist.wire.observations import KEYS_MAX, Observation, Observed, results_of
from kvtwist.wire.retry_policy import is_retryable

KEYS_PER_WEIGHT: Final = 4


class Round:
    """:param wanted: the keys whose values are needed.
    :param before: the last round. Its values are not sent again.
    :param options: further arguments of each request.

    :ivar errors: of the keys that were not found in time.
    :ivar is_atomic: whether all keys were read at one moment.
    """

    def __init__(
        self,
        runner: RequestRunner,
        leaders: LeaderGuesses,
        links: Links,
        wanted: Container[bytes],
        before: Round | None,
        deadline: float,
        options: Values,
    ) -> None:
        self._runner = runner
        self._leaders = leaders
        self._links = links
        self._wanted = wanted
        self._before: dict[bytes, Observation] = before.found if before else {}
        self._unreached: set[bytes] = before._unreached if before else set()
        self._deadline = deadline
        self._options = options
        self._seconds = runner.windows.seconds
        self._running: dict[Deferred[None], None] = {}
        self._task_count = 0
        self._ended: Deferred[None] = Deferred()
        self.found: dict[bytes, Observation] = {}
        self.errors: dict[bytes, KvtwistError] = {}
        self.is_atomic = False

    async def run(self, keys: Sequence[bytes]) -> None:
        """:param keys: the wanted ones first.
        :raises Refused: when a node refuses one of them.
        """
        if len(keys) > KEYS_MAX:
            raise TooLarge(
                f"at most {KEYS_MAX:,} keys are read together, not {len(keys):,}",
                limit=KEYS_MAX,
                actual=len(keys),
            )
        self._begin(self._ask(0, keys))
        try:
            await self._ended
        except CancelledError:
            for task in [*self._running]:
                task.cancel()
            raise

    def final_errors(self, timeout_seconds: float, remark: str = "") -> dict[bytes, KvtwistError]:
        """`errors`, for the caller."""
        runner, partition_map = self._runner, self._leaders.partition_map
        note, final = runner.timeout_note(timeout_seconds), {}
        for key, error in self.errors.items():
            if isinstance(error, NotLeader) and partition_map is not None:
                number = partition_map.partition_of(key)
                names = [each.name for each in partition_map.replicas[number]]
                error = Unavailable(
                    f"partition {number} of a key has no leader within reach: an election is under "
                    f"way, or there is no majority of {', '.join(names)}",
                    waiting_for=names,
                )
            if remark and isinstance(error, NoAnswer | NotSent):
                error = Unavailable(str(error))
            final[key] = runner.timeout_error(error, timeout_seconds, remark + note)
        return final

    async def _boxes(self, keys: Sequence[bytes]) -> list[tuple[Route, list[bytes]]]:
        """One for each node, and one for each partition that may be forwarded."""
        if self._links.is_stopped:
            raise NotSent(self._links.why_stopped)
        leaders, boxes = self._leaders, dict[tuple[Route, int | None], list[bytes]]()
        for key in keys:
            partition, link = leaders.connected(key, False)
            if link is None:
                seconds = self._runner.attempt_seconds(self._deadline)
                link = await leaders.link_for(key, False, seconds)
            apart = partition if key in self._unreached else None
            boxes.setdefault((link, apart), []).append(key)
        return [(link, some) for (link, _), some in boxes.items()]

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        """The round ends with its last task, or with the first that fails."""
        self._task_count += 1  # it can begin and end others before it is in `_running`
        task = Deferred.fromCoroutine(work)
        self._running[task] = None
        task.addBoth(self._end, task)

    def _end(self, result: Failure | None, task: Deferred[None]) -> None:
        del self._running[task]
        self._task_count -= 1
        if self._ended.called:
            if result is not None:
                log_if_bug(result)
        elif result is not None:
            self._ended.errback(result)
        elif not self._task_count:
            self._ended.callback(None)

    async def _ask(self, attempt: int, keys: Sequence[bytes]) -> None:
        while not attempt or await self._wait_to_retry(attempt, keys):
            try:
                boxes = await self._boxes(keys)
            except KvtwistError as error:
                self._fail(keys, error)
                attempt += 1
            else:
                for link, some in boxes:
                    self._begin(self._pass_window(attempt, link, some))
                return

    async def _wait_to_retry(self, attempt: int, keys: Sequence[bytes]) -> bool:
        """Returns whether that is still of use."""
        if attempt > 1 or not all(isinstance(self.errors[key], NotLeader) for key in keys):
            await self._runner.pause(attempt - 1, self._deadline)
        is_over = self._ended.called or self._links.is_stopped
        return not is_over and self._seconds() < self._deadline

    async def _pass_window(self, attempt: int, link: Route, keys: list[bytes]) -> None:
        window = self._runner.windows.for_boxes((link.address, ObserveKeys))
        is_holding = "hold" in self._options or "release" in self._options
        is_first = not (attempt or is_holding or keys[0] in self._unreached)
        weight = 1 + len(keys) // KEYS_PER_WEIGHT if is_first else 0
        if weight and not window.try_enter(weight):
            place = Place()
            window.wait(place, weight, self._seconds(), self._deadline)
            await place
        try:
            results = await self._send(attempt, link, keys, window, weight)
        finally:
            window.leave(weight)
        for key, result in zip(keys, results, strict=True):
            if isinstance(result, Observation):
                self._add(key, result)
            else:
                self._fail([key], result)
                self._guess_again(key, link, result)
                if attempt or isinstance(result, NoAnswer):
                    self._unreached.add(key)
        if self.errors and (failed := [key for key in keys if key in self.errors]):
            self._begin(self._ask(attempt + 1, failed))

    async def _send(
        self, attempt: int, link: Route, keys: list[bytes], window: Window, weight: int
    ) -> Sequence[Observed]:
        arguments = self._options | {
            "keys": keys,
            "wanted": sum(key in self._wanted for key in keys),
        }
        if keys[0] in self._unreached:
            arguments["may_forward"] = True
        if self._before:
            arguments["versions"] = [self._before[key].version for key in keys]
        sent_at = self._seconds()
        least_ms = attempt_timeout_ms(sum(map(len, keys)), attempt) + len(keys)
        seconds = window.attempt_seconds(least_ms / 1000, self._deadline - sent_at)
        try:
            answer = await self._runner.call_once(
                link, ObserveKeys, arguments, self._deadline, seconds
            )
            results = results_of(answer, len(keys))
        except KvtwistError as error:
            if weight and isinstance(error, CONGESTION_ERRORS):
                window.congested(error, weight)
            return [error] * len(keys)
        if weight and not answer["errors"]:  # an unavailable partition says nothing about the node
            window.answered(sent_at, weight)
        self.is_atomic = answer["is_atomic"] and not self.found
        return results

    def _add(self, key: bytes, found: Observation) -> None:
        earlier = self._before.get(key)
        if earlier is not None and earlier.version == found.version:
            found = Observation(found.version, earlier.value, *found[2:])
        self.found[key] = found
        self.errors.pop(key, None)

    def _fail(self, keys: Sequence[bytes], error: KvtwistError) -> None:
        if not is_retryable(ObserveKeys, error):
            raise error
        is_cut_short = self._seconds() >= self._deadline
        for key in keys:
            if not (is_cut_short and isinstance(self.errors.get(key), KeyLocked)):
                self.errors[key] = error

    def _guess_again(self, key: bytes, link: Route, error: KvtwistError) -> None:
        leaders = self._leaders
        if not isinstance(error, NotLeader):
            self._runner.reconsider_leader(key, link, error)
        elif leaders.partition_map is not None and leaders.partition_map.member(error.leader):
            leaders.set_leader(key, error.leader, False)
        else:
            leaders.guess_next(key, link)
            leaders.look_for_changes()
