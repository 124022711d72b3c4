"""Gets one request to its leader and the answer back: retries, sessions and congestion control."""
