"""The order of requests in all lock queues: a hybrid logical clock.

A node's clock jumps forward to any later one that it hears of. So nodes that compete for a key
agree on the time to within a message, whatever their wall clocks say.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Final

REMEMBERED_MAX: Final = 16_384
_TIE_BITS: Final = 10
_TIES: Final = 1 << _TIE_BITS
AGE_PER_SECOND: Final = 1_000_000 * _TIES
_AGE_MAX: Final = 1 << 62


class Ages:
    """An age is microseconds, and the home partition, so that no two transactions have the same.

    :param seconds: a monotonic clock.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._offset_us = -int(seconds() * 1e6)
        self._last_us = 0
        self._remembered: OrderedDict[Hashable, int] = OrderedDict()

    def new(self, home: int = 0) -> int:
        self._last_us = max(self._last_us + 1, self._now_us())
        # No product: see "Compiled code" in CONTRIBUTING.md.
        return (self._last_us << _TIE_BITS) + home % _TIES

    def observe(self, age: int | None) -> None:
        """Another node has made *age*."""
        if age and age < _AGE_MAX:
            self._offset_us += max(0, age // _TIES - self._now_us())

    def remember(self, write_id: Hashable | None, age: int) -> None:
        """Keep the place of a write that its client may send again."""
        if write_id is not None:
            self._remembered[write_id] = age
            if len(self._remembered) > REMEMBERED_MAX:
                self._remembered.popitem(last=False)

    def of(self, write_id: Hashable | None, home: int) -> int:
        """The age of the write's first attempt."""
        return self._remembered.pop(write_id, 0) or self.new(home)

    def _now_us(self) -> int:
        return int(self._seconds() * 1e6) + self._offset_us
