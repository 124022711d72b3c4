"""``kvcli local``: a whole cluster on this machine."""
