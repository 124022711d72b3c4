"""A command and all processes that it starts, as ``kvcli lock`` and ``register`` see them.

`kvtwist.workers.job_guard` runs them, and describes the orders that are sent from here.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from twisted.internet import threads

from kvtwist.cli.signals import end_by, pass_on
from kvtwist.errors import ConfigurationError
from kvtwist.workers import job_guard


class Ending(NamedTuple):
    """How a job has ended.

    :ivar status: of the command; negative for a signal.
    :ivar is_lost: whether it was ended because of its lease.
    """

    status: int
    is_lost: bool


def end_like(status: int) -> int:
    """The exit code for a command's *status*. If Ctrl-C or SIGTERM has ended the command, it ends
    this process instead, and so a loop of the shell."""
    if -status in (signal.SIGINT, signal.SIGTERM):
        end_by(-status)
    return status if status >= 0 else 128 - status


class Job:
    """Starts a job.

    :param seconds_left: returns how long the lease lasts. Then the job gets SIGTERM.
    :param kill_seconds: so much later it gets SIGKILL.
    """

    def __init__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        seconds_left: Callable[[], float],
        kill_seconds: float,
    ) -> None:
        self._name = command[0]
        self._seconds_left = seconds_left
        self._kill_seconds = kill_seconds
        their_orders, orders = os.pipe()
        self._report, their_report = os.pipe()
        os.set_blocking(orders, False)
        self._orders = open(orders, "wb", buffering=0)  # noqa: SIM115 (`close` does it)
        self.renew()
        job_guard.adopt_orphans(True)
        os.set_inheritable(their_orders, True)
        os.set_inheritable(their_report, True)
        try:
            self._guard = job_guard.launch(
                their_orders,
                their_report,
                *command,
                env=environment,
                close_fds=False,  # what Python opens is not inheritable, but the shell's 7>FILE is
            )
        except OSError as error:
            os.close(self._report)
            self.close()
            raise self._cannot_run(error.strerror) from error
        finally:
            os.close(their_orders)
            os.close(their_report)

    def renew(self) -> None:
        """Tell the guard how long the lease lasts now."""
        # The clock is read first, so a freeze between the two can only make the lease shorter.
        term_at = job_guard.seconds() + self._seconds_left()
        self._send(f"lease {term_at} {term_at + self._kill_seconds}")

    def send_signal(self, number: int) -> None:
        """Signal the command. Whatever it leaves behind is ended after it."""
        self._send(f"signal {int(number)}")

    def note_ctrl_c(self) -> None:
        """Like `send_signal`, for the signal that the terminal has sent already."""
        self._send("interrupted")

    async def finish(self, at_stop: Callable[[], object] = lambda: None) -> Ending:
        """Forward signals, `wait` on a thread, and `close`.

        :param at_stop: called by the handler of SIGINT and SIGTERM.
        """
        pass_on(self.send_signal, self.note_ctrl_c, at_stop)
        try:
            return await threads.deferToThread(self.wait)
        finally:
            self.close()

    def wait(self) -> Ending:
        """Block until all processes of the job have ended.

        :raises ConfigurationError: the command cannot be run.
        """
        with open(self._report, "rb") as pipe:
            report = pipe.read()
        self._guard.wait()
        if not report:  # the guard was killed, and this process has adopted the job
            job_guard.Family().kill()
            return Ending(-signal.SIGKILL, False)
        fields = json.loads(report)
        if "error" in fields:
            raise self._cannot_run(fields["error"])
        return Ending(fields.get("status", 0), fields["is_lost"])

    def close(self) -> None:
        self._orders.close()
        job_guard.adopt_orphans(False)

    def _send(self, order: str) -> None:
        """Never blocks. If the guard is gone, `wait` finds out."""
        if not self._orders.closed:
            with suppress(BrokenPipeError):
                self._orders.write(f"{order}\n".encode())

    def _cannot_run(self, reason: str | None) -> ConfigurationError:
        return ConfigurationError(f"{self._name} cannot be run: {reason}")
