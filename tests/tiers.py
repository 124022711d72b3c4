"""Chooses the tests of CI's short tier, ``.ci/run``. ``.ci/run --all`` runs all tests."""

from __future__ import annotations

import re

from tests.groups import DEFAULT

PATTERNS = (
    # the simulators, without their mutants and their check of determinism
    r"simulation\.(?!.*(mutants|Determinism))",
    # the rules of the project
    r"test_architecture\.",
    r"test_run\.",
    # the manual
    r"processes\.test_readme\.DocumentTests",
    r"processes\.test_quick_start\.ExampleTests",
    r"test_examples\.",
    # the last release's names, examples, stored data, clients and upgrade
    r"releases\.(?!test_stored)",
    r"releases\.test_stored\.\w+LastTests",
    r"processes\.test_last_examples\.ExampleTests\.test_all_run",
    r"processes\.test_last_release\.ClientTests\.test_its_clients",
    r"processes\.test_upgrade\.",
    # real processes under faults
    r"processes\.test_backup\.BackupTests\.test_there_and_back",
    r"processes\.test_celery_chaos\.",
    r"processes\.test_chaos\.(?!.*interrupted)",
    r"processes\.test_lost_directory\.OwnLogsTests",
    r"processes\.test_pool_slots\.",
    r"processes\.test_process_pool\.",
    r"processes\.test_rollback\.",
    r"processes\.test_work_command\.",
)
"""Regular expressions for test names, without ``tests.``. The tier also has ``make test``."""


def matches(pattern: str, name: str) -> bool:
    return bool(re.match(rf"tests\.{pattern}", name))


def is_in_short_tier(name: str, group: str) -> bool:
    return group in DEFAULT or any(matches(each, name) for each in PATTERNS)
