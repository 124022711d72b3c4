"""Claims a job, keeps the claim, and ends the attempt."""
