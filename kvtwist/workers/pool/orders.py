"""The socket from the worker to the guard of a child. Its end is the order to kill that child.

In the other direction, the child's ``faulthandler`` writes its stack when SIGTERM comes. That works
even in C code, costs the worker no further file descriptor, and cannot split a message about a job.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import Final
from weakref import WeakSet

from kvtwist.runtime.forks import after_fork

DUMP_BYTES_MAX: Final = 1 << 17

_sockets: WeakSet[socket.socket] = WeakSet()


def _close_all() -> None:
    """A guard must notice the worker's death, so no fork of the worker may keep a socket open."""
    for each in [*_sockets]:
        each.close()


after_fork(_close_all)


class Orders:
    """The worker's end of the socket.

    :ivar dump: what the child has written since `kill`.
    """

    def __init__(self, own: socket.socket, first_order: bytes) -> None:
        self.is_killing = False
        self.dump = b""
        self._socket, self._loop = own, asyncio.get_running_loop()
        _sockets.add(own)
        own.sendall(first_order)
        own.setblocking(False)
        self._loop.add_reader(own, self._read)

    def kill(self) -> None:
        self.is_killing = True
        with suppress(OSError):  # the guard has ended
            self._socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        self._read()
        self._loop.remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        try:
            data = self._socket.recv(DUMP_BYTES_MAX)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._loop.remove_reader(self._socket)
        elif self.is_killing:
            self.dump = (self.dump + data)[:DUMP_BYTES_MAX]
