"""Moves the transactions that wait for a partition which is down out of the way of other writes.

A transaction uses the window and the session of its coordinator's partition. If another of its
partitions is down (`kvtwist.client.sending.outages`), it is *blocked*, and would fill both. So it
moves to that partition's window for blocked transactions, even during an attempt. Its later
attempts use a separate session, unless its outcome is unknown.
"""

from __future__ import annotations

from twisted.python.failure import Failure

from kvtwist.client.sending.outages import Outages
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.sessions import ClientSessions, WriteAttempts
from kvtwist.client.sending.window import BLOCKED, Window, Windows


class BlockedTransactions:
    """Watches one client's transactions across partitions.

    :ivar sessions: those of the blocked transactions.
    """

    def __init__(self, outages: Outages, windows: Windows, sessions: ClientSessions) -> None:
        self._outages = outages
        self._windows = windows
        self.sessions = sessions
        self._pending: dict[Request, WriteAttempts | None] = {}  # with those at its start
        self._evidence: tuple[set[str], set[int]] = set(), set()

    def divert(self, request: Request) -> bool:
        """If the unsent *request* is blocked, queue it in its new window, and return ``True``."""
        if request not in self._pending:
            self._pending[request] = request.write_attempts
            self._windows.timeouts.watch(self)
        if request.kind == BLOCKED or (window := self._window_for(request)) is None:
            return False
        left, request.window, request.kind = request.window, None, BLOCKED
        self.change_session(request)
        if window.try_enter(request.weight):
            request.admitted(window)
        else:
            window.wait(request, request.weight, self._windows.seconds(), request.end_seconds)
        if left is not None:
            left.leave(request.weight)
        return True

    def move(self, request: Request) -> None:
        """If *request* has a place in a window and is blocked, count it in its new window."""
        if request.window is not None and (window := self._window_for(request)):
            request.kind = BLOCKED
            request.move_to(window)

    def change_session(self, request: Request) -> None:
        """Let a blocked *request* leave its session. No attempt may be in flight."""
        first = self._pending.get(request) if request.kind == BLOCKED else None
        if first is not None and first is request.write_attempts and not first.is_unknown:
            request.write_attempts = WriteAttempts(self.sessions)
            first.end()

    def ended(self, result: object, request: Request) -> object:
        """Forget *request*. This must be its first callback and errback."""
        self._pending.pop(request, None)
        if not self._pending:
            self._windows.timeouts.forget(self)
        if not isinstance(result, Failure):
            self._outages.note_commit(request.all_keys)
        return result

    def expire(self, now: float) -> bool:
        """Move those that have become blocked. Returns whether any are pending (`Timeouts`)."""
        evidence = self._outages.lost_members(), self._outages.reported()
        if evidence != self._evidence:
            self._evidence = evidence
            for request in [*self._pending]:
                self.move(request)
        return bool(self._pending)

    def _window_for(self, request: Request) -> Window | None:
        down = self._outages.find_down(request.all_keys, beside=[request.key])
        return self._windows.by_kind[BLOCKED][min(down)] if down else None
