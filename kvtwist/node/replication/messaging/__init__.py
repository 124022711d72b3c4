"""Carries Raft messages between nodes."""
