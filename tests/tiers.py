"""Chooses the tests of CI's short tier, ``.ci/run``. ``.ci/run --all`` runs all tests."""

from __future__ import annotations

from tests.releases import RELEASES

SLOW_SECONDS_MAX = 0.9
"""For a test in ``slow.txt`` that `ALWAYS` does not name."""
LAST_RELEASE = [*RELEASES][-1]
ALWAYS = (
    # the simulators, their checkers, and the code that keeps data safe
    "tests.simulation.",
    "tests.linearizability.",
    "tests.serializability.",
    "tests.core.",
    "tests.node.membership.",
    "tests.node.replication.",
    "tests.node.snapshots.",
    "tests.node.transactions.",
    "tests.storage.",
    # the rules of the project
    "tests.test_architecture.",
    "tests.test_run.",
    # the manual
    "tests.processes.test_readme.DocumentTests.",
    "tests.processes.test_quick_start.",
    "tests.test_examples.",
    # stored data, old programs, and the upgrade from the last release
    "tests.releases.",
    "tests.processes.test_global_state.",
    "tests.processes.test_promises.",
    f"tests.processes.test_old_programs.OldClientTests.test_{LAST_RELEASE.replace('.', '_')}",
    f"tests.processes.test_upgrade.From{LAST_RELEASE.replace('.', '')}Tests.",
    # real processes under faults
    "tests.processes.test_attacks.",
    "tests.processes.test_backup.",
    "tests.processes.test_chaos.",
    "tests.processes.test_lost_directory.",
    "tests.processes.test_rollback.",
    "tests.processes.test_work_command.",
    "tests.processes.test_workers.",
)


def is_in_short_tier(name: str, group: str, seconds: float | None) -> bool:
    """:param seconds: the test's time in ``slow.txt``, if it is there."""
    is_brief = seconds is not None and seconds <= SLOW_SECONDS_MAX
    return group in ("start", "quick") or is_brief or name.startswith(ALWAYS)
