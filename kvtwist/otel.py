"""OpenTelemetry spans and metrics for any client: ``Client(peers, on_call=Telemetry())``.

It needs the extra ``kvtwist[otel]``, and follows the semantic conventions for database clients.
"""

from __future__ import annotations

from typing import Final

from kvtwist import __version__
from kvtwist.api.records import CallReport
from kvtwist.errors import ManyFailed, NotDone, OutcomeUnknown, VersionMismatch

try:
    from opentelemetry import metrics, trace
except ImportError as error:
    raise ImportError(
        "kvtwist.otel needs OpenTelemetry: install the extra kvtwist[otel]"
    ) from error

__all__ = ["Telemetry"]

BUCKETS_SECONDS: Final = (0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0)


class Telemetry:
    """An ``on_call`` hook that records each call as a span, and its duration in a histogram.

    :param include_keys: Whether spans get the key, and the text of errors, which can name keys.
    :param tracer_provider: Where the spans go. The default is the global provider.
    :param meter_provider: Where the histogram goes. The default is the global provider.
    """

    def __init__(
        self,
        *,
        include_keys: bool = False,
        tracer_provider: trace.TracerProvider | None = None,
        meter_provider: metrics.MeterProvider | None = None,
    ) -> None:
        self._include_keys = include_keys
        self._tracer = trace.get_tracer("kvtwist", __version__, tracer_provider)
        self._durations = metrics.get_meter(
            "kvtwist", __version__, meter_provider
        ).create_histogram(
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
            kind = type(call.error)
            attributes["error.type"] = f"{kind.__module__}.{kind.__qualname__}".removeprefix(
                "builtins."
            )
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
            details["kvtwist.key"] = call.key.decode(errors="backslashreplace")
            details["kvtwist.retry_reason"] = call.retry_reason
        return {name: value for name, value in details.items() if value is not None}
