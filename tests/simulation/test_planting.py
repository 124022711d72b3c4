"""Mutants fit the code, and are removed again."""

from collections.abc import Callable
from inspect import getfullargspec, isfunction, signature
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.storage.store import Store
from tests.simulation.nodes.mutants import MUTANTS
from tests.simulation.planting import Patch, instead
from tests.simulation.raft.mutants import MUTANTS as RAFT_MUTANTS
from tests.simulation.swim.mutants import MUTANTS as SWIM_MUTANTS


class CheckedPatch(Patch):
    """Refuses a function that does not accept the arguments of the function that it replaces.

    Each call would raise a `TypeError`. So the bug would seem to be found, although it never ran.
    """

    def replace(self, owner: Any, name: str, made: Callable[[Any], Any]) -> None:
        before = vars(owner)[name]
        super().replace(owner, name, made)
        if isfunction(before):
            wanted = getfullargspec(before)
            try:
                signature(vars(owner)[name]).bind(*wanted.args, **dict.fromkeys(wanted.kwonlyargs))
            except TypeError as error:
                raise AssertionError(f"the planted {before.__qualname__}: {error}") from None


class PlantingTests(SynchronousTestCase):
    """Planted bugs are removed again."""

    def test_undone(self) -> None:
        """A bug is removed even if the run raises an error."""
        before, during = Store.write, []

        def run() -> None:
            with MUTANTS.planted("never_synced"):
                during.append(Store.write)
                raise ZeroDivisionError

        self.assertRaises(ZeroDivisionError, run)
        self.assertIsNot(during[0], before)
        self.assertIs(Store.write, before)

    def test_every_one_can_be_planted(self) -> None:
        """Each bug still fits the code."""
        for plant in (*MUTANTS.values(), *RAFT_MUTANTS.values(), *SWIM_MUTANTS.values()):
            patch = CheckedPatch()
            try:
                plant(patch)
                self.assertTrue(patch.is_planted, plant.__name__)
            finally:
                patch.undo()

    def test_outdated(self) -> None:
        """A planted function that lacks a parameter is refused."""
        patch = CheckedPatch()
        self.addCleanup(patch.undo)
        self.assertRaises(AssertionError, patch.replace, Store, "write", instead(lambda self: None))
