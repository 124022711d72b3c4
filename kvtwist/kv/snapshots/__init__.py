"""The keys of some ranges at one moment. Begin with `kvtwist.kv.snapshots.copy`."""
