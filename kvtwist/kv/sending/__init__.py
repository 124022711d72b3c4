"""Gets a request to the right node and its answer back: links, leaders, sessions, retries."""
