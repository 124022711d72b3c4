"""``kvcli bench``: a load generator."""
