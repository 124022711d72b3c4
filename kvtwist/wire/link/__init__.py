"""Keeps a connection to a peer open: dialling, pings and tunnels."""
