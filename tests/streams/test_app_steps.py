"""What each form of function does, through `app.test()`."""

from __future__ import annotations

import asyncio
import functools
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError, StateError, TopologyError
from tests.streams.sandbox import Sandbox


def values(records: list[Any]) -> list[Any]:
    return [record.value for record in records]


def test_a_plain_function_maps_and_none_drops() -> None:
    app = fl.App("app")
    numbers, halves = app.topic("numbers", value=int), app.topic("halves", value=float)

    @app.stream(numbers, to=halves)
    def halve(number: int) -> float | None:
        return number / 2 if number % 2 == 0 else None

    assert halve(4) == 2.0, "a decorated function stays callable as it was"
    with app.test() as t:
        for number in (2, 3, 4):
            t.send(numbers, number, key="k", timestamp=number, headers=[("h", b"1")])
        records = t.read(halves)
    assert values(records) == [1.0, 2.0]
    assert [(r.key, r.timestamp, r.headers) for r in records] == [
        ("k", 2, [("h", b"1")]),
        ("k", 4, [("h", b"1")]),
    ]


def test_a_generator_gives_any_number_of_values() -> None:
    app = fl.App("app")
    lines, words = app.topic("lines", value=str), app.topic("words", value=str)

    @app.stream(lines, to=words)
    def split(line: str) -> Iterator[str]:
        yield from line.split()

    with app.test() as t:
        t.send(lines, "to be")
        t.send(lines, "")
        t.send(lines, "or not")
        assert values(t.read(words)) == ["to", "be", "or", "not"]


@pytest.mark.parametrize("ordered", ["key", "partition", "none"])
def test_async_functions_keep_the_order_of_their_input(ordered: Any) -> None:
    app = fl.App("app")
    numbers, out = app.topic("numbers", value=int), app.topic("out", value=int)
    running = 0
    most = 0

    @app.stream(numbers, to=out, concurrency=3, ordered=ordered)
    async def slow(number: int) -> int | None:
        nonlocal running, most
        running += 1
        most = max(most, running)
        await asyncio.sleep(0.002 * (5 - number % 5))
        running -= 1
        return None if number == 4 else number * 10

    from flowlog.streams.topology.topology import TaskId
    from flowlog.streams.transports.memory.log import Message

    with app.test() as t:
        [task] = [t._worker.running()[TaskId(0, 0)]]
        batch = [
            Message("numbers", 0, n, (f"k{n % 2}".encode(), b"%d" % n, n, None, None))
            for n in range(8)
        ]
        task.add("numbers", batch)
        task.calls.look_ahead(task.inputs)
        task.process()
        t.commit()
        assert values(t.read(out)) == [0, 10, 20, 30, 50, 60, 70]
    assert most == {"key": 2, "partition": 1, "none": 3}[ordered]


def test_an_async_function_that_never_waits_needs_no_loop() -> None:
    app = fl.App("app")
    numbers, out = app.topic("numbers", value=int), app.topic("out", value=int)

    @app.stream(numbers, to=out)
    async def double(number: int) -> int:
        return number * 2

    with app.test() as t:
        t.send(numbers, 4)
        assert values(t.read(out)) == [8]
        assert t._worker.session.pool._loop is None


def test_rec_sets_key_time_and_headers_and_tombstone_deletes() -> None:
    app = fl.App("app")
    events = app.topic("events", value=str)
    out = app.topic("out", key=int, value=str)

    @app.stream(events, to=out)
    def route(event: str) -> fl.Rec[int, str]:
        return fl.rec(event.upper(), key=len(event), timestamp=7, headers=[("h", b"x")])

    deletions = app.topic("deletions", value=str)

    @app.stream(events, to=deletions)
    def delete(event: str) -> str | type[fl.Tombstone]:
        return fl.Tombstone if event == "bye" else event

    with app.test() as t:
        t.send(events, "bye", key="k")
        [record] = t.read(out)
        assert (record.key, record.value, record.timestamp) == (3, "BYE", 7)
        assert record.headers == [("h", b"x")]
        [deleted] = t.read_raw("deletions")
        assert (deleted.key, deleted.value) == (b"k", None)


def test_steps_follow_steps_and_one_function_may_feed_several() -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)
    evens, squares = app.topic("evens", value=int), app.topic("squares", value=int)
    calls = []

    @app.stream(numbers)
    def positive(number: int) -> int | None:
        calls.append(number)
        return number if number > 0 else None

    @app.stream(positive, to=evens)
    def even(number: int) -> int | None:
        return number if number % 2 == 0 else None

    @app.stream(positive, to=squares)
    def square(number: int) -> int:
        return number * number

    with app.test() as t:
        for number in (-1, 2, 3):
            t.send(numbers, number)
        assert values(t.read(evens)) == [2]
        assert values(t.read(squares)) == [4, 9]
    assert calls == [-1, 2, 3], "called once per record, not once per reader"


