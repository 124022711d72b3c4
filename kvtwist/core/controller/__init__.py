"""How the cluster map changes: operator requests, the planner, and Raft reconfiguration steps."""
