"""The client's connections to the nodes: links, routes and tunnels."""
