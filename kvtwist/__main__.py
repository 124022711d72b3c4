"""``kvnode`` and ``python -m kvtwist``: the same as ``twistd --nodaemon kvnode``."""

from __future__ import annotations

import sys


def main() -> None:
    from twisted.scripts.twistd import run

    sys.argv[1:1] = ["--nodaemon", "kvnode"]
    run()


if __name__ == "__main__":
    main()
