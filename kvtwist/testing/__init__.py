"""Clusters for tests of programs that use kvtwist.

`SimulatedCluster` has real nodes and real clients. Only the network, the disks and the time are
simulated. `kvtwist.testing.pytest_plugin` and `kvtwist.testing.django_runner` start real processes.
`docs/guides/testing.md` shows how to use them.

Promised: `SimulatedCluster`, `SimulatedNode`, the fixtures and `KvtwistRunner`, as documented, and
that one seed gives the same run within a release. The next release may give another run. The other
modules here are for the tests of kvtwist itself. They can change at any time.
"""

from kvtwist.testing.cluster import SimulatedCluster
from kvtwist.testing.node import SimulatedNode

__all__ = ["SimulatedCluster", "SimulatedNode"]