def test_a_function_may_ask_for_the_record_and_send_aside() -> None:
    app = fl.App("app")
    events, out = app.topic("events", value=str), app.topic("out", value=str)
    aside = app.topic("aside", key=str, value=int)

    @app.stream(events, to=out)
    def look(event: str, ctx: fl.Ctx) -> str:
        ctx.send(aside, len(event), key=event)
        return f"{ctx.key}@{ctx.timestamp} {ctx.topic}-{ctx.partition}@{ctx.offset} {ctx.headers}"

    with app.test() as t:
        t.send(events, "abc", key="k", timestamp=5, headers=[("h", b"v")])
        assert values(t.read(out)) == ["k@5 events-0@0 [('h', b'v')]"]
        [sent] = t.read(aside)
        assert (sent.key, sent.value, sent.timestamp) == ("abc", 3, 5)


def test_bytes_that_nobody_reads_are_passed_through_as_they_came() -> None:
    @dataclass
    class Thing:
        x: int

    app = fl.App("app")
    things, copies = app.topic("things", value=Thing), app.topic("copies", value=Thing)
    things.to(copies)
    with app.test() as t:
        t.send_raw("things", b'{ "x" : 1, "unknown": 2 }', key=b"\xff")
        [copy] = t.read_raw("copies")
        assert (copy.key, copy.value) == (b"\xff", b'{ "x" : 1, "unknown": 2 }')


def test_a_tombstone_in_a_stream_is_dropped() -> None:
    app = fl.App("app")
    names, out = app.topic("names", value=str), app.topic("out", value=str)

    @app.stream(names, to=out)
    def greet(name: str) -> str:
        return f"hello {name}"

    with app.test() as t:
        t.send(names, None, key="k")
        t.send(names, "x")
        assert values(t.read(out)) == ["hello x"]


def test_the_time_of_a_record_is_the_field_that_the_topic_names() -> None:
    @dataclass
    class Event:
        at: int

    app = fl.App("app")
    events = app.topic("events", value=Event, ts="at")
    out = app.topic("out", value=Event)

    @app.stream(events, to=out)
    def same(event: Event) -> Event:
        return event

    with app.test() as t:
        t.send(events, Event(123), timestamp=9)
        assert t.read(out)[0].timestamp == 123


def test_names_are_taken_once() -> None:
    app = fl.App("app")
    app.topic("t", value=str)
    with pytest.raises(ConfigError, match="declared twice"):
        app.topic("t", value=int)

    numbers = app.topic("numbers", value=int)

    @app.stream(numbers)
    def same(number: int) -> int:
        return number

    @app.stream(numbers, name="same")
    def other(number: int) -> int:
        return number

    with pytest.raises(TopologyError, match="two steps are named same"):
        app.topology()


def test_a_lambda_needs_a_name() -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)
    with pytest.raises(ConfigError, match="lambda"):
        app.stream(numbers)(lambda number: number)
    app.stream(numbers, name="same")(lambda number: number)


def test_keys_that_a_topic_does_not_name_are_read_as_the_app_writes_them() -> None:
    app = fl.App("app")
    words, out = app.topic("words", value=str), app.topic("out", value=str)
    words.by(len, name="by-length", key=int).to(out)  # type: ignore[arg-type]
    with app.test() as t:
        t.send(words, "four")
        [record] = t.read(out)
        assert record.key == 4  # type: ignore[comparison-overlap]


def test_keys_of_another_type_than_the_topic_says_are_refused() -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", key=int, value=int)
    out = app.topic("out", key=str, value=int)
    with pytest.raises(TopologyError, match="keys of type int"):
        numbers.to(out)  # type: ignore[arg-type]


def test_setting_keys_without_saying_so_is_refused_when_it_happens() -> None:
    app = fl.App("app")
    numbers, out = app.topic("numbers", value=int), app.topic("out", value=int)

    @app.stream(numbers, to=out)
    def silent(number: int):  # type: ignore[no-untyped-def]
        return fl.rec(number, key="x")

    with app.test() as t, pytest.raises(ProcessingError, match=r"annotate it with -> fl\.Rec"):
        t.send(numbers, 1)


