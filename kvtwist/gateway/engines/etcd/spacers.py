"""Uses up revisions of etcd, which gives one to each write, however many keys that has.

So each takes a *spacer*: an empty put. Spacers have no conditions and need no order, so many are in
flight at once, and etcd commits them together.
"""

from __future__ import annotations

from typing import Final

from twisted.internet.defer import Deferred, gatherResults

from kvtwist.errors import KvtwistError
from kvtwist.gateway.engines.etcd.epochs import Epochs
from kvtwist.gateway.engines.etcd.members import Members
from kvtwist.gateway.engines.etcd.messages import put, text
from kvtwist.runtime.semaphore import Semaphore

SPACER: Final = b"kvtwist/spacer"
"""Outside the range that gateways watch."""
IN_FLIGHT_MAX: Final = 64


class Spacers:
    """Sends the spacers of one gateway: empty puts that use up revisions of etcd."""

    def __init__(self, members: Members, epochs: Epochs) -> None:
        self._members = members
        self._epochs = epochs
        self._turns = Semaphore(IN_FLIGHT_MAX)

    async def advance(self, count: int) -> range:
        """`kvtwist.gateway.engines.ExternalEngine.advance`. Other writes meanwhile count, too."""
        await self._epochs.enter()
        reached: list[int] = []
        errors: list[KvtwistError] = []

        async def send(number: int) -> None:
            async with self._turns:
                if not errors and max(reached, default=0) - min(reached, default=0) < count:
                    try:
                        reached.append(await (self._plain() if number else self._checked()))
                    except KvtwistError as error:
                        errors.append(error)

        await gatherResults([Deferred.fromCoroutine(send(number)) for number in range(count)])
        if errors:
            raise errors[0]
        return range(min(reached), max(reached) + 1)[-count:]

    async def _checked(self) -> int:
        """It notices a restore, and then has a revision far above the lost ones."""
        return await self._epochs.write(lambda _: ([], [put(SPACER, b"")])) or 0

    async def _plain(self) -> int:
        """It costs etcd half as much as a transaction."""
        return self._epochs.at_least(await self._members.ask("kv/put", {"key": text(SPACER)}))
