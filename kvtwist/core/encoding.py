"""Text files as editors and shells save them: UTF-8 or UTF-16, with or without a BOM."""

from __future__ import annotations

import codecs
from typing import Final

START_BYTES: Final = 64
"""`encoding_of` looks at no more than these."""


def encoding_of(start: bytes) -> str:
    """The codec of the text that begins with *start*. It leaves a BOM in the text, as U+FEFF.

    Without a BOM, UTF-16 is known by its ASCII characters, in which every second byte is zero.

    :raises ValueError: for UTF-32.
    """
    start = start[:START_BYTES]
    if start.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        raise ValueError("it is UTF-32: save it as UTF-8")
    if start.startswith(codecs.BOM_UTF16_LE):
        return "utf-16-le"
    if start.startswith(codecs.BOM_UTF16_BE):
        return "utf-16-be"
    even, odd = start[0::2].count(0), start[1::2].count(0)
    if abs(even - odd) * 4 > len(start) >= 2:
        return "utf-16-be" if even > odd else "utf-16-le"
    return "utf-8"


def decode_text(data: bytes) -> str:
    """The text of a whole file, without its BOM. Line ends stay as they are.

    :raises ValueError: when it is neither UTF-8 nor UTF-16. The message has one line, and nothing
        of the content, which may be secret.
    """
    encoding = encoding_of(data)
    try:
        return data.decode(encoding).removeprefix("\ufeff")
    except UnicodeDecodeError as error:
        line = data[: error.start].decode(encoding).count("\n") + 1
        raise ValueError(f"line {line} is not UTF-8 or UTF-16 text: save it as UTF-8") from None
