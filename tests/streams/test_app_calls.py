"""Calls with state, pauses, and batches with a bad record, as `app.test()` shows them."""

import asyncio

import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError


@pytest.fixture
def app():
    return fl.App("app", partitions=1)


def values(records):
    return [record.value for record in records]


def test_an_attempt_that_times_out_leaves_no_trace_in_the_state(app):
    messages, seen = app.topic("messages", key=str, value=str), []

    @app.stream(messages, to="replies", retry=fl.retry(2), timeout="500ms", rate="10/s")
    async def chat(text: str, history: fl.State[list[str]]) -> str:
        history.value = history.value or []
        history.value.append(text)
        seen.append(text)
        if seen == ["hi", "bye"]:
            await asyncio.Event().wait()
        return " ".join(history.value)

    with app.test() as t:
        t.send(messages, "hi", key="ada")
        t.send(messages, "bye", key="ada")
        assert (values(t.read("replies")), seen) == (["hi", "hi bye"], ["hi", "bye", "bye"])


def test_a_test_goes_on_behind_a_call_that_has_failed(app):
    numbers = app.topic("numbers", key=str, value=int)

    @app.stream(numbers, to="sums", timeout="1m")
    def blocking(number: int, total: fl.State[int]) -> int:
        total.value = (total.value or 0) + 12 // number
        return total.value

    with app.test() as t:
        t.send(numbers, 1, key="a")
        with pytest.raises(ProcessingError):
            t.send(numbers, 0, key="a")
        t.send(numbers, 2, key="a")
        assert values(t.read("sums")) == [12, 18]


@pytest.mark.parametrize("options", [{}, {"timeout": "1m"}], ids=["in the task", "in the pool"])
def test_a_timer_that_repeats_skips_the_periods_that_time_jumps_over(app, options):
    numbers = app.topic("numbers", key=str, value=int)

    @app.stream(numbers, to="ticks", **options)
    def start(number: int, state: fl.State[int], ctx: fl.Ctx) -> int | None:
        if number:
            ctx.timer("tick", after=100, every=100)

    @start.on_timer("tick")
    def tick(ctx: fl.Ctx) -> int:
        return ctx.timestamp

    with app.test() as t:
        t.send(numbers, 1, key="a", timestamp=0)
        for timestamp in 150, 210, 560:
            t.send(numbers, 0, key="b", timestamp=timestamp)
        assert values(t.read("ticks")) == [100, 200, 500]


@pytest.mark.parametrize("options", [{}, {"retry": fl.retry(2)}])
def test_a_pause_uses_up_no_attempt_and_the_next_one_gets_the_original_value(app, options):
    lists, refusals = app.topic("lists", value=list[int]), [5]

    @app.stream(lists, to="longer", **options)
    async def extend(numbers: list[int]) -> list[int]:
        numbers.append(2)
        if refusals[0]:
            refusals[0] -= 1
            raise fl.RetryLaterError("busy", after_s=10)
        return numbers

    with app.test() as t:
        t.send(lists, [1])
        assert values(t.read("longer")) == [[1, 2]]


def test_a_service_that_never_comes_back_fails_the_test(app):
    @app.stream(numbers := app.topic("numbers", value=int))
    async def ask(number: int) -> None:
        raise fl.RetryLaterError("gone", after_s=1)

    with app.test() as t, pytest.raises(ProcessingError, match="gone"):
        t.send(numbers, 1)


@pytest.mark.parametrize(("independent", "letter_count"), [(False, 32), (True, 1)])
def test_an_independent_batch_that_fails_costs_only_its_bad_record(app, independent, letter_count):
    counts = app.topic("counts", value=int)

    @app.stream(counts)
    def numbers(count: int):
        yield from range(count)

    @app.stream(numbers, to="scores", batch=32, independent=independent, on_error=fl.dlq())
    def score(numbers: fl.Batch[int]) -> list[int]:
        return [100 // (number - 7) for number in numbers]

    with app.test() as t:
        t.send(counts, 32)
        assert (len(t.dead_letters()), len(t.read("scores"))) == (letter_count, 32 - letter_count)


@pytest.mark.parametrize(("header", "seconds"), [("7", 7), (None, 5), ("Sun, 03 Jan 2027", 5)])
def test_a_pause_takes_any_retry_after_header(header, seconds):
    assert fl.RetryLaterError("busy", after_s=header).after_s == seconds