def test_messages_that_come_twice_around_a_rebalance_are_worked_on_once() -> None:
    from flowlog.streams.topology.topology import TaskId
    from flowlog.streams.transports.memory.log import Message

    app = fl.App("app")
    numbers, out = app.topic("numbers", value=int), app.topic("out", value=int)

    @app.stream(numbers, to=out)
    def same(number: int) -> int:
        return number

    batch = [Message("numbers", 0, n, (None, b"%d" % n, n, None, None)) for n in range(5)]
    with app.test() as t:
        task = t._worker.running()[TaskId(0, 0)]
        task.add("numbers", batch[:3])
        task.process(limit=2)
        t.commit()
        task.suspend()  # a rebalance: the client goes on at the committed offset
        task.resume()
        task.add("numbers", batch[1:4])
        task.add("numbers", batch[2:])
        task.process()
        t.commit()
        assert values(t.read(out)) == [0, 1, 2, 3, 4]


def test_rec_without_a_value_is_a_tombstone() -> None:
    app = fl.App("app")
    names = app.topic("names", value=str)

    @app.stream(names, to="out")
    def delete(name: str) -> fl.Rec[str, list[int] | None]:
        return fl.rec(None, key=name)

    with app.test() as t:
        t.send(names, "ada")
        assert [(record.key, record.value) for record in t.read_raw("out")] == [(b"ada", None)]


def test_repartition_warns_of_records_without_a_key(caplog: pytest.LogCaptureFixture) -> None:
    app = fl.App("app")
    names = app.topic("names", value=str)
    names.repartition(name="again").count(name="counts")
    with app.test() as t:
        t.send(names, "ada")
    assert "again skips records" in caplog.text


def test_ctx_send_takes_the_name_of_a_declared_topic() -> None:
    app = fl.App("app")
    names, north = app.topic("names", value=str), app.topic("north", value=int)

    @app.stream(names)
    def route(name: str, ctx: fl.Ctx) -> None:
        ctx.send(name, len(name))

    with app.test() as t:
        t.send(names, "north")
        assert [record.value for record in t.read(north)] == [5]
        with pytest.raises(ProcessingError, match="is not declared"):
            t.send(names, "south")


def test_a_delete_is_copied_and_steps_warn_that_they_skip_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = fl.App("app")
    rows, copy = app.topic("rows", value=int), app.topic("copy", value=int)
    rows.to(copy)
    rows.count(name="counts")
    with app.test() as t:
        t.send(rows, None, key="a")
        assert [(record.key, record.value) for record in t.read(copy)] == [("a", None)]
    assert "records of rows that have no value" in caplog.text


@dataclass(frozen=True)
class Payment:
    details: dict[str, Any]


class Refund(Payment): ...


@pytest.mark.parametrize(
    ("value", "earlier_count"),
    [(Payment({"ids": {1}}), 0), (Payment(Counter("a")), 0), (Refund({}), 30)],
)
def test_a_value_that_a_repartition_topic_would_change_is_refused(
    value: Payment, earlier_count: int
) -> None:
    app = fl.App("app")
    flags = app.topic("flags", value=int)

    @app.stream(flags)
    def payments(flag: int) -> Payment:
        return value if flag else Payment({})

    payments.repartition(name="again").count(name="counts")
    with app.test() as t:
        for _ in range(earlier_count):
            t.send(flags, 0, key="a")
        with pytest.raises(StateError, match="would be read back as"):
            t.send(flags, 1, key="a")


def test_a_step_sets_a_timestamp_without_saying_so_in_its_annotation() -> None:
    app = fl.App("app")
    times, out = app.topic("times", value=int), app.topic("out", value=int)

    @app.stream(times, to=out)
    def stamp(time: int) -> int:
        return fl.rec(time, timestamp=time)  # type: ignore[return-value]  # a user's slip

    with app.test() as t:
        t.send(times, 7)
        assert [record.timestamp for record in t.read(out)] == [7]


def test_a_declared_topic_may_be_given_by_name() -> None:
    app: Any = fl.App("shop")
    app.topic("payments", value=int)

    @app.table("orders", value=int)
    def spent(total: int, order: int) -> int:
        return total + order

    @app.table("refunds", value=int, by=lambda refund: refund > 5)
    def refunded(total: int, refund: int) -> int:
        return total + refund

    @app.join("orders", "payments", within="1m", to="open")
    def unpaid(order: int, payment: int) -> int:
        return order - payment

    sizes = app.table("orders", agg=fl.agg(n=fl.count()), window=fl.tumbling("1m"), name="sizes")
    with app.test() as t:
        t.send("orders", 20, key="ada")
        t.send("payments", 15, key="ada")
        t.send("refunds", 7, key="ada")
        assert [record.value for record in t.read("open")] == [5]
        assert (t.table(spent)["ada"], t.table(refunded)[True]) == (20, 7)
        assert len(t.windows(sizes, "ada")) == 1


