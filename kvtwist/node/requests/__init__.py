"""The request path: finds the leader of a key's partition, then submits or forwards the request."""
