"""OpenTelemetry spans and metrics for any client: ``Client(peers, on_call=Telemetry())``.

It needs the extra ``kvtwist[otel]``, and follows the semantic conventions for database clients and
for messaging.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from time import time_ns
from typing import Any, Final

from kvtwist import __version__
from kvtwist.client.operations import check_arguments
from kvtwist.client.queues.model.failures import type_name
from kvtwist.client.queues.model.layout import Layout
from kvtwist.client.queues.model.spans import JobSpan, JobTracer, QueueNameFailed, TraceContext
from kvtwist.client.records import CallReport
from kvtwist.errors import ManyFailed, NotDone, OutcomeUnknown, VersionMismatch

try:
    from opentelemetry import context, metrics, trace
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ImportError as error:
    raise ImportError(
        "kvtwist.otel needs OpenTelemetry: install the extra kvtwist[otel]"
    ) from error

__all__ = ["Telemetry"]

BUCKETS_SECONDS: Final = (0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0)
_MESSAGING_BUCKETS_SECONDS: Final = (
    0.005,
    0.01,
    0.025,
    0.05,
    0.075,
    0.1,
    0.25,
    0.5,
    0.75,
    1,
    2.5,
    5,
    7.5,
    10,
)
_TRACESTATE_CHARACTERS_MAX: Final = 512
_W3C: Final = TraceContextTextMapPropagator()


class Telemetry(JobTracer):
    """An ``on_call`` hook that records each call as a span, and its duration in a histogram.

    It also gives each attempt of a job a span in the trace that has put the job.

    :param include_keys: Whether spans get keys, the ids of jobs, and the text of kvtwist's errors.
        The names of queues then begin with their client's prefix, also in metrics.
    :param queue_name: A function that gets the client's prefix and a queue's name, and returns the
        queue's name in spans and metrics. It must not block.
    :param trace_per_attempt: Whether each attempt begins a new trace, which links to the span that
        has put the job. The worker's sampler then decides whether it is recorded.
    :param tracer_provider: Where the spans go. The default is the global provider.
    :param meter_provider: Where the histogram goes. The default is the global provider.
    """

    def __init__(
        self,
        *,
        include_keys: bool = False,
        queue_name: Callable[[str, str], str] | None = None,
        trace_per_attempt: bool = False,
        tracer_provider: trace.TracerProvider | None = None,
        meter_provider: metrics.MeterProvider | None = None,
    ) -> None:
        if queue_name is not None:
            _check_queue_name(queue_name)
        self._include_keys = include_keys
        self._queue_name = queue_name
        self._trace_per_attempt = trace_per_attempt
        self._tracer = trace.get_tracer("kvtwist", __version__, tracer_provider)
        meter = metrics.get_meter("kvtwist", __version__, meter_provider)
        self._messaging = {
            operation: (
                meter.create_histogram(
                    duration, "s", explicit_bucket_boundaries_advisory=_MESSAGING_BUCKETS_SECONDS
                ),
                meter.create_counter(count, "{message}"),
            )
            for operation, duration, count in (
                ("send", "messaging.client.operation.duration", "messaging.client.sent.messages"),
                ("process", "messaging.process.duration", "messaging.client.consumed.messages"),
            )
        }
        self._durations = meter.create_histogram(
            "db.client.operation.duration",
            unit="s",
            description="Duration of database client operations.",
            explicit_bucket_boundaries_advisory=BUCKETS_SECONDS,
        )

    def __call__(self, call: CallReport) -> None:
        """Record *call*. The client runs this in its caller's context, which has the parent."""
        attributes: dict[str, str | int] = {
            "db.system.name": "kvtwist",
            "db.operation.name": call.operation,
        }
        if call.address is not None:
            attributes |= {"server.address": call.address.host, "server.port": call.address.port}
        # A failed condition and the end of a wait are answers, which locks and queues expect.
        is_answer = isinstance(call.error, VersionMismatch | None) or (
            isinstance(call.error, TimeoutError)
            and call.error.__cause__ is None
            and call.operation == "wait"
        )
        if has_failed := not is_answer and call.outcome != "cancelled":
            assert call.error is not None
            attributes["error.type"] = type_name(call.error)
        start_ns = int(call.started_at * 1e9)
        span = self._tracer.start_span(
            call.operation,
            kind=trace.SpanKind.CLIENT,
            attributes=attributes | self._details(call),
            start_time=start_ns,
        )
        if has_failed:  # the exception of an update's function may quote a value
            is_shown = self._include_keys and isinstance(
                call.error, NotDone | OutcomeUnknown | ManyFailed
            )
            span.set_status(trace.StatusCode.ERROR, str(call.error) if is_shown else None)
        span.end(start_ns + int(call.duration_seconds * 1e9))
        self._durations.record(call.duration_seconds, attributes, trace.set_span_in_context(span))

    def _details(self, call: CallReport) -> dict[str, str | int]:
        """Return the attributes that only spans have."""
        details: dict[str, str | int | None] = {
            "kvtwist.attempts": call.attempts,
            "kvtwist.failed_node": call.failed_node,
            "kvtwist.node": call.node,
            "kvtwist.outcome": call.outcome,
            "kvtwist.partition": call.partition,
        }
        if self._include_keys:
            details["kvtwist.key"] = _text(call.key)
            details["kvtwist.retry_reason"] = call.retry_reason
        return {name: value for name, value in details.items() if value is not None}

    def _send_span(self, queue: Layout, ids: Sequence[str]) -> JobSpan:
        details = {"messaging.batch.message_count": len(ids)} if len(ids) > 1 else {}
        return self._job_span("send", queue, ids, details, kind=trace.SpanKind.PRODUCER)

    def _process_span(self, queue: Layout, id: str, attempt: int, sender: TraceContext) -> JobSpan:
        send = _extracted(sender)
        parent = trace.INVALID_SPAN if self._trace_per_attempt else send
        linked = (each.get_span_context() for each in (send, trace.get_current_span()))
        return self._job_span(
            "process",
            queue,
            [id],
            {"messaging.kvtwist.attempt": attempt},
            kind=trace.SpanKind.CONSUMER,
            context=trace.set_span_in_context(parent),
            links=[trace.Link(each) for each in linked if each.is_valid],
        )

    def _remote_span(self, context: TraceContext) -> JobSpan:
        return JobSpan(context, lambda: _enter(_extracted(context)), lambda _: None)

    def _exported_name(self, queue: Layout) -> str:
        """Return the queue's name for spans and metrics. A prefix may identify a user."""
        prefix = queue.client_prefix
        own = queue.name.removeprefix(prefix)
        if self._queue_name is None:
            return _text(queue.name if self._include_keys else own)
        name: object = self._queue_name(_text(prefix), _text(own))
        if not isinstance(name, str):
            raise TypeError(f"queue_name must return a str, not {type(name).__name__}")
        return name

    def _job_span(
        self,
        operation: str,
        queue: Layout,
        ids: Sequence[str],
        details: dict[str, Any],
        **options: Any,
    ) -> JobSpan:
        try:
            name, start_ns = self._exported_name(queue), time_ns()
        except Exception as error:
            raise QueueNameFailed from error
        attributes = {
            "messaging.system": "kvtwist",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": name,
        }
        if self._include_keys and len(ids) == 1:
            details["messaging.message.id"] = ids[0]

        def record(ending: tuple[str, int]) -> None:
            error_type, end_ns = ending
            if error_type:
                attributes["error.type"] = error_type
                span.set_attribute("error.type", error_type)
                span.set_status(trace.StatusCode.ERROR)
            span.end(end_ns)
            durations, messages = self._messaging[operation]
            durations.record(
                max(0, end_ns - start_ns) / 1e9, attributes, trace.set_span_in_context(span)
            )
            messages.add(len(ids), attributes)

        span = self._tracer.start_span(
            f"{operation} {name}", attributes=attributes | details, start_time=start_ns, **options
        )
        return JobSpan(_injected(span), lambda: _enter(span), record)


def _check_queue_name(function: Callable[[str, str], str]) -> None:
    try:
        check_arguments(function, ["prefix", "name"], follow_wrapped=True)
    except TypeError as error:
        raise TypeError(f"queue_name is a function of a prefix and a name: {error}") from None


def _text(key: bytes) -> str:
    return key.decode(errors="backslashreplace")


def _enter(span: trace.Span) -> None:
    context.attach(trace.set_span_in_context(span))


def _injected(span: trace.Span) -> TraceContext:
    headers: dict[str, str] = {}
    _W3C.inject(headers, trace.set_span_in_context(span))
    state = headers.get("tracestate", "")
    return headers.get("traceparent", ""), state if len(state) <= _TRACESTATE_CHARACTERS_MAX else ""


def _extracted(stored: TraceContext) -> trace.Span:
    """Return an invalid span for a context that is empty or damaged."""
    headers = {"traceparent": stored[0], "tracestate": stored[1]}
    return trace.get_current_span(_W3C.extract(headers, context.Context()))
