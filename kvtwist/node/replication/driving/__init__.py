"""Drives the Raft cores of a node: their turns, their batches, and applying their entries."""
