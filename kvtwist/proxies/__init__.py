"""Servers that speak another protocol, and are clients of a cluster: Redis, and Consul's HTTP."""
