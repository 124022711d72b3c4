"""The queue dashboard. Only ``kvcli`` serves it, because a node shows no keys or values."""
