"""What the benchmark scripts share. `docs/performance.md` has the methods and the figures."""
