"""Functions that raise: stop, skip, dead letters."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError, StateError, TableMovingError


def failing_app(**options: Any) -> tuple[fl.App, fl.Topic[str, int], fl.Topic[str, int]]:
    app = fl.App("app", **options)
    numbers, out = app.topic("numbers", value=int), app.topic("out", value=int)

    @app.stream(numbers, to=out)
    def picky(number: int) -> int:
        if number < 0:
            raise ValueError("negative\nnumber")
        return number

    return app, numbers, out


def test_by_default_a_failing_function_stops_the_app_with_one_clear_line() -> None:
    app, numbers, out = failing_app()
    with app.test() as t:
        t.send(numbers, 1)
        with pytest.raises(ProcessingError) as caught:
            t.send(numbers, -1)
        assert str(caught.value) == "app/picky at numbers-0@1: ValueError: negative number"
        assert isinstance(caught.value.__cause__, ValueError)
        assert caught.value.hint.startswith("raised at test_app_errors.py:")
        assert len(t.read(out)) == 1


# IT/ProcessingExceptionHandlerIntegrationTest
def test_skip_goes_on_without_the_record_and_counts() -> None:
    app, numbers, out = failing_app(on_error="skip")
    with app.test() as t:
        for number in (1, -1, 2, -2, 3, 4):
            t.send(numbers, number)
        assert [record.value for record in t.read(out)] == [1, 2, 3, 4]
        [task] = t._worker.running().values()
        assert task.pipeline.counts.total("skipped") == 2


def test_dead_letters_say_what_where_and_why() -> None:
    app, numbers, out = failing_app(on_error=fl.dlq())
    with app.test() as t:
        t.send(numbers, -5, key="k", timestamp=99, headers=[("own", b"1")])
        t.send(numbers, 6)
        [letter] = t.read_raw("app-dlq")
        assert (letter.key, letter.value) == (b"k", b"-5")
        assert dict(letter.headers)["__streams.errors.timestamp"] == b"99"
        headers = dict(letter.headers)
        assert headers["own"] == b"1"
        assert headers["__streams.errors.exception"] == b"ValueError"
        assert headers["__streams.errors.message"] == b"negative\nnumber"
        assert headers["__streams.errors.topic"] == b"numbers"
        assert headers["__streams.errors.partition"] == b"0"
        assert headers["__streams.errors.offset"] == b"0"
        assert headers["__streams.errors.step"] == b"picky"
        assert b"picky" in (headers["__streams.errors.stacktrace"] or b"")
        assert [record.value for record in t.read(out)] == [6]


def test_a_step_may_choose_for_itself_and_its_topic() -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)

    @app.stream(numbers, on_error=fl.dlq("bad-numbers"))
    def picky(number: int) -> int:
        raise ValueError(number)

    with app.test() as t:
        t.send(numbers, 1)
        t.send_raw("numbers", b"not a number")
        values = [letter.value for letter in t.read_raw("bad-numbers")]
        assert values == [b"1", b"not a number"], "decoding is part of the step that reads"


def test_a_value_that_cannot_be_read_is_the_readers_failure() -> None:
    app, _, _ = failing_app()
    with app.test() as t, pytest.raises(ProcessingError, match="app/numbers at numbers-0@0"):
        t.send_raw("numbers", b"x")


def test_a_failing_fold_leaves_its_state_as_it_was() -> None:
    @dataclass
    class Seen:
        numbers: list[int] = field(default_factory=list)

    app = fl.App("app")
    numbers = app.topic("numbers", value=int)

    @app.table(numbers, on_error="skip")
    def seen(state: Seen, number: int) -> Seen:
        state.numbers.append(number)
        if number < 0:
            raise ValueError
        return state

    with app.test() as t:
        with t.one_commit():
            for number in (1, -1, 2):
                t.send(numbers, number, key="k")
        t.send(numbers, -2, key="k")
        assert t.table(seen)["k"] == Seen([1, 2])


def test_a_failing_async_step_fails_alone() -> None:
    app = fl.App("app", on_error="skip")
    numbers, out = app.topic("numbers", value=int), app.topic("out", value=int)

    @app.stream(numbers, to=out)
    async def picky(number: int) -> int:
        if number < 0:
            raise ValueError
        return number

    with app.test() as t:
        for number in (1, -1, 2):
            t.send(numbers, number)
        assert [record.value for record in t.read(out)] == [1, 2]


def test_a_failing_async_step_stops_the_app_unless_it_is_told_to_go_on() -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)

    @app.stream(numbers, to="out")
    async def picky(number: int) -> int:
        raise ValueError("too small")

    with app.test() as t, pytest.raises(ProcessingError, match="too small"):
        t.send(numbers, 1)


def test_a_key_function_that_raises_is_named() -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)
    numbers.group_by(lambda number: 10 // number, name="by-tenth", key=int).count(name="counts")
    with app.test() as t, pytest.raises(ProcessingError, match=r"app/by-tenth .*ZeroDivisionError"):
        t.send(numbers, 0)


@pytest.mark.parametrize("form", ["plain", "generator", "waiting", "stateful", "fold", "window"])
def test_what_a_function_sent_before_it_raised_does_not_go_out(form: str) -> None:
    app = fl.App("shop", on_error="skip")
    numbers, seen = app.topic("numbers", value=int), app.topic("seen", value=int)

    def plain(number: int, ctx: fl.Ctx) -> int:
        ctx.send(seen, number)
        ctx.send(seen, number)
        return 1 // number

    def generator(number: int, ctx: fl.Ctx) -> Iterator[int]:
        yield plain(number, ctx)

    async def waiting(number: int, ctx: fl.Ctx) -> int:
        return plain(number, ctx)

    def stateful(number: int, ctx: fl.Ctx, _: fl.State[int]) -> int:
        return plain(number, ctx)

    def fold(_: int, number: int, ctx: fl.Ctx) -> int:
        return plain(number, ctx)

    if form == "fold":
        app.table(numbers)(fold)
    elif form == "window":
        app.table(numbers, window=fl.tumbling("1m"))(fold)
    else:
        app.stream(numbers, to="out")(locals()[form])
    with app.test() as t:
        for number in (1, 0, 2):
            t.send(numbers, number, key="a")
        assert [record.value for record in t.read(seen)] == [1, 1, 2, 2]


def test_a_step_that_skips_a_record_does_not_take_it_from_other_steps() -> None:
    app = fl.App("shop")
    prices = app.topic("prices", value=str)

    @app.stream(prices, to="out", on_error="skip")
    def parse(price: str) -> int:
        return int(price)

    counts = prices.count(name="counts")
    with app.test() as t:
        t.send(prices, "1", key="a")
        t.send(prices, "free", key="a")
        assert t.table(counts)["a"] == 2


def test_a_generator_goes_on_after_a_value_that_the_next_step_skips() -> None:
    app = fl.App("shop")
    lines, out = app.topic("lines", value=str), app.topic("out", value=int)

    @app.stream(lines)
    def prices(line: str) -> Iterator[str]:
        yield from line.split()

    @app.stream(prices, to=out, on_error="skip")
    def parse(price: str) -> int:
        return int(price)

    with app.test() as t:
        t.send(lines, "1 free 2")
        assert [record.value for record in t.read(out)] == [1, 2]


def test_a_row_whose_new_key_fails_is_in_no_group_until_it_changes() -> None:
    app = fl.App("shop", on_error="skip")
    prices = app.table("prices", value=str)
    counts = prices.by(int, name="by-price", key=int).count(name="counts")
    with app.test() as t:
        for price in ("1", "free", "2", "3"):
            t.send(prices, price, key="tea")
        assert dict(t.table(counts).items()) == {1: 0, 2: 0, 3: 1}


def test_a_fold_of_rows_does_not_skip_a_row_that_it_would_undo_later() -> None:
    app = fl.App("shop", on_error="skip")
    prices = app.table("prices", value=int)

    @app.table(prices, by=lambda _: "all", key=str)
    def total(so_far: int, price: int) -> int:
        if price > 50:
            raise ValueError("too much")
        return so_far + price

    @total.undo
    def without(so_far: int, price: int) -> int:
        return so_far - price

    with app.test() as t, pytest.raises(ProcessingError, match="too much"):
        t.send(prices, 100, key="tea")


async def awaits_a_cancelled_future(number: int) -> int:
    if number < 0:
        future = asyncio.Future[int]()
        future.cancel()
        await future
    return number


async def raises_cancelled(number: int) -> int:
    if number < 0:
        raise asyncio.CancelledError
    return number


@pytest.mark.parametrize("step", [awaits_a_cancelled_future, raises_cancelled])
def test_a_cancellation_inside_a_step_goes_to_on_error(step: Any) -> None:
    app = fl.App("app", on_error=fl.dlq())
    numbers, out = app.topic("numbers", value=int), app.topic("out", value=int)
    app.stream(numbers, to=out)(step)
    with app.test() as t:
        for number in 1, -1, 2:
            t.send(numbers, number)
        assert [record.value for record in t.read(out)] == [1, 2]
        [letter] = t.read_raw("app-dlq")
    assert dict(letter.headers)["__streams.errors.exception"] == b"CancelledError"


@pytest.mark.parametrize("kind", [TableMovingError, SystemExit])
def test_a_moving_table_or_an_exit_in_an_async_step_reaches_the_worker(kind: Any) -> None:
    app = fl.App("app", on_error=fl.dlq())
    numbers = app.topic("numbers", value=int)

    @app.stream(numbers)
    async def query(number: int) -> None:
        await asyncio.sleep(0)
        if kind is SystemExit:
            raise SystemExit
        raise ExceptionGroup("as from a TaskGroup", [TableMovingError("moving", owner=None)])

    with app.test() as t, pytest.raises(kind):
        t.send(numbers, 1)


def test_a_result_without_a_source_record_becomes_a_dead_letter_too() -> None:
    app = fl.App("shop", on_error=fl.dlq())
    orders, payments = app.topic("orders", value=int), app.topic("payments", value=int)
    counts = orders.count(name="counts", window=fl.tumbling("1s"), emit="close")

    @app.stream(counts)
    def post(count: int) -> None:
        raise ConnectionError

    @app.stream(counts)
    async def post_later(count: int) -> None:
        raise ConnectionError

    @app.join(orders, payments, within="1s", how="left")
    def unpaid(order: int, payment: int | None) -> int:
        raise ConnectionError

    with app.test() as t:
        t.send(orders, 7, key="ada", timestamp=1_000)
        t.send(orders, 8, key="bob", timestamp=9_000)
        found = t.read_raw("shop-dlq")
    letters = {dict(one.headers)["__streams.errors.step"]: (one.key, one.value) for one in found}
    assert {dict(one.headers)["__streams.errors.timestamp"] for one in found} == {b"1000"}
    assert all(one.timestamp > 10**12 for one in found), "or retention would delete them"
    window = b"ada" + (1_000).to_bytes(8)
    assert letters == {
        b"post": (window, b"1"),
        b"post-later": (window, b"1"),
        b"unpaid": (b"ada", b"7"),
    }


@pytest.mark.parametrize("has_state", [False, True])
def test_the_dead_letter_of_a_table_update_is_encoded_like_the_table(has_state: bool) -> None:
    app = fl.App("app", on_error=fl.dlq())
    binary: Any = fl.int64
    latest = app.topic("numbers", value=binary).to_table(name="latest")

    def plain(number: int) -> int:
        return number // 0

    def stateful(number: int, _: fl.State[int]) -> int:
        return number // 0

    step: Any = stateful if has_state else plain
    app.stream(latest, to="out")(step)
    with app.test() as t:
        t.send("numbers", 7, key="k")
        assert [letter.value for letter in t.read_raw("app-dlq")] == [(7).to_bytes(8)]


def test_a_row_that_cannot_be_read_leaves_its_group_although_a_step_reads_the_table() -> None:
    app = fl.App("app", on_error=fl.dlq())
    sizes = app.table("sizes", value=int)

    @app.stream(sizes, to="out")
    def audit(size: int) -> int:
        return size

    counts = sizes.group_by(lambda _: "all", name="grouped").count(name="counts")
    with app.test() as t:
        for value, count in (b"20", 1), (b"junk", 0), (b"15", 1):
            t.send_raw("sizes", value, key=b"k")
            assert t.table(counts)["all"] == count


def test_a_record_that_cannot_be_read_follows_the_strictest_policy() -> None:
    def run(other: Any) -> None:
        app = fl.App("app")
        numbers = app.topic("numbers", value=int)
        app.stream(numbers, name="lenient", on_error="skip")(lambda number: None)
        app.table(numbers, by=str, name="n", agg=fl.agg(n=fl.count()), on_error=other)
        with app.test() as t:
            t.send_raw("numbers", b"junk")

    run("skip")
    with pytest.raises(ProcessingError):
        run(None)


def test_a_dead_letter_is_written_whatever_its_error_says() -> None:
    app = fl.App("app", on_error=fl.dlq())

    @app.stream(app.topic("numbers", value=int))
    def refuse(number: int) -> None:
        raise ValueError("\ud83d" * 100_000)

    with app.test() as t:
        t.send_raw("numbers", b"1")
        [letter] = t.read_raw("app-dlq")
    assert sum(len(value or b"") for _, value in letter.headers) < 100_000


def test_any_small_state_that_could_not_be_read_again_is_not_committed() -> None:
    app = fl.App("app")

    @app.table(app.topic("numbers", value=int))
    def names(names: list[str], number: int) -> list[str]:
        name: Any = None if number == 40 else "Ada"
        return [name]

    with app.test() as t:
        t.crash()
        for number in range(50):
            t.send_raw("numbers", b"%d" % number, key=b"%d" % number)
        with pytest.raises(StateError, match="cannot be stored"):
            t.restart()


TOO_LARGE = "x" * 2_000_000


def test_a_record_of_ctx_send_that_is_too_large_follows_its_steps_policy() -> None:
    app = fl.App("shop")
    orders, copies = app.topic("orders", value=str), app.topic("copies", value=str)

    @app.stream(orders, on_error=fl.dlq())
    def copy(order: str, ctx: fl.Ctx) -> None:
        ctx.send(copies, TOO_LARGE if order == "large" else order)

    with app.test() as t:
        t.send(orders, "large")
        t.send(orders, "small")
        assert [record.value for record in t.read(copies)] == ["small"]
        [letter] = t.read_raw("shop-dlq")
        assert letter.value == b"large"
        assert dict(letter.headers)["__streams.errors.step"] == b"copy"


def test_an_update_that_is_too_large_leaves_a_dead_letter_with_its_key() -> None:
    app = fl.App("shop", on_error=fl.dlq())
    orders = app.topic("orders", value=str)

    @app.stream(orders.count(name="counts"), to="reports")
    def report(count: int) -> str:
        return TOO_LARGE

    with app.test() as t:
        t.send(orders, "tea", key="ada")
        assert [(one.key, one.value) for one in t.read_raw("shop-dlq")] == [(b"ada", None)]


@pytest.mark.parametrize("strict", ["first", "second"])
def test_a_refused_result_is_not_skipped_by_the_policy_of_another_writer(strict: str) -> None:
    app = fl.App("shop", on_error="skip")
    orders, reports = app.topic("orders", value=str), app.topic("reports", value=str)

    @app.stream(orders, to=reports, on_error="stop" if strict == "first" else "skip")
    def first(order: str) -> str:
        return TOO_LARGE if order == "first" else order

    @app.stream(orders, to=reports, on_error="stop" if strict == "second" else "skip")
    def second(order: str) -> str:
        return TOO_LARGE if order == "second" else order

    with app.test() as t, pytest.raises(ProcessingError, match="too large"):
        t.send(orders, strict)


@pytest.mark.parametrize(
    "wait",
    [
        pytest.param(lambda call: call, id="await"),
        pytest.param(asyncio.gather, id="gather"),
        pytest.param(lambda call: asyncio.gather(call, return_exceptions=True), id="gather all"),
        pytest.param(lambda call: asyncio.wait_for(call, 60), id="wait_for"),
        pytest.param(asyncio.ensure_future, id="task"),
    ],
)
def test_an_exit_in_a_coroutine_ends_the_worker_with_its_code(wait) -> None:
    app = fl.App("app", on_error="skip")

    async def leave() -> None:
        sys.exit(3)

    @app.stream(app.topic("in", value=int))
    async def step(_: int) -> None:
        await wait(leave())

    with app.test() as t, pytest.raises(SystemExit) as raised:
        t.send("in", 1)
    assert raised.value.code == 3
