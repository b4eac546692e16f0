"""Traces, from `send` through steps and repartitions to the outputs."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from uuid import uuid4

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.progress.watermarks import HEADER
from tests.e2e.running_worker import RunningWorker, read_committed


class Traces:
    def __init__(self):
        self.exporter, self.provider = (
            InMemorySpanExporter(),
            TracerProvider(shutdown_on_exit=False),
        )
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.tracer = self.provider.get_tracer("test")

    def named(self, name):
        return [span for span in self.exporter.get_finished_spans() if span.name == name]

    def path_to(self, span_id):
        """The names of a span's ancestors, and its own."""
        spans = {span.context.span_id: span for span in self.exporter.get_finished_spans()}
        if span_id not in spans:
            return []
        span = spans[span_id]
        return [*self.path_to(span.parent and span.parent.span_id), span.name]

    def paths(self, name):
        return [self.path_to(span.context.span_id) for span in self.named(name)]


@pytest.fixture
def traces():
    found = Traces()
    fl.tracing.enable(found.provider)
    yield found
    fl.tracing.disable()


def parent(number):
    return [("traceparent", f"00-{number:032x}-{number:016x}-01".encode())]


def ids_in(headers):
    """Trace and span."""
    [text] = (value for name, value in headers if name == "traceparent")
    return tuple(int(part, 16) for part in text.split(b"-")[1:3])


def word_count(name="app", **options):
    app = fl.App(name, partitions=2)
    lines = app.topic(f"{name}-lines", value=str)

    @app.stream(lines)
    def words(line: str) -> Iterator[str]:
        yield from line.split()

    totals = app.topic(f"{name}-totals", value=int)
    words.group_by(lambda word: word, name="by-word").count(name="counts", **options).to(totals)
    return app, lines


@pytest.mark.e2e
@pytest.mark.thorough
def test_a_trace_goes_from_send_through_a_repartition_to_the_output(
    traces, flowlog_broker, tmp_path
):
    name, bootstrap = f"traced-{uuid4().hex[:8]}", flowlog_broker.bootstrap
    app, lines = word_count(name)
    with (
        RunningWorker(app, bootstrap, tmp_path) as worker,
        app.connect(bootstrap=bootstrap) as client,
    ):
        with traces.tracer.start_as_current_span("request") as request:
            client.send(lines, "hello")
        worker.wait_until(lambda: read_committed(bootstrap, f"{name}-totals"), "counted")
    [output] = read_committed(bootstrap, f"{name}-totals")
    trace_id, span_id = ids_in(output.headers())
    assert trace_id == request.get_span_context().trace_id
    assert traces.path_to(span_id) == [
        "request",
        f"send {name}-lines",
        f"process {name}-lines",
        f"process {name}-by-word-repartition",
        "emit counts",
    ]


@pytest.mark.parametrize(
    "window", [None, fl.tumbling("1h"), fl.session("1h")], ids=["table", "window", "session"]
)
def test_an_update_continues_the_trace_of_the_last_record_of_its_key(traces, window):
    app, lines = word_count(window=window)
    with app.test() as test:
        with test.one_commit():
            for number, line in enumerate(["a", "b", "a"], 1):
                test.send(lines, line, key="k", headers=parent(number))
        found = {one.value: ids_in(one.headers)[0] for one in test.read("app-totals")}
    assert found == {1: 2, 2: 3}
    assert traces.paths("words") == [["process app-lines", "words"]] * 3


@pytest.mark.parametrize("follows", ["topic", "generator"], ids=["started ahead", "in the batch"])
def test_what_a_step_calls_is_inside_its_span_in_any_thread(traces, follows):
    app = fl.App("app")
    numbers, side = app.topic("in", value=int), app.topic("side", value=int)

    def work(name):
        traces.tracer.start_span(f"in {name}").end()

    def plain(number: int) -> int:
        work("first")
        return number

    def generator(number: int) -> Iterator[int]:
        work("first")
        yield number

    first = app.stream(numbers, name="first")(plain if follows == "topic" else generator)

    @app.stream(first)
    async def fetch(number: int, ctx: fl.Ctx) -> int:
        await asyncio.sleep(0)
        work("fetch")
        ctx.send(side, number)
        return number

    @app.stream(fetch, concurrency=2, to=app.topic("out", value=int))
    def threaded(number: int) -> fl.Rec:
        work("threaded")
        return fl.rec(number, headers=[("own", b"1")])

    with app.test() as test:
        test.send(numbers, 1)
        [out], [sent] = test.read("out"), test.read(side)
    for name in "first", "fetch", "threaded":
        assert traces.paths(f"in {name}") == [["process in", name, f"in {name}"]]
    assert (out.headers[0], traces.path_to(ids_in(out.headers)[1])) == (
        ("own", b"1"),
        ["process in"],
    )
    assert traces.path_to(ids_in(sent.headers)[1]) == ["process in", "fetch"]


