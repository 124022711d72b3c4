"""Writes to the socket directly, which is faster than through Twisted's transport.

If a TCP transport has nothing to send and gets new bytes, it first registers its socket with the
reactor. It writes in the next reactor iteration, and then removes the socket again. That costs
three system calls for each burst of answers. If nothing else waits in the transport, this module
can write the bytes at once.

To know that, it looks into the transport. ``writeSomeData`` and ``dataBuffer`` are public names,
and ``_tempDataBuffer`` is private. A transport of another kind, or without these names, gets its
bytes in the normal way. The tests fail if a release of Twisted changes them.
"""

from __future__ import annotations

from typing import Any

from twisted.internet import tcp

from kvtwist.wire.net.tls_transport import TlsTransport

DIRECT_BYTES_MAX = 1 << 16
"""The longest direct write. What the socket does not accept is copied, and for longer data this
copy would cost too much."""


def write_directly(transport: Any, data: bytes) -> bytes:
    """Write *data* to the socket of *transport*, if nothing else waits there.

    Our own TLS layer encrypts the data first, and the same rules then apply to the transport below
    it. The socket is used only for short data on an open TCP transport with empty buffers.

    :returns: the rest that the socket did not accept. Pass it to ``transport.write``.
    """
    if isinstance(transport, TlsTransport):
        records = transport.encrypt(data)
        # The rest is encrypted already, so the caller must not get it back and encrypt it again.
        if rest := write_directly(transport.transport, records):
            transport.transport.write(rest)
        return b""
    if (
        not isinstance(transport, tcp.Connection)
        # Buffered bytes must leave first. A missing attribute counts as a buffer with bytes.
        or getattr(transport, "_tempDataBuffer", True)
        or getattr(transport, "dataBuffer", True)
        # Twisted's own TLS would be bypassed, and the data would leave as plain text.
        or transport.TLS
        # The transport decides what happens to writes during and after its close.
        or not transport.connected
        or transport.disconnecting
        or len(data) > DIRECT_BYTES_MAX
    ):
        return data
    sent = transport.writeSomeData(data)
    if not isinstance(sent, int):
        return data  # the connection is lost; the transport will notice that by itself
    return data[sent:]
