"""The OpenTelemetry spans of one task. This module is imported only when tracing is on.

Generated code knows nothing of traces. It is given one row at a time, within that row's span, and
the functions that it calls are wrapped. A record's span is `process TOPIC`; the calls of its steps
are children of it. What a table or another operator emits gets a span `emit STEP`. That continues
the trace of its record, or of the last record of its key since the last commit.

An update does not link to all its records, because their number has no bound.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from opentelemetry import context, trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, Span, SpanKind, StatusCode, Tracer

from flowlog.streams.functions.signatures import Form
from flowlog.streams.operators.rows import ROW_KEY, ROW_MESSAGE
from flowlog.streams.progress.watermarks import HEADER
from flowlog.streams.serdes.windowed import START_BYTES
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.operator_chain import OperatorChain
from flowlog.streams.topology.topology import SubTopology
from flowlog.tracing import attributes, context_in, with_context

if TYPE_CHECKING:
    from flowlog.streams.ports import OutRow
    from flowlog.streams.runtime.calls.attempts import Item
    from flowlog.streams.runtime.calls.call_pool import AsyncFunction

Run = Callable[[Sequence[Any]], None]
Place = tuple[str, int, int]
"""Topic, partition and offset."""

_END: Final = object()


class TaskTraces:
    """The tracer that starts and ends the spans of one task.

    Used by the task thread, except `for_send` and what `around_calls` returns.
    """

    def __init__(self, tracer: Tracer, app: str, sub_topology: SubTopology) -> None:
        self._tracer = tracer
        self._app = app
        self._with_watermarks = {
            source.topic.name for source in sub_topology.entries if source.is_repartition
        }
        self._open: dict[Place, Span] = {}
        self._of_records: dict[Place, Context] = {}
        self._of_keys: dict[tuple[str, Any], Context] = {}
        """By the step that has gathered a row, and its key."""

    def committed(self) -> None:
        """Forget all records, except those whose async calls were started ahead."""
        self._of_records = {place: self._of_records[place] for place in self._open}
        self._of_keys.clear()

    # Records

    @contextmanager
    def within(self, message: Any) -> Iterator[None]:
        """Make the span of a message the current one. The first time starts it."""
        topic, _, offset = place = _place_of(message)
        if topic in self._with_watermarks and message.key() is None:
            yield
            return
        if place not in self._open:
            parent = context_in(message.headers())
            own: dict[str, Any] = attributes("process", topic) | {
                "messaging.consumer.group.name": self._app,
                "messaging.destination.partition.id": str(message.partition()),
                "messaging.kafka.offset": offset,
            }
            span = self._tracer.start_span(f"process {topic}", parent, SpanKind.CONSUMER, own)
            self._open[place] = span
            self._of_records[place] = trace.set_span_in_context(span, parent)
        with _attached(self._of_records[place]):
            yield

    def context_of(self, step: Node, key: bytes | None, message: Any) -> Context:
        """The trace context of a row that a step has gathered or emits; empty if it is not known."""
        if message is not None and (own := self._of_records.get(_place_of(message))):
            return own
        keys = [key]
        if key is not None and step.window is not None:  # One or two times follow the key.
            keys = [key[:-START_BYTES], key[: -2 * START_BYTES], key]
        contexts = (self._of_keys.get((step.name, candidate)) for candidate in keys)
        return next(filter(None, contexts), Context())

    def for_send(self, step: Node, headers: Any, message: Any) -> Any:
        """The headers for `ctx.send`. No span is current while an operator calls its step."""
        if trace.get_current_span().get_span_context().is_valid:
            return with_context(headers)
        return with_context(headers, self.context_of(step, None, message))

    # Operator chains

    def wrap_arguments(self, chain: OperatorChain, arguments: dict[str, Any]) -> None:
        """Replace what the generated code calls."""
        arguments["fail"] = partial(_fail, arguments["fail"])
        for name, step in chain.functions.items():
            arguments[name] = self.around(step, arguments[name])
        for name in chain.sinks:
            arguments[name] = partial(_write, arguments[name])
        for name, (step, _) in chain.stages.items():
            arguments[name] = partial(self._gather, step, arguments[name])

    def row_by_row(self, run: Run, origin: Node, *, reads_topic: bool) -> Run:
        """Wrap a chain, so that it runs each row within its span.

        `origin`: the step whose rows the chain gets, unless it reads a topic.
        """
        return (
            partial(self._run_messages, run)
            if reads_topic
            else partial(self._run_rows, run, origin)
        )

    def _run_messages(self, run: Run, messages: Sequence[Any]) -> None:
        for message in messages:
            try:
                with self.within(message):
                    run((message,))
            finally:
                if (span := self._open.pop(_place_of(message), None)) is not None:
                    span.end()

    def _run_rows(self, run: Run, origin: Node, rows: Sequence[Any]) -> None:
        for row in rows:
            with _attached(
                self.context_of(
                    origin, row[ROW_KEY], row[ROW_MESSAGE] if origin.emits_results else None
                )
            ):
                if origin.record_function is not None:  # Its call had a span.
                    run((row,))
                    continue
                with self._tracer.start_as_current_span(f"emit {origin.name}"):
                    run((row,))

    def _gather(self, step: Node, append: Callable[[Any], None], row: Any) -> None:
        self._of_keys[step.name, row[ROW_KEY]] = context.get_current()
        append(row)

    # Calls

    def around(self, step: Node, function: Callable[..., Any]) -> Callable[..., Any]:
        """A step's function, with a span for each call. Filters and `by=` get none."""
        if step.record_function is None:
            return function
        is_generator = step.record_function.form is Form.GENERATOR
        traced = partial(self._generate if is_generator else self._call, step.name, function)

        def call(*arguments: Any) -> Any:
            """Spans cost far more than a small step, even in a trace that is not kept."""
            return (traced if trace.get_current_span().is_recording() else function)(*arguments)

        return call

    def _call(self, name: str, function: Callable[..., Any], *arguments: Any) -> Any:
        with self._tracer.start_as_current_span(name):
            return function(*arguments)

    def _generate(
        self, name: str, function: Callable[..., Iterable[Any]], *arguments: Any
    ) -> Iterator[Any]:
        """Run a generator within a span.

        The span is not the current one while later steps work on a result.
        """
        span = self._tracer.start_span(name)
        try:
            with trace.use_span(span):
                results = iter(function(*arguments))
            while True:
                with trace.use_span(span):
                    result = next(results, _END)
                if result is _END:
                    return
                yield result
        finally:
            span.end()

    def around_calls(self, step: Node, run: AsyncFunction) -> AsyncFunction:
        """`Attempts.run` with a span. That of a batch starts a trace, with links to its records."""

        async def call(*items: Item) -> Any:
            parent = items[0].trace
            links = None
            if len(items) > 1:
                spans = (trace.get_current_span(item.trace).get_span_context() for item in items)
                parent = Context()
                links = [Link(span) for span in spans if span.is_valid]
            with _attached(parent), self._tracer.start_as_current_span(step.name, links=links):
                return await run(*items)

        return call


def _place_of(message: Any) -> Place:
    return message.topic(), message.partition(), message.offset()


@contextmanager
def _attached(current: Context) -> Iterator[None]:
    token = context.attach(current)
    try:
        yield
    finally:
        context.detach(token)


def _fail(fail: Callable[..., None], error: Exception, *record: Any) -> None:
    trace.get_current_span().set_status(StatusCode.ERROR, f"{type(error).__name__}: {error}")
    fail(error, *record)


def _write(append: Callable[[OutRow], Any], row: OutRow) -> None:
    """Append a row with the current trace context.

    In a repartition topic, the header with the writer's time has to stay the last.
    """
    key, value, time_ms, headers, message = row
    own = list(headers or ())
    last = [own.pop()] if own and own[-1][0] == HEADER else []
    append((key, value, time_ms, [*(with_context(own) or ()), *last] or None, message))
