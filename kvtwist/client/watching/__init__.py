"""Where programs of earlier releases import these from."""
