"""Sockets for any protocol: DNS, endpoints, listening ports and TLS."""
