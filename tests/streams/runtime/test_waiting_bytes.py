"""What waits for calls is bounded: records, the messages that they came from, and results."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from functools import partial

import numpy as np
import pydantic
import pytest

import flowlog as fl
from flowlog.streams.runtime.calls.sizes import size_of
from flowlog.streams.runtime.steps import call_queue, look_ahead
from flowlog.streams.runtime.tasks.pace import Pace
from tests.waiting import wait_until

from .test_async_steps import IN, Bench, use_real_pool
from .test_open_calls import stored_rows

LARGE = "x" * 10_000


# Source messages


def send_document(bench, *seconds):
    """A message of 10 kB, with a chunk for each of these durations."""
    document = " ".join(map(str, seconds)).encode().ljust(len(LARGE))
    bench.write(("documents", 0), row=(b"k", document, 5, None, None))
    return document


def chunks_bench(monkeypatch, **options):
    def build(bench, app, source):
        @app.stream(app.topic("documents", key=str, value=str))
        def split(document: str) -> Iterator[int]:
            yield from map(int, document.split())

        @app.stream(split, to=bench.out, ordered="none", on_error=fl.dlq(), **options)
        async def embed(seconds: int) -> int:
            if await bench.call(seconds) == 13:
                raise ValueError("unlucky")
            return seconds

    return Bench(monkeypatch, build, parts=[("documents", 0)])


def restart(bench):
    bench.lose()
    bench.assign(("documents", 0))


def test_a_message_is_stored_once_for_all_its_records(monkeypatch):
    bench = chunks_bench(monkeypatch)
    send_document(bench, *[5] * 20)
    send_document(bench, *[6] * 20)
    bench.run(2)
    sizes = sorted(map(len, stored_rows(bench)))
    assert [size > len(LARGE) for size in sizes] == [False] * 38 + [True] * 2
    restart(bench)
    bench.run(8)
    assert (bench.results(), stored_rows(bench)) == ([5] * 20 + [6] * 20, [])


@pytest.mark.parametrize("independent", [False, True])
@pytest.mark.parametrize("durations", [(13, 1, 4), (1, 13, 4), (4, 1, 13)])
def test_a_dead_letter_has_its_message_whichever_record_had_stored_it(
    monkeypatch, durations, independent
):
    bench = chunks_bench(monkeypatch, independent=independent)
    document = send_document(bench, *durations)
    for _ in range(3):
        bench.run(3)
        assert sum(len(row) > len(LARGE) for row in stored_rows(bench)) == 1
        restart(bench)
        bench.run(2)
    bench.run(15)
    [letter] = bench.cluster.read("app-dlq")
    assert (letter.value(), bench.results(), stored_rows(bench)) == (document, [1, 4], [])


def test_a_message_counts_once_towards_the_bound(monkeypatch):
    monkeypatch.setattr(call_queue, "BYTES_MAX", 2 * len(LARGE))
    bench = chunks_bench(monkeypatch)
    for seconds in 9, 8, 1:
        send_document(bench, *[seconds] * 5)
        bench.run(1)
    assert bench.called == [9] * 5 + [8] * 5
    bench.run(10)
    assert len(bench.results()) == 15


# Records and results


def large_arguments(bench, app, source, *, is_ahead):
    def loaded(seconds: int) -> tuple[int, str]:
        return seconds, LARGE

    def each(seconds: int) -> Iterator[tuple[int, str]]:
        yield seconds, LARGE

    @app.stream(app.stream(source)(loaded if is_ahead else each), to=bench.out)
    async def ask(question: tuple[int, str]) -> int:
        return await bench.call(question[0])


def large_results(bench, app, source, *, is_ahead):
    @app.stream(source if is_ahead else source.merge(app.topic("more", key=str, value=int)))
    async def ask(seconds: int) -> tuple[int, str]:
        return await bench.call(seconds), LARGE

    @app.stream(ask, to=bench.out)
    def first(answer: tuple[int, str]) -> int:
        return answer[0]


def large_sends(bench, app, source, *, is_ahead):
    copies = app.topic("copies", key=str, value=str)

    @app.stream(source if is_ahead else source.merge(app.topic("more", key=str, value=int)))
    async def ask(seconds: int, ctx: fl.Ctx) -> int:
        ctx.send(copies, LARGE)
        return await bench.call(seconds)

    ask.to(bench.out)


@pytest.mark.parametrize("is_ahead", [False, True])
@pytest.mark.parametrize(
    ("shape", "count"), [(large_arguments, 3), (large_results, 4), (large_sends, 4)]
)
def test_the_input_pauses_for_all_that_is_kept(monkeypatch, shape, count, is_ahead):
    for module in call_queue, look_ahead:
        monkeypatch.setattr(module, "BYTES_MAX", 3 * len(LARGE))
    parts = [IN] if is_ahead or shape is large_arguments else [IN, ("more", 0)]
    bench = Bench(monkeypatch, lambda *given: shape(*given, is_ahead=is_ahead), parts)
    for _ in range(2):  # Nothing stays counted.
        bench.called.clear()
        for seconds in 30, *[0] * 7:
            bench.send(seconds)
            bench.run(2)
        assert len(bench.called) == count
        bench.run(20)
        assert len(bench.called) == 8
    assert bench.results() == [0] * 14 + [30] * 2


@pytest.mark.parametrize("is_ahead", [False, True])
def test_results_that_have_left_no_longer_count(monkeypatch, is_ahead):
    parts = [IN] if is_ahead else [IN, ("more", 0)]
    bench = Bench(monkeypatch, partial(large_results, is_ahead=is_ahead), parts)
    bench.send(5, 1, 2, 30, 3)
    bench.run(10)
    [queue] = bench.task.calls.queues
    assert (bench.results(), queue.caller.result_bytes // len(LARGE)) == ([1, 2, 5], 1)


class HeldCall:
    """A step on the real pool with 100 records, whose first call lasts while `is_held`."""

    def __init__(self, monkeypatch, shape, **options):
        monkeypatch.setattr(call_queue, "BYTES_MAX", 10 * len(LARGE))
        monkeypatch.setattr(Pace, "limit", lambda *_, **__: 100)
        use_real_pool(monkeypatch)
        self.called, self.is_held, self._shape = [], True, shape
        self.bench = Bench(monkeypatch, self._build, [IN], **options)
        self.bench.send(*range(100))

    def _must_wait(self, number):
        """The call for 20 needs the next to run beside it."""
        return (number == 0 and self.is_held) or (number == 20 and 21 not in self.called)

    async def _ask(self, number):
        self.called.append(number)
        while self._must_wait(number):  # noqa: ASYNC110  # Another thread sets `is_held`.
            await asyncio.sleep(0.001)
        return number, LARGE

    def _build(self, bench, app, source):
        async def ask(number: int) -> tuple[int, str]:
            return await self._ask(number)

        async def chat(number: int, state: fl.State[int]) -> tuple[int, str]:
            return await self._ask(number)

        def each(number: int) -> Iterator[int]:
            yield number

        source = app.stream(source)(each) if self._shape == "queue" else source
        answers = app.stream(source, concurrency=4)(chat if self._shape == "state" else ask)

        @app.stream(answers, to=bench.out)
        def in_order(answer: tuple[int, str], state: fl.State[int]) -> int:
            return answer[0]

    def run_until(self, reached):
        wait_until(lambda: self.bench.run(0.25) or reached())

    def finish(self):
        self.is_held = False
        self.run_until(lambda: len(self.bench.results()) == 100)
        assert sorted(self.called) == self.bench.results() == list(range(100))
        self.bench.worker.close()


@pytest.mark.parametrize("shape", ["ahead", "queue", "state"])
def test_one_batch_of_input_makes_only_the_calls_whose_results_fit(monkeypatch, shape):
    held = HeldCall(monkeypatch, shape)
    [queue] = held.bench.task.calls.queues
    held.run_until(lambda: queue.caller.is_throttled)
    held.bench.run(5)
    assert 11 <= len(held.called) <= 14, "ten results, and the calls that had a place by then"
    held.finish()


def test_a_group_whose_results_leave_together_is_not_throttled(monkeypatch):
    held = HeldCall(monkeypatch, "queue", may_store=False)
    held.run_until(lambda: len(held.called) == 100)
    held.finish()


# Sizes


@dataclass
class Page:
    text: str


class Model(pydantic.BaseModel):
    pages: list[Page]


class Response:
    def __init__(self):
        self.body, self.client = LARGE.encode(), self


def ring():
    items = [LARGE]
    items.append(items)
    return items


@pytest.mark.parametrize(
    "value",
    [
        LARGE,
        {"pages": [Page(LARGE)], "price": Decimal(1)},
        Model(pages=[Page(LARGE)]),
        fl.rec(Page(LARGE), key="k"),
        np.zeros(2_500)[::2],
        [Response()],
        (2**70, LARGE),
        ring(),
    ],
    ids=lambda value: type(value).__name__,
)
def test_any_value_has_about_its_size(value):
    assert len(LARGE) <= size_of(value) < 1.2 * len(LARGE)
