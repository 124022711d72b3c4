"""What queues need of an ``on_call`` hook that also traces jobs, as `kvtwist.otel` does."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import Context
from time import time_ns
from typing import NamedTuple, TypeAlias

from kvtwist.client.log import Log
from kvtwist.client.queues.model.layout import Layout
from kvtwist.client.records import CallReport

TraceContext: TypeAlias = tuple[str, str]
"""The values of the W3C headers ``traceparent`` and ``tracestate``. Either can be empty."""


class JobSpan(NamedTuple):
    """A span that has begun.

    :ivar enter: makes it the current span, for as long as the caller's context variables last.
    :ivar record: ends it, with the type of its error or an empty text, and the time.
    """

    context: TraceContext
    enter: Callable[[], object]
    record: Callable[[tuple[str, int]], object]

    def end(self, log: Log, error_type: str) -> None:
        """An exporter may block, so it runs where the hook does."""
        log.call_hook(self.record, (error_type, time_ns()), Context())


class JobTracer:
    """The base of such a hook."""

    def __call__(self, call: CallReport) -> None:
        raise NotImplementedError

    def _send_span(self, queue: Layout, ids: Sequence[str]) -> JobSpan:
        """Begin the span of a commit that adds these jobs, below the current span."""
        raise NotImplementedError

    def _process_span(self, queue: Layout, id: str, attempt: int, sender: TraceContext) -> JobSpan:
        """Begin the span of an attempt."""
        raise NotImplementedError

    def _remote_span(self, context: TraceContext) -> JobSpan:
        """Return a span that another process records."""
        raise NotImplementedError


class QueueNameFailed(Exception):
    """The program's ``queue_name`` function has raised the cause of this error."""


def begin_span(log: Log, begin: Callable[..., JobSpan], *arguments: object) -> JobSpan | None:
    """Call a method of a `JobTracer`. The error of a sampler or a processor must fail no job."""
    try:
        return begin(*arguments)
    except QueueNameFailed as error:
        log.callback_failed("queue_name", error.__cause__ or error)
    except Exception as error:
        log.callback_failed("on_call", error)
    return None
