"""The Redis proxy as a process, with real clients."""
