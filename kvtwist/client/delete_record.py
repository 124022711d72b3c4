"""Tells a node of a prefix delete, which it would otherwise see only as deletes of keys."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final, Protocol

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.client.ranges import delete_keys
from kvtwist.client.scan import Scan
from kvtwist.core.address import Address
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import Member
from kvtwist.errors import KvtwistError, UnknownCommand
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import NotePrefixDelete

END_SECONDS: Final = 1.0


class Asking(Protocol):
    """What a record needs of `kvtwist.client.Client`."""

    def topology(self) -> Deferred[PartitionMap]: ...

    def ask(
        self, address: Address, command: type[amp.Command], arguments: Values, seconds: float, /
    ) -> Deferred[Values]: ...

    def ask_leader(
        self, partition: int, command: type[amp.Command], arguments: Values
    ) -> Deferred[tuple[Member, Values]]: ...


class DeleteRecord:
    """The record of one prefix delete. It is for programs that delete the keys themselves, as the
    proxies do. A delete that finds no key leaves none.

    :param prefix: the whole one, with that of `Client.with_prefix`.
    """

    def __init__(self, client: Asking, prefix: bytes) -> None:
        self._client = client
        self._prefix = prefix
        self._has_begun = False
        self._node: Member | None = None

    async def begin(self) -> None:
        """Call it before keys are deleted. Only the first call does something.

        :raises NotDone: when no node takes the record, or the caller may not write the prefix.
        """
        if self._has_begun:
            return
        # A scan of the prefix needs this partition too, also if the prefix has a hash tag.
        partition = (await self._client.topology()).partition_of(self._prefix)
        arguments = {"prefix": self._prefix}
        with suppress(UnknownCommand):  # up to 0.3.0
            self._node, _ = await self._client.ask_leader(partition, NotePrefixDelete, arguments)
        self._has_begun = True

    async def end(self, deleted: int) -> None:
        """The keys are gone, so a failure here is not one of the delete."""
        if self._node is not None:
            arguments = {"prefix": self._prefix, "deleted": deleted}
            with suppress(KvtwistError):
                await self._client.ask(self._node.address, NotePrefixDelete, arguments, END_SECONDS)

    async def delete_keys(
        self, items: Scan, delete_many: Callable[[list[bytes]], Awaitable[Mapping[bytes, bool]]]
    ) -> int:
        """`kvtwist.client.ranges.delete_keys`, between `begin` and `end`."""

        async def delete(keys: list[bytes]) -> Mapping[bytes, bool]:
            await self.begin()
            return await delete_many(keys)

        deleted = await delete_keys(items, delete)
        await self.end(deleted)
        return deleted
