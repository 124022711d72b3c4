"""Bugs in the recipes that the simulator must find."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import succeed

from kvtwist.api.operations import Fence
from kvtwist.recipes import renewal, semaphores
from kvtwist.recipes.leases import Lease
from kvtwist.recipes.queues.finder import Finder
from kvtwist.recipes.queues.jobs import Job
from kvtwist.recipes.queues.layout import Layout
from kvtwist.recipes.registrations import Registering
from kvtwist.recipes.renewal import Renewal
from tests.simulation.planting import Mutants, Patch, instead

MUTANTS = Mutants()


@MUTANTS.add
def trusts_too_long(patch: Patch) -> None:
    """A holder counts on its key beyond the TTL."""
    patch.replace(renewal, "SAFE_PART", instead(1.5))


@MUTANTS.add
def permit_overwrites(patch: Patch) -> None:
    """A permit that was free in the scan is taken without a condition."""

    def put(store: Any, key: bytes, value: bytes, ttl_seconds: float) -> Any:
        return store.put(key, value, ttl_seconds=ttl_seconds)

    patch.replace(semaphores, "add_key", instead(put))


@MUTANTS.add
def fence_ignores_version(patch: Patch) -> None:
    """A fenced write needs only that somebody has the lock."""
    patch.replace(renewal, "Fence", instead(lambda key, _: Fence(key, None)))


@MUTANTS.add
def new_value_is_a_loss(patch: Patch) -> None:
    """Fenced writes in flight do not know of `set_value`."""

    def set_value(self: Renewal, value: bytes) -> Any:
        return self._set_value(value)

    patch.replace(Renewal, "set_value", instead(set_value))


@MUTANTS.add
def short_delay(patch: Patch) -> None:
    """A delay ends a fifth too early."""

    def made(before: Any) -> Any:
        return lambda self, place, attempts, seconds: before(self, place, attempts, 0.8 * seconds)

    patch.replace(Layout, "enter", made)


@MUTANTS.add
def watch_begins_late(patch: Patch) -> None:
    """An idle worker watches from now on, and not from its scan."""

    def made(before: Any) -> Any:
        def _follow(self: Finder, *arguments: Any) -> Any:
            self._cursor = None
            return before(self, *arguments)

        return _follow

    patch.replace(Finder, "_follow", made)


@MUTANTS.add
def effects_come_first(patch: Patch) -> None:
    """`done` commits the caller's operations by themselves."""

    def made(before: Any) -> Any:
        async def done(self: Job, *operations: Any) -> None:
            if operations:
                await self._source.context.store.transaction(*operations)
            await before(self)

        return done

    patch.replace(Job, "done", made)


@MUTANTS.add
def registers_once(patch: Patch) -> None:
    """A lost registration does not come back."""

    async def _keep(*_: object) -> None:
        pass

    patch.replace(Registering, "_keep", instead(_keep))


@MUTANTS.add
def lease_outlives_its_block(patch: Patch) -> None:
    """The keys of a lease that has ended are still renewed."""
    patch.replace(Lease, "_end", instead(lambda *_: succeed(None)))


@MUTANTS.add
def lost_gate_is_logged(patch: Patch) -> None:
    """Nobody handles the errors of a semaphore's cleanup."""
    patch.replace(semaphores, "_quietly", instead(lambda work: work))
