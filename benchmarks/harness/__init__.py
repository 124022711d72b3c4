"""What the benchmark scripts share. `docs/internals/benchmarks.md` lists them."""

import sys
from pathlib import Path

# For the servers of `tests.processes.databases`. It is last, so an installed kvtwist is preferred.
sys.path.append(str(Path(__file__).resolve().parents[2]))
