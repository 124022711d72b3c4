"""The interface between the request path and the data, and what its implementations share."""
