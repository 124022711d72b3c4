"""Makes text that other programs sent safe to show in a terminal or a log."""

from __future__ import annotations


def printable(text: str) -> str:
    """*text* with a ``?`` for each character that could drive a terminal or break a line."""
    if text.isprintable():
        return text
    return "".join(letter if letter.isprintable() else "?" for letter in text)


def quoted(data: bytes | str) -> str:
    """A key or value in quotes, for a message. Bytes that are not UTF-8 become escapes."""
    try:
        return repr(data if isinstance(data, str) else data.decode())
    except UnicodeDecodeError:
        return repr(data)[1:]


def excerpt(data: bytes | str, letters_max: int = 60) -> str:
    """Like `quoted`, but only the start of a long input."""
    if len(data) <= letters_max:
        return quoted(data)
    start = data[:letters_max]
    return f"{quoted(start if isinstance(start, str) else start.decode(errors='replace'))}..."
