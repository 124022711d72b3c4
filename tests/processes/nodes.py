"""What the tests with real processes share, besides `kvtwist.testing.processes`."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

from kvtwist.testing.processes import (
    KVCLI,
    SECONDS_MAX,
    TWISTD,
    Processes,
    Program,
    environment,
    free_ports,
)

__all__ = [
    "KVCLI",
    "SECONDS_MAX",
    "TWISTD",
    "Processes",
    "Program",
    "environment",
    "free_ports",
]

CHECKOUT = Path(__file__).resolve().parents[2]

_BLOCKS = range(10_240, 32_768, 128)
"""Below the ports that the system hands out. Among those, Linux gives the odd ones to `free_ports`
and the even ones to outgoing connections, so any connection could take a port of a row."""


@contextlib.contextmanager
def free_ports_in_a_row(count: int) -> Iterator[int]:
    """Reserve *count* consecutive ports, and give the first.

    The port before them stays bound, which keeps other tests out of the block.
    """
    assert count < _BLOCKS.step
    for block in _BLOCKS:
        with socket.socket() as claim:
            try:
                claim.bind(("127.0.0.1", block))
                for port in range(block + 1, block + 1 + count):
                    socket.create_server(("127.0.0.1", port)).close()
            except OSError:
                continue
            yield block + 1
            return
    raise OSError(f"no {count} ports in a row are free")
