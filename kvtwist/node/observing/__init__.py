"""The node's side of atomic reads. The client compares rounds: `kvtwist.kv.atomic_reads`."""
