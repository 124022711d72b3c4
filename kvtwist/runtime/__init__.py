"""What all programs need of their process and reactor: concurrency, clocks, forks and imports."""
