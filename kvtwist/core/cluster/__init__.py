"""The cluster map: members, settings, Raft groups and their placement, and how it first
comes to be."""
