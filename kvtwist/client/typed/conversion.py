"""How the objects of one type become JSON text, and come back from it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvtwist.client.typed.comparing import Difference


class Conversion:
    """A program's own pair of functions. What they keep of an object is up to them."""

    def __init__(self, encode: Callable[[Any], object], decode: Callable[[bytes], Any]) -> None:
        self.encode = encode
        self.decode = decode

    def read_back(self, value: object, text: bytes, checks_class: bool) -> Any:
        """Decode *text*, which is the JSON of *value*.

        :raises ValueError: when a part of *value* is lost.
        """
        return self.decode(text)

    def stored_parts(self, value: object) -> object:
        """Return *value* without the parts that are known not to be stored."""
        return value

    def one_way_change(self, value: object, read: object) -> Difference | None:
        """What is wrong if *read* cannot be written again. Functions may decode to another type."""
        return None
