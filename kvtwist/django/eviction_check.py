"""Warns if a cache has the option ``EVICTABLE``, but its cluster evicts nothing."""

from __future__ import annotations

from contextlib import suppress
from contextvars import Context
from typing import Final

from twisted.internet.defer import Deferred

from kvtwist import blocking
from kvtwist.blocking import calls
from kvtwist.client import Client
from kvtwist.errors import KvtwistError
from kvtwist.forks import after_fork
from kvtwist.kv.sending.links import log_if_bug
from kvtwist.wire.commands import Status

RETRY_SECONDS: Final = 30.0

_checked: set[blocking.Client] = set()
_warned: set[str] = set()
"""The ids of clusters. Aliases with different options reach one cluster through several clients."""
after_fork(_checked.clear)
after_fork(_warned.clear)


def check_eviction_once(kv: blocking.Client) -> None:
    """Start the check on the client's thread, which a call of *kv* has started, and do not wait.

    The test fixtures put their own prefix first, so their cluster is not checked.
    """
    if kv in _checked or kv._redirect() is not None:
        return
    _checked.add(kv)

    async def check() -> None:
        await warn_unless_evicting(kv._twisted())

    with suppress(RuntimeError):  # the process is exiting, and has closed the loop
        calls.worker.loop.call_soon_threadsafe(
            lambda: Deferred.fromCoroutine(check()).addErrback(log_if_bug), context=Context()
        )


async def warn_unless_evicting(client: Client) -> None:
    """Ask each leader whether it evicts. A failure proves nothing, so the check is repeated."""
    state = client._client_state
    while not state.is_closed:
        with suppress(KvtwistError):
            topology = await client.topology()
            partitions = {leader: number for number, leader in enumerate(topology.leaders)}
            for number in partitions.values() or (0,):
                leader, status = await client.ask_leader(number, Status, {})
                if status.get("evictable_bytes_max") is None and topology.cluster_id not in _warned:
                    _warned.add(topology.cluster_id)
                    state.log.report(
                        "the cache",
                        f"has the option EVICTABLE, but {leader.name} evicts nothing, so the cache"
                        " can fill the disks. Start all nodes with a bound, such as"
                        " --evictable-bytes-max=256MiB. On gateways, which lack that option,"
                        " give each entry a timeout",
                    )
            return
        await state.pause(RETRY_SECONDS)
