"""OpenTelemetry traces that follow records through their `traceparent` header.

Nothing is traced, and OpenTelemetry is not imported, until `enable` is called.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any

from flowlog.base.extras import require

if TYPE_CHECKING:
    from opentelemetry.context import Context
    from opentelemetry.trace import Tracer, TracerProvider

__all__ = ["disable", "enable"]

RawHeaders = Sequence[tuple[str, bytes | None]]

tracer: Tracer | None = None
"""None while tracing is off."""


def enable(provider: TracerProvider | None = None) -> None:
    """Trace `send`, and the steps of the workers that start afterwards in this process.

    Args:
        provider: makes and exports the spans; OpenTelemetry's global one if None.

    Raises:
        ConfigError: the extra `otel` is not installed.
    """
    global tracer
    trace = require("opentelemetry.trace", extra="otel", needed_by="fl.tracing")
    tracer = trace.get_tracer("flowlog", tracer_provider=provider)


def disable() -> None:
    """Stop tracing `send`, and the workers that start afterwards."""
    global tracer
    tracer = None


def context_in(headers: RawHeaders | None) -> Context:
    """The trace context of a record; an empty one if its headers have none that can be read."""
    from opentelemetry import context, propagate

    texts = {name: value.decode("latin-1") for name, value in headers or () if value is not None}
    return propagate.extract(texts, context.Context())


def with_context(headers: RawHeaders | None, context: Context | None = None) -> RawHeaders | None:
    """The headers with this trace context, or the current one, in place of any that they have."""
    from opentelemetry import propagate

    texts: dict[str, str] = {}
    propagate.inject(texts, context)
    if not texts:
        return headers
    replaced = {*texts, "tracestate"}
    kept = (header for header in headers or () if header[0] not in replaced)
    return [*kept, *((name, text.encode()) for name, text in texts.items())]


def attributes(operation: str, topic: str) -> dict[str, Any]:
    """Of a span that sends or processes a record, by OpenTelemetry's conventions for messaging."""
    return {
        "messaging.system": "kafka",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": topic,
    }


def traced_send[T](
    tracer: Tracer, topic: str, headers: RawHeaders, send: Callable[[RawHeaders], Future[T]]
) -> Future[T]:
    """Send with the headers of a new span, which ends with the acknowledgement.

    Its parent is the current span, or else the one that the headers name.
    """
    from opentelemetry import trace

    has_parent = trace.get_current_span().get_span_context().is_valid
    parent = None if has_parent or not headers else context_in(headers)
    kind = trace.SpanKind.PRODUCER
    span = tracer.start_span(f"send {topic}", parent, kind, attributes("send", topic))

    def end(error: BaseException | None) -> None:
        if error is not None:
            span.record_exception(error)
            span.set_status(trace.StatusCode.ERROR, str(error))
        span.end()

    try:
        future = send(with_context(headers, trace.set_span_in_context(span, parent)) or ())
    except Exception as error:
        end(error)
        raise
    future.add_done_callback(lambda done: end(None if done.cancelled() else done.exception()))
    return future
