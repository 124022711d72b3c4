"""Simulates the gossip of many members in virtual time: `kvtwist.core.swim` and nothing else."""
