"""Clusters for tests of programs that use kvtwist.

`SimulatedCluster` has real nodes and real clients. Only the network, the disks and the time are
simulated. `kvtwist.testing.pytest_plugin` starts real processes. `docs/guides/testing.md` shows
how to use both.

Promised: `SimulatedCluster`, `SimulatedNode` and the fixture `kvtwist_cluster`, as documented, and
that one seed gives the same run within a release. The next release may give another run. The other
modules here are for the tests of kvtwist itself. They can change at any time.
"""

from kvtwist.testing.cluster import SimulatedCluster
from kvtwist.testing.node import SimulatedNode

__all__ = ["SimulatedCluster", "SimulatedNode"]
