"""Talks to a load generator: a process that answers each line with a line of JSON.

`harness.load`, `harness.blocking_load` and ``peers/etcdload`` read lines ``OPERATION VALUE_BYTES
IN_FLIGHT SECONDS``, and answer with a `Sample`. An operation is ``put``, ``get``, ``mix`` (95 %
gets), or ``fill``, which puts every key once. A get that finds no value fails.
``get-put`` gets a key and then puts it. ``counted`` takes a number of puts in the place of SECONDS.
For nodes, which compress, each value of these two is random.

Three more put two keys atomically: ``batch`` and ``local`` (a transaction) with one hash tag, and
``across`` in two partitions. ``hot`` is ``across`` with the same two keys each time. ``sale`` is
``hot`` with a third, random key: it only puts, because etcd has no increment. For etcd, all are one
``Txn``. ``read`` gets ten keys atomically, and ``scan`` lists 100. ``many`` is ``get_many`` of ten
keys, which for etcd is ``read``. ``lock`` takes a free lock and releases it; etcd's locks share one
lease. ``job`` adds, takes and finishes a job. etcd has no queue, so it makes only the three writes
that any queue needs: a put, a conditional claim, and a delete.

Only for nodes: ``shared`` waits until the partitions share a Raft log. ``switch`` changes to the
other layout, and puts until SECONDS after that is done.
"""

from __future__ import annotations

import json
import select
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from harness.script import Failed
from kvtwist.testing.processes import environment, prepare

KEYS = 10_000
KEY_FORMAT = b"key:%012d"
MIX_PUT_SHARE = 0.05
KEYS_PER_READ = 10
FILL_IN_FLIGHT = 4
FILL_SECONDS_MAX = 900.0
ANSWER_SECONDS_MAX = 60.0
"""An answer may come this much later than planned. Requests that hang have timed out by then."""
REQUEST_SECONDS_MAX = 20.0


@dataclass(frozen=True, slots=True)
class Sample:
    """The result of one measurement.

    :ivar latencies: of all requests, in seconds.
    :ivar seconds: from the first request to the last answer.
    :ivar error: of a request that failed, which ends the measurement.
    """

    latencies: list[float]
    seconds: float
    error: str = ""

    @property
    def per_second(self) -> float:
        return len(self.latencies) / self.seconds

    @property
    def p99_ms(self) -> float:
        return quantile_ms(sorted(self.latencies), 0.99)


def quantile_ms(latencies: list[float], share: float) -> float:
    """Return the latency that this *share* of all latencies does not exceed, in ms; 0 if there are
    none.

    :param latencies: in seconds, sorted.
    """
    at = min(int(len(latencies) * share), len(latencies) - 1)
    return latencies[at] * 1000 if latencies else 0.0


class Generator:
    """A running load generator. Each method raises `Failed` if it ends, or a request fails."""

    def __init__(self, name: str, command: Sequence[str]) -> None:
        self.name = name
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=environment(),
            text=True,
            process_group=0,
            preexec_fn=prepare,
        )
        self.pid = self._process.pid

    def fill(self, value_bytes: int) -> None:
        """Put every key."""
        self.ask(f"fill {value_bytes} {FILL_IN_FLIGHT} 0")
        self.sample(FILL_SECONDS_MAX)

    def measure(self, operation: str, value_bytes: int, in_flight: int, seconds: float) -> Sample:
        return together([self], operation, value_bytes, in_flight, seconds)

    def ask(self, question: str) -> None:
        """Start a measurement. `answer` waits for it."""
        try:
            print(question, file=self._process.stdin, flush=True)
        except OSError:
            raise Failed(f"{self.name} has ended") from None

    def answer(self, seconds: float) -> Any:
        """Return the answer to a measurement that should take *seconds*."""
        answers = self._process.stdout
        assert answers is not None
        if not select.select([answers], [], [], seconds + ANSWER_SECONDS_MAX)[0]:
            raise Failed(f"{self.name} did not answer")
        if not (answer := answers.readline()):
            raise Failed(f"{self.name} has ended")
        return json.loads(answer)

    def sample(self, seconds: float) -> Sample:
        """Return the `answer` as a `Sample`."""
        sample = Sample(**self.answer(seconds))
        if sample.error:
            raise Failed(f"a request of {self.name} failed: {sample.error}")
        return sample

    def close(self) -> None:
        self._process.kill()
        with suppress(OSError):  # it may have ended with unread input
            self._process.communicate()


def together(
    generators: Sequence[Generator],
    operation: str,
    value_bytes: int,
    in_flight: int,
    seconds: float,
) -> Sample:
    """Let all generators measure at once, each with *in_flight* requests."""
    for generator in generators:
        generator.ask(f"{operation} {value_bytes} {in_flight} {seconds}")
    parts = [generator.sample(seconds) for generator in generators]
    latencies = [latency for part in parts for latency in part.latencies]
    if not latencies:
        raise Failed("no request was answered in this time: use more --seconds")
    return Sample(latencies, max(part.seconds for part in parts))
