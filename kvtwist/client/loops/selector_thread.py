"""Gives ``add_reader`` and ``add_writer`` to an event loop without them: the default of Windows.

A thread waits in ``select``. It neither reads nor writes: all callbacks run on the event loop. It
exists only while there are sockets to watch and the loop is open.
"""

from __future__ import annotations

import select
import socket
import threading
from asyncio import AbstractEventLoop
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

_CHECK_SECONDS: Final = 1.0
"""A loop does not announce that it is closed, so the thread looks this often."""

_Callbacks = dict[int, Callable[[], object]]
_Ready = list[tuple[_Callbacks, int, Callable[[], object]]]


def with_readers(loop: AbstractEventLoop) -> Any:
    """*loop* itself if it can watch sockets, otherwise a stand-in that can."""
    lacks_them = type(loop).add_reader is AbstractEventLoop.add_reader
    return _SelectingLoop(loop) if lacks_them else loop


class _SelectingLoop:
    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._lock = threading.Lock()  # for the next three
        self._readers: _Callbacks = {}
        self._writers: _Callbacks = {}
        self._waker: socket.socket | None = None  # None while there is no thread

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)

    def add_reader(self, number: int, callback: Callable[..., object], *arguments: Any) -> None:
        self._set(self._readers, number, partial(callback, *arguments))

    def add_writer(self, number: int, callback: Callable[..., object], *arguments: Any) -> None:
        self._set(self._writers, number, partial(callback, *arguments))

    def remove_reader(self, number: int) -> None:
        self._set(self._readers, number, None)

    def remove_writer(self, number: int) -> None:
        self._set(self._writers, number, None)

    def _set(self, callbacks: _Callbacks, number: int, call: Callable[[], object] | None) -> None:
        with self._lock:
            if call is None:
                callbacks.pop(number, None)
            else:
                callbacks[number] = call
            if self._waker is not None:
                with suppress(BlockingIOError):  # enough wake-ups are waiting
                    self._waker.send(b"\0")
            elif call is not None:
                self._waker, woken = socket.socketpair()
                self._waker.setblocking(False)
                threading.Thread(
                    target=self._watch,
                    args=(self._waker, woken),
                    name="kvtwist-select",
                    daemon=True,
                ).start()

    def _watch(self, waker: socket.socket, woken: socket.socket) -> None:
        with waker, woken:
            while True:
                with self._lock:
                    readers, writers = dict(self._readers), dict(self._writers)
                    if self._loop.is_closed() or not (readers or writers):
                        self._waker = None
                        return
                try:
                    # Windows reports a failed connect in the third list.
                    readable, writable, failed = select.select(
                        [woken.fileno(), *readers], [*writers], [*writers], _CHECK_SECONDS
                    )
                except OSError:  # the loop has closed a socket since the copy
                    self._hand_over([])
                    continue
                if woken.fileno() in readable:
                    readable.remove(woken.fileno())
                    woken.recv(1 << 16)
                ready = [(self._readers, each, readers[each]) for each in readable]
                ready += [(self._writers, each, writers[each]) for each in {*writable, *failed}]
                if ready:
                    self._hand_over(ready)

    def _hand_over(self, ready: _Ready) -> None:
        """Wait until the loop has run the callbacks: until then, the sockets stay ready."""
        done = threading.Event()

        def call() -> None:
            try:
                for callbacks, number, callback in ready:
                    if callbacks.get(number) is callback:  # the number may be another socket's now
                        callback()
            finally:
                done.set()

        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(call)
        while not (done.wait(_CHECK_SECONDS) or self._loop.is_closed()):
            pass
