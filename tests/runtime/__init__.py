"""The concurrency primitives, and the group commit through each of its users."""
