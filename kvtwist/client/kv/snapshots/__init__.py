"""The keys of some ranges at one moment. Begin with `kvtwist.client.kv.snapshots.copy`."""
