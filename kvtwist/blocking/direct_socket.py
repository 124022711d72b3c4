"""A connection to a node that needs no event loop, and carries one request at a time.

It runs on the program's threads, so a signal handler can raise or fork between any two bytecodes.
The handler's exception must reach the program, and no process may take the answer to another
request for its own.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from io import FileIO
from itertools import count
from typing import Any, Final
from weakref import ref

from kvtwist.client.connections.links import LIBRARY, LIMITS
from kvtwist.errors import KvtwistError
from kvtwist.runtime.forks import after_fork, notice_fork
from kvtwist.runtime.real_clock import real_seconds
from kvtwist.wire.amp.boxes import ANSWER, BoxReader, FramingError
from kvtwist.wire.amp.codec import Values, codec_of
from kvtwist.wire.codecs.fast_codec import read_answer
from kvtwist.wire.commands import Get, Hello
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.tls import NODE_HOST, certificate_of

_READ_BYTES: Final = 1 << 16
_numbers: Final = count()


def new_tag() -> bytes:
    """Return a tag that no other request has, neither in this process nor in a fork of it."""
    # Read the counter before the process id, which a fork in between then changes.
    return b"%x.%x" % (next(_numbers), os.getpid())


class DirectSocket:
    """A connected socket. Only one thread at a time may use it, or close it."""

    def __init__(self, connected: socket.socket) -> None:
        connected.setblocking(False)
        self._socket, self._poller = connected, select.poll()
        self._poller.register(connected, select.POLLIN)
        # A file returns None where a socket raises BlockingIOError, which a handler may raise too.
        is_secure = isinstance(connected, ssl.SSLSocket)
        stream: Any = connected if is_secure else FileIO(connected.fileno(), "r+", closefd=False)
        self._write, self._read = stream.write, stream.read
        _in_this_process.add(ref(self, _in_this_process.discard))

    def close(self) -> None:
        self._socket.close()

    def forked(self) -> None:
        """Leave the connection to the parent process.

        A get may be under way, so the objects stay usable, and see a connection that has ended.
        """
        if (number := self._socket.fileno()) >= 0:
            with suppress(OSError), socket.socket(socket.AF_UNIX) as unconnected:
                os.dup2(unconnected.fileno(), number, inheritable=False)

    def exchange(self, command: Any, tag: bytes, request: bytes, seconds: float) -> Values | None:
        """Send *request*, which has *tag*, and return the answer.

        ``None`` means an error, a late or foreign answer, or a lost connection. After that, or
        after an exception, the caller must close the socket.
        """
        end = real_seconds() + seconds
        if self._unless_broken(self._write, request) != len(request):
            return None
        reader = None
        while (left := end - real_seconds()) > 0 and self._poller.poll(1000 * left):
            try:
                data = self._unless_broken(self._read, _READ_BYTES)
            except ssl.SSLWantReadError:  # a part of a TLS record, or a session ticket
                continue
            if not data:
                return None
            if reader is None and command is Get and (found := read_answer(data, 0)):
                return found[1] if found[0] == tag and found[2] == len(data) else None
            reader = reader or BoxReader(LIMITS.boxes)
            try:
                boxes = reader.feed(data)
            except FramingError:
                return None
            if boxes:
                is_own = boxes[0].get(ANSWER) == tag and not (boxes[1:] or reader.is_inside_box)
                return codec_of(command).read_answer(boxes[0]) if is_own else None
        return None

    def _unless_broken(self, call: Callable[[Any], Any], argument: object) -> Any:
        """Return ``None`` if the connection has failed. A signal handler may raise an `OSError`
        too, such as a `TimeoutError`, and its program must get that."""
        notice_fork()  # one in C, whose child would take bytes from the parent's answers
        try:
            return call(argument)
        except ssl.SSLWantReadError:
            if isinstance(argument, int):
                raise
        except ssl.SSLError:
            pass
        except OSError as error:
            has_ended = any(events & ~select.POLLIN for _, events in self._poller.poll(0))
            if not (has_ended or error.errno in (errno.EBADF, errno.ENOBUFS, errno.ENOMEM)):
                raise
        return None


_in_this_process: set[ref[DirectSocket]] = set()
"""No `WeakSet`: its callback is Python code, in which a handler's exception would vanish."""


def _forked() -> None:
    for each in [*_in_this_process]:
        if (inherited := each()) is not None:
            inherited.forked()


after_fork(_forked)


def dial(
    known: Connection, address: tuple[str, int], context: ssl.SSLContext | None, seconds: float
) -> DirectSocket | None:
    """Connect to the process at the other end of *known*; ``None`` if that fails.

    :param address: has an IP address, and no name.
    :param seconds: the limit for each step.
    """
    connected = None
    try:
        # `create_connection` imports a codec, and a child could inherit the lock of that import.
        connected = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET)
        connected.settimeout(seconds)
        connected.connect(address)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is not None:
            connected = context.wrap_socket(connected, server_hostname=NODE_HOST)
            if certificate_of(connected.getpeercert()) != known.certificate:
                return None
        if _reaches_same_process(dialled := DirectSocket(connected), known.handshake, seconds):
            connected = None
            return dialled
    except OSError, ValueError, KvtwistError:
        pass
    finally:
        if connected is not None:
            connected.close()
    return None


def _reaches_same_process(dialled: DirectSocket, known: Handshake | None, seconds: float) -> bool:
    """Say `Hello`, without features, so that the node sends nothing but answers.

    A flooded node drops such a connection after a second, when its caller has long given up.
    """
    assert known is not None
    tag, own = new_tag(), Handshake(cluster_id=known.cluster_id, library=LIBRARY)
    hello = codec_of(Hello).request(tag, own.arguments())
    answer = dialled.exchange(Hello, tag, bytes(hello), seconds)
    names = "cluster_id", "name", "identity", "started_ms"
    return answer is not None and all(answer[each] == getattr(known, each) for each in names)