def test_a_batch_links_to_its_records_and_each_result_keeps_its_trace(traces):
    app = fl.App("app")
    numbers = app.topic("in", value=int)

    @app.stream(numbers, batch=10, to=app.topic("out", value=int))
    def many(batch: fl.Batch[int]) -> list[int]:
        return list(batch)

    with app.test() as test:
        with test.backlog():
            for number in 1, 2:
                test.send(numbers, number, key="k", headers=parent(number))
        assert [ids_in(one.headers)[0] for one in test.read("out")] == [1, 2]
    spans = traces.named("many")
    ends = [link.context for span in spans for link in span.links] or [s.context for s in spans]
    assert [one.trace_id for one in ends] == [1, 2]


def test_a_failure_marks_its_spans_and_still_belongs_to_its_step(traces):
    app = fl.App("app", on_error=fl.dlq())
    numbers = app.topic("in", value=int)

    @app.stream(numbers)
    def invert(number: int) -> float:
        return 1 / number

    with app.test() as test:
        test.send(numbers, 0)
        assert [letter.step for letter in test.dead_letters()] == ["invert"]
    for name in "invert", "process in":
        assert [span.status.status_code for span in traces.named(name)] == [trace.StatusCode.ERROR]


@pytest.mark.parametrize("value", [b"", b"\xff\xfe", b"00-zz-1-01", None])
def test_a_header_that_cannot_be_read_starts_a_new_trace(traces, value):
    app = fl.App("app")
    app.topic("in", value=int).filter(bool).to(app.topic("out", value=int))
    with app.test() as test:
        test.send("in", 1, headers=[("traceparent", value), ("own", b"1")])
        [out] = test.read("out")
    [span] = traces.named("process in")
    assert (span.parent, out.headers[0]) == (None, ("own", b"1"))
    assert ids_in(out.headers) == (span.context.trace_id, span.context.span_id)


def test_a_trace_that_is_not_kept_still_reaches_the_outputs(traces):
    app, lines = word_count()
    with app.test() as test:
        test.send(lines, "a", headers=[("traceparent", parent(7)[0][1][:-2] + b"00")])
        [out] = test.read("app-totals")
    assert (ids_in(out.headers)[0], traces.exporter.get_finished_spans()) == (7, ())


def test_the_time_of_a_late_record_stays_its_last_header(traces):
    app, lines = word_count(window=fl.tumbling("1s"))
    with app.test(partitions=2) as test:
        for line, timestamp in ("a", 1_000), ("b", 60_000), ("a", 1_001), ("b", 120_000):
            test.send(lines, line, key="k", timestamp=timestamp, headers=parent(1))
        rows = [one for one in test.read_raw("app-by-word-repartition") if one.timestamp == 1_001]
    assert [[name for name, _ in one.headers] for one in rows] == [["traceparent", HEADER]]


@pytest.mark.thorough
def test_without_it_headers_pass_unchanged_and_opentelemetry_is_not_imported():
    program = """if True:
        import sys, flowlog as fl, flowlog.streams.runtime.worker
        app = fl.App("app")
        app.topic("in", value=int).filter(bool).to(app.topic("out", value=int))
        with app.test() as test:
            test.send("in", 1, headers=[("traceparent", b"x")])
            assert list(test.read("out")[0].headers) == [("traceparent", b"x")]
        assert "opentelemetry" not in sys.modules
    """
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_missing_extra_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "opentelemetry.trace", None)
    with pytest.raises(ConfigError) as raised:
        fl.tracing.enable()
    assert "extra 'otel' with `pip install 'opentelemetry-api" in raised.value.hint
