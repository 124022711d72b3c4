"""Adds one job for each time of a schedule. `plan` has the rules, and `scheduler` runs them."""
