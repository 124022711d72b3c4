"""Primitives for concurrent work on a reactor, which clients, proxies and nodes share."""
