"""The Redis proxy, in virtual time."""
