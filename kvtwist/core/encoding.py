"""Text files are UTF-8, with or without a BOM."""

from __future__ import annotations


def decode_text(data: bytes, errors: str = "strict") -> str:
    """The text of a whole file, without its BOM. Line ends stay as they are.

    :raises ValueError: when it is not UTF-8, or has a NUL byte, as UTF-16 does. The message has one
        line, and nothing of the content, which may be secret.
    """
    try:
        if (at := data.find(b"\0")) < 0:
            return data.decode("utf-8-sig", errors)
    except UnicodeDecodeError as error:
        data, at = error.object, error.start
    line = data.count(b"\n", 0, at) + 1
    raise ValueError(f"line {line} is not UTF-8 text: save the file as UTF-8")
