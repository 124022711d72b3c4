"""``kvnode`` and ``python -m kvtwist``: the same as ``twistd --nodaemon kvnode``."""

from __future__ import annotations

import signal
import sys


def main() -> None:
    sys.argv[1:1] = ["--nodaemon", "kvnode"]
    try:
        from twisted.scripts.twistd import run

        run()
    except KeyboardInterrupt:  # before the reactor handles signals
        sys.exit(128 + signal.SIGINT)


if __name__ == "__main__":
    main()
