"""The keys of a queue, and the rules for its jobs. All of it is pure."""
