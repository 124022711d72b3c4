"""The control plane: changes the cluster map in the meta group, and spreads it to all members."""
