"""``twistd kvhttp``: a stateless proxy with the KV, session and transaction API of Consul."""