@pytest.mark.parametrize("has_state", [False, True])
def test_a_step_may_change_a_value_that_a_generator_yields_twice(has_state: bool) -> None:
    app = fl.App("app")
    posts = app.topic("posts", value=list[str])

    def twice(post: list[str]) -> Iterator[list[str]]:
        yield from (post, post)

    def twice_with_state(post: list[str], _: fl.State[int]) -> Iterator[list[str]]:
        yield from (post, post)

    @app.stream(app.stream(posts)(twice_with_state if has_state else twice), to="out")
    def signed(post: list[str]) -> int:
        post.append("ada")
        return len(post)

    with app.test() as t:
        t.send(posts, ["news"], key="k")
        assert [record.value for record in t.read("out")] == [2, 2]


def test_an_async_step_without_an_await_can_start_a_task() -> None:
    app = fl.App("app")
    numbers, started = app.topic("numbers", value=int), []

    @app.stream(numbers)
    async def notify(_: int) -> None:
        started.append(asyncio.create_task(asyncio.sleep(0)))

    with app.test() as t:
        t.send(numbers, 1)
    assert len(started) == 1


def test_an_async_step_behind_a_plain_decorator_is_awaited() -> None:
    app = fl.App("app")

    async def double(number: int) -> int:
        await asyncio.sleep(0)
        return 2 * number

    numbers = app.topic("numbers", value=int)
    app.stream(numbers, to="out")(functools.wraps(double)(lambda number: double(number)))
    with app.test() as t:
        t.send(numbers, 2)
        assert [record.value for record in t.read("out")] == [4]


def test_a_task_that_outlives_its_failed_step_cannot_send() -> None:
    app = fl.App("shop", on_error="skip")
    orders, parcels = app.topic("orders", value=str), app.topic("parcels", value=str)
    shipping: list[asyncio.Task[None]] = []

    @app.stream(orders)
    async def handle(order: str, ctx: fl.Ctx) -> None:
        async def ship() -> None:
            await ready.wait()
            ctx.send(parcels, order)

        if order == "unpaid":
            shipping.append(asyncio.create_task(ship()))
            raise ValueError(order)
        ready.set()
        await asyncio.wait(shipping)

    ready = asyncio.Event()
    with app.test() as t:
        t.send(orders, "unpaid")
        t.send(orders, "later")
        assert t.read(parcels) == []
    assert "after its step has ended" in str(shipping[0].exception())


@pytest.mark.parametrize(("key_count", "most_rows"), [(40, 16), (1, 1)])
def test_an_async_join_gathers_calls_although_its_inputs_alternate(
    key_count: int, most_rows: int, caplog: pytest.LogCaptureFixture
) -> None:
    app = fl.App("shop")
    orders, prices = app.topic("orders", value=int), app.table("prices", value=int)
    seen: list[tuple[int, int]] = []
    started, running_counts = [], []

    @app.join(orders, prices)
    async def charge(order: int, price: int) -> int:
        started.append(order)
        await asyncio.sleep(0)
        running_counts.append(len(started) - len(seen))
        seen.append((order, price))
        return price

    charge.count(name="counts", window=fl.tumbling(10))
    with closing(Sandbox(app.topology(), partitions=1, now_ms=0)) as sandbox:
        sandbox.start()
        sandbox.run()
        for number in range(40):
            key, value = b"%d" % (number % key_count), b"%d" % number
            sandbox.write("prices", (key, value, 10 * number, None, None))
            sandbox.write("orders", (key, value, 10 * number + 1, None, None))
        [task] = sandbox.running().values()
        sandbox.deliver()
        task.process(32)
        assert max(running_counts) == most_rows
        sandbox.run()
    assert sorted(seen) == [(number, number) for number in range(40)]
    assert "late" not in caplog.text


@pytest.mark.parametrize("shape", ["merged", "joined", "looked up"])
def test_an_async_step_does_not_fall_behind_a_topic_that_meets_its_results(shape: str) -> None:
    app = fl.App("shop")
    first, second = app.topic("first", value=int), app.topic("second", value=int)
    pairs: list[tuple[int, int]] = []

    @app.stream(first)
    async def slow(number: int) -> int:
        await asyncio.sleep(0)
        return number

    def pair(before: int, number: int) -> int:
        pairs.append((before, number))
        return number

    def joined(number: int, before: int) -> int:
        return pair(before, number)

    if shape == "merged":
        app.table(slow.merge(second))(pair)
    elif shape == "joined":
        app.join(slow, second.to_table(name="latest"))(joined)
    else:
        app.join(second, slow.to_table(name="latest"))(joined)
    with closing(Sandbox(app.topology(), partitions=1, now_ms=0)) as sandbox:
        sandbox.start()
        for number in range(1, 9):
            topic = "first" if number % 2 else "second"
            sandbox.write(topic, (b"key", b"%d" % number, number, None, None))
        [task] = sandbox.running().values()
        while sandbox.process(task, limit=100):
            pass
    assert len(pairs) >= 3
    assert {number - before for before, number in pairs} == {1}
