"""Puts each test into exactly one group, for `tests.run` and for pytest.

* ``start``: one quick start with real nodes.
* ``isolated``: those that install packages, start nodes in networks of their own, or have no tight
  deadline. So they can run beside the next group.
* ``interop``: Consul and its clients, with the HTTP proxy; application servers. They mostly wait.
* ``processes``: the others that start real nodes, and slow ones with deadlines in real time.
* ``slow``: the others that ``slow.txt`` names. They can wait for the processor.
* ``quick``: the rest, so also each new or renamed test.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

SLOW = Path(__file__).with_name("slow.txt")
GROUPS = ("start", "quick", "slow", "isolated", "interop", "processes")
DEFAULT = ("start", "quick")
"""The groups of ``make test`` and of plain ``pytest``."""

INTEROP = "tests.interop."
PROCESSES = (INTEROP, "tests.packaging.", "tests.processes.")
QUICK_START = "tests.processes.test_quick_start.QuickStartTests.test_three_nodes_in_one_directory"
ISOLATED = (
    "tests.packaging.",
    "tests.processes.test_containers.",
    "tests.processes.test_deployment.",
    "tests.processes.test_full_disk.",
    "tests.processes.test_gateway_data.",
    "tests.processes.test_last_examples.",
    "tests.processes.test_last_release.",
    "tests.processes.test_page.",
    "tests.processes.test_platforms.",
    "tests.processes.test_readme.",
    "tests.processes.test_slow_dns.",
    "tests.processes.test_stuck_log.",
    "tests.processes.test_systemd_scripts.",
    "tests.processes.test_unnamed_cluster.",
)
ALWAYS_QUICK = ("tests.simulation.raft.test_simulation.BatchTests.test_batch",)
"""They are worth their seconds after every change."""
REAL_TIME = (
    "tests.celery.",
    "tests.chaos.test_network.",
    "tests.blocking.test_direct_gets.",
    "tests.django.test_django.",
    "tests.client.test_forms.",
    "tests.blocking.test_frozen_time.",
    "tests.client.test_lifetime.",
    "tests.client.recipes.test_lock_forms.",
    "tests.client.test_otel.",
    "tests.client.loops.test_selector_thread.",
    "tests.proxies.redis.test_scripts.",
    "tests.storage.test_crashes.FaultTests.test_a_look_up_that_takes_long",
    "tests.storage.test_crashes.FaultTests.test_a_sync_that_takes_long",
    "tests.storage.test_rocks.StallTests.",
    "tests.test_examples.",
)
"""Other tests with threads or processes that wait for each other."""


def recorded() -> dict[str, float]:
    """The seconds of each slow test."""
    rows = (line.split() for line in SLOW.read_text().splitlines() if not line.startswith("#"))
    return {name: float(seconds) for name, seconds in rows}


def group_of(name: str, slow: Mapping[str, float]) -> str:
    if name == QUICK_START:
        return "start"
    if name.startswith(ISOLATED):
        return "isolated"
    if name.startswith(INTEROP):
        return "interop"
    if name.startswith(PROCESSES):
        return "processes"
    if name in slow and name not in ALWAYS_QUICK:
        return "processes" if name.startswith(REAL_TIME) else "slow"
    return "quick"
