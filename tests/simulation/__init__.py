"""Deterministic simulators: `raft` runs one group, `nodes` whole clusters, and `swim` gossip.

They share `planting` (mutants), `results` and `campaign`. docs/internals/verification.md says how
to run them.
"""
