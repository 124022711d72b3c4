"""The endpoints of Consul, over the public client."""
