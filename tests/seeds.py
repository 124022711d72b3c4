"""The seeds of all random tests. ``TEST_SEED`` chooses others, and ``TEST_SIZE`` more of them."""

import math
import os
import random

from twisted.trial.unittest import SynchronousTestCase

FIRST_SEED = int(os.environ.get("TEST_SEED") or 0)
ARE_FIXED = not FIRST_SEED
"""Only then can a test demand a rare event of a few seeds (X1), and not fail by chance."""
_SIZE = float(os.environ.get("TEST_SIZE") or 1)


def seeds(count: int) -> range:
    return range(FIRST_SEED, FIRST_SEED + math.ceil(count * _SIZE))


def scaled(examples: int) -> int:
    """The same examples find little that is new, so only a campaign runs them all."""
    return math.ceil(examples * _SIZE / (3 if ARE_FIXED else 1))


def seed_each_test() -> None:
    """Seed `random`, `secrets`, `uuid` and `os.urandom` in this process with the name of each test.

    They choose the jitter of clients, and ids that decide the partition of a key.
    """
    run, system = SynchronousTestCase.run, random.Random()

    def run_seeded(test, result):
        random.seed(f"{FIRST_SEED} {test.id()}")
        system.seed(random.random())
        return run(test, result)

    SynchronousTestCase.run = run_seeded  # type: ignore[method-assign,assignment]
    os.urandom = random._urandom = system.randbytes  # type: ignore[attr-defined]
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=system.seed)
