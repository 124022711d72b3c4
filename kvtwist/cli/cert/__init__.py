"""``kvcli cert``: the CA and its certificates."""
