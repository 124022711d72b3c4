"""The node's side of atomic reads. The client compares rounds: `kvtwist.client.kv.atomic_reads`."""
