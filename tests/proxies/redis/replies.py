"""Requests as bytes, and replies as Python values, without the proxy's own code.

A simple string or an error is a ``str`` that begins with ``+`` or ``-``.
"""

import shlex

NULL_ARRAY = "*-1"
"""`None` is ``$-1`` in RESP2."""
NULL_3 = "_"


class Incomplete(Exception):
    pass


def request(command):
    """:param command: a line with the quotes of a shell, or a sequence of words."""
    words = shlex.split(command) if isinstance(command, str) else command
    words = [each if isinstance(each, bytes) else str(each).encode() for each in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words)


def read_reply(data, at=0):
    """The reply at *at*, and where it ends."""
    end = data.find(b"\r\n", at)
    if end < 0:
        raise Incomplete
    kind, line, at = chr(data[at]), bytes(data[at + 1 : end]), end + 2
    if kind in "+-_" or kind + line.decode() == NULL_ARRAY:
        return kind + line.decode(errors="replace"), at
    number = int(line)
    if kind == ":":
        return number, at
    if kind == "$":
        if number < 0:
            return None, at
        if len(data) < at + number + 2:
            raise Incomplete
        assert data[at + number : at + number + 2] == b"\r\n"
        return bytes(data[at : at + number]), at + number + 2
    items = []
    for _ in range(number * {"*": 1, "%": 2}[kind]):
        item, at = read_reply(data, at)
        items.append(item)
    return (items if kind == "*" else dict(zip(items[::2], items[1::2], strict=True))), at


def take_replies(buffer):
    """Remove the complete replies from a bytearray."""
    replies, at = [], 0
    try:
        while True:
            reply, at = read_reply(buffer, at)
            replies.append(reply)
    except Incomplete:
        del buffer[:at]
        return replies
