"""Converts errors, events and the messages of Raft and SWIM to bytes and back. Sans-IO."""
