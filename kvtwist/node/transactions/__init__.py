"""Transactions across partitions, by the rules of `kvtwist.core.state.two_phase`."""
