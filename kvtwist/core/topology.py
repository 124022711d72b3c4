"""Stored pickles name this module for these classes, so the path must stay importable."""

from kvtwist.core.cluster.topology import ClusterSettings, Member

__all__ = ["ClusterSettings", "Member"]
