"""The AMP port: which connections are accepted, what they may send, and how much memory
they get."""
