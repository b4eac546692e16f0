"""Topics with a partitioner."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError, TopologyError

Numbers = fl.Topic[str, int]


def by_value(key: str, value: int, partition_count: int) -> int:
    return value


def with_to(app: fl.App, numbers: Numbers, out: Numbers) -> None:
    @app.stream(numbers, to=out, on_error=fl.dlq())
    def step(number: int) -> int:
        return number


def with_send(app: fl.App, numbers: Numbers, out: Numbers) -> None:
    @app.stream(numbers, on_error=fl.dlq())
    def step(number: int, ctx: fl.Ctx) -> None:
        ctx.send("out", number, key=ctx.key)


def with_async_send(app: fl.App, numbers: Numbers, out: Numbers) -> None:
    @app.stream(numbers, on_error=fl.dlq())
    async def step(number: int, ctx: fl.Ctx) -> None:
        ctx.send(out, number, key=ctx.key)


def with_table(app: fl.App, numbers: Numbers, out: Numbers) -> None:
    @app.table(numbers, on_error=fl.dlq())
    def step(_: int, number: int) -> int:
        return number

    step.to(out)


def with_late(app: fl.App, numbers: Numbers, out: Numbers) -> None:
    @app.table(numbers, window=fl.tumbling("1s"), late=out, on_error=fl.dlq())
    def step(total: int, number: int) -> int:
        return total + number


@pytest.mark.parametrize("write", [with_to, with_send, with_async_send, with_table, with_late])
def test_every_way_of_writing_uses_the_partitioner_and_the_policy_of_its_step(
    write: Callable[[fl.App, Numbers, Numbers], None],
) -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)
    out = app.topic("out", value=int, partitions=3, partitioner=by_value)
    write(app, numbers, out)
    with app.test() as t:
        t.send(numbers, 0, key="k")  # After it, the others are late.
        t.read(out)
        for number in (2, 3, 0, -1, 1):
            t.send(numbers, number, key="k", timestamp=5)
        assert [(r.partition, r.value) for r in t.read(out)] == [(0, 0), (1, 1), (2, 2)]
        letters = t.read_raw("app-dlq")
        assert [letter.value for letter in letters] == [b"3", b"-1"]
        assert dict(letters[0].headers)["__streams.errors.step"] == b"step"


def test_the_partitioner_gets_decoded_keys_and_values_also_from_the_test_driver() -> None:
    calls = []

    def last(key: int | None, value: list[int] | None, partition_count: int) -> int:
        calls.append((key, value, partition_count))
        return partition_count - 1

    app = fl.App("app")
    out = app.topic("out", key=int, value=list[int], partitioner=last)
    lists = app.topic("lists", key=int, value=list[int]).to(out)
    with app.test(partitions=4) as t:
        t.send(lists, [1], key=7, headers=[("h", b"1")])
        t.send(lists, None, key=7)
        t.send(out, [2])
        t.send(out, [3], partition=0)
        assert calls == [(7, [1], 4), (7, None, 4), (None, [2], 4)]
        records = t.read(out)
        assert [(r.partition, r.value) for r in records] == [
            (0, [3]),
            (3, [1]),
            (3, None),
            (3, [2]),
        ]
        assert records[1].headers == [("h", b"1")]


def test_a_delete_that_the_partitioner_fails_on_still_reaches_other_topics() -> None:
    app = fl.App("app", on_error="skip")
    out, copy = app.topic("out", value=int, partitioner=by_value), app.topic("copy", value=int)
    numbers = app.topic("numbers", value=int).to(out).to(copy)
    with app.test() as t:
        t.send(numbers, None, key="k")
        assert (len(t.read(out)), len(t.read(copy))) == (0, 1)


def test_records_that_are_taken_back_do_not_shift_the_partitions_of_others() -> None:
    app = fl.App("app", on_error="skip")
    numbers = app.topic("numbers", value=list[int])
    out = app.topic("out", value=int, partitions=3, partitioner=by_value)

    @app.stream(numbers)
    def each(some: list[int]) -> Any:
        yield from some

    @app.stream(each)
    def step(number: int, ctx: fl.Ctx) -> None:
        ctx.send(out, number)
        if number == 1:
            raise ValueError

    with app.test() as t:
        t.send(numbers, [0, 1, 2])
        assert [(r.partition, r.value) for r in t.read(out)] == [(0, 0), (2, 2)]


@pytest.mark.parametrize("result", [None, 0.0, "0", 1])
def test_a_result_that_is_no_partition_stops_the_app(result: Any) -> None:
    app = fl.App("app")
    out = app.topic("out", value=int, partitioner=lambda *_: result)
    numbers = app.topic("numbers", value=int).to(out)
    with app.test() as t, pytest.raises(ProcessingError, match="not a number from 0 to 0"):
        t.send(numbers, 1)


@pytest.mark.parametrize(
    "misuse",
    [
        pytest.param(lambda app, out: out.filter(bool).count(name="n"), id="count"),
        pytest.param(lambda app, out: app.table(out), id="table"),
        pytest.param(lambda app, out: app.global_table(out), id="global table"),
        pytest.param(lambda app, out: setattr(app, "on_error", fl.dlq("out")), id="dead letters"),
    ],
)
def test_what_a_partitioner_would_break_is_refused(misuse: Callable[..., Any]) -> None:
    app = fl.App("app")
    misuse(app, app.topic("out", value=int, partitioner=by_value))
    with pytest.raises(TopologyError) as caught:
        app.topology()
    assert caught.value.code == "CUSTOM_PARTITIONER"


def test_state_behind_a_repartition_has_each_key_once() -> None:
    app = fl.App("app")
    out = app.topic("out", value=int, partitioner=by_value)
    counts = out.repartition(name="by-key").count(name="counts")
    with app.test(partitions=3) as t:
        for number in range(3):
            t.send(out, number, key="k")
        assert list(t.table(counts).items()) == [("k", 3)]


@pytest.mark.parametrize("partitioner", [lambda key: 0, "murmur2"])
def test_a_partitioner_takes_three_values(partitioner: Any) -> None:
    with pytest.raises(ConfigError, match="function of three values"):
        fl.App("app").topic("out", value=int, partitioner=partitioner)
