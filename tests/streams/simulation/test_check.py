"""`fl.testing.check` finds the mistakes of users, and passes correct apps."""

import asyncio
import itertools
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError
from flowlog.streams.transports.memory.output import MemoryOutput
from tests.streams.accepted_apps import accepted_app

pytestmark = pytest.mark.thorough

ORDERS = [fl.rec(total, key=key) for total, key in zip(range(1, 7), "abcabc", strict=True)]
TOTALS = {}


def shop(**options):
    app = fl.App("shop", **options)
    return app, app.topic("orders", key=str, value=int)


def failure(app, inputs, **options):
    with pytest.raises(AssertionError) as raised:
        fl.testing.check(app, inputs, **options)
    return str(raised.value)


def remember(word: str, last: fl.State[str]) -> str:
    last.value = word
    return word


def same(count: int) -> int:
    return count


def add_to_total(key, total):
    TOTALS[key] = TOTALS.get(key, 0) + total
    return TOTALS[key]


# Mistakes


def test_a_global_variable_is_found_and_the_seed_replays_it():
    app, orders = shop()

    @app.stream(orders, to="totals")
    def running_total(total: int, ctx: fl.Ctx) -> int:
        return add_to_total(ctx.key, total)

    message = failure(app, {orders: ORDERS})
    assert re.fullmatch(
        r"topic totals differs for key '[abc]'\n"
        r"  undisturbed: 2 records, and only this run has \d+(, \d+)?\n"
        r"  with faults: 2 records, and only this run has \d+(, \d+)?\n"
        r"The app changes the variable TOTALS\. .*\n"
        r"To replay it: fl.testing.check\(app, inputs, seed=\d\)",
        message,
    )
    assert failure(app, {orders: ORDERS}, seed=int(message[-2])) == message
    assert TOTALS == {}


def test_a_dict_in_place_of_a_joined_table_is_found():
    """One process never loses it, and every run fills it alike."""
    app, orders = shop()
    names = {}

    @app.stream(app.topic("customers", value=str))
    def note(name: str, ctx: fl.Ctx) -> None:
        names[ctx.key] = name

    @app.table(orders)
    def buyer(_: str, total: int, ctx: fl.Ctx) -> str:
        return names.get(ctx.key, "unknown")

    inputs = {"customers": [fl.rec(key.upper(), key=key) for key in "abc"], orders: ORDERS}
    assert re.match(
        r"table buyer differs for key '.'\n  undisturbed: '[ABC]'\n  with faults: 'unknown'\n",
        failure(app, inputs),
    )


def test_a_counter_is_found_where_the_order_is_open_too():
    app, number = fl.App("words"), 0

    @app.stream(app.topic("lines", value=str))
    def words(line: str) -> Iterator[fl.Rec[str, str]]:
        yield from (fl.rec(word, key=word) for word in line.split())

    @app.table(words)
    def ids(_: int, word: str) -> int:
        nonlocal number
        number += 1
        return number

    assert "the variable number." in failure(app, {"lines": ["a b c d e f", "g h i", "j k l"]})


def test_state_in_an_object_is_found():
    app, orders = shop()
    numbers = itertools.count()
    orders.map(lambda _: next(numbers), name="numbered", value=int).to(app.topic("ids", value=int))
    message = failure(app, {orders: ORDERS})
    assert "first run:  2 records" in message
    assert "Neither run had a fault" in message


def test_a_record_that_a_worker_repeats_is_found(monkeypatch):
    """No variable is to blame here: the transactions are gone."""
    monkeypatch.setattr(MemoryOutput, "_begin", lambda _: None)
    app, orders = shop()
    orders.to(app.topic("copies", value=int))
    assert re.match(
        r"topic copies .*\n.*: 2 records\n.*: 3 records, and only this run has \d\n",
        failure(app, {orders: ORDERS}),
    )


def test_an_error_that_needs_a_fault_has_its_seed():
    app, orders = shop()
    opened = set()

    @app.stream(orders)
    def pay(total: int, ctx: fl.Ctx) -> None:
        opened.add(ctx.key) if total <= 3 else opened.remove(ctx.key)

    message = failure(app, {orders: ORDERS})
    assert re.match(r"the app fails only with faults: shop/pay at orders-.*KeyError", message)
    assert "seed=" in message


def test_an_error_without_a_fault_is_raised_as_it_is():
    app, orders = shop()
    orders.map(lambda total: total // 0, name="broken", value=int)
    with pytest.raises(ProcessingError, match="ZeroDivisionError"):
        fl.testing.check(app, {orders: ORDERS})


REPLAY = """
import sys
import flowlog as fl
assert not [name for name in sys.modules if name.startswith("flowlog.")]
app, seen = fl.App("words"), set()
by_word = app.topic("lines", value=str).by(lambda line: line[0], name="by-first")

@app.table(by_word, window=fl.tumbling("1m"))
def new(count: int, line: str) -> int:
    is_new = line not in seen
    seen.add(line)
    return count + is_new

try:
    fl.testing.check(app, {"lines": 3 * ["ab", "cd", "ae"]}, **eval(sys.argv[1]))
except AssertionError as error:
    print(error)
"""


@pytest.mark.slow
def test_a_seed_replays_in_another_process_with_any_hash_seed():
    def output(hash_seed, **options):
        command = [sys.executable, "-c", REPLAY, repr(options)]
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        return subprocess.check_output(command, env=environment, text=True)

    message = output("1")
    assert message.startswith("table new differs for key Windowed(key=")
    assert output("2", seed=int(message[-3])) == message
    assert output("3", seed=7) == output("4", seed=7) != ""


# Correct apps


@pytest.mark.parametrize("processing", ["exactly_once", "at_least_once"])
def test_updates_of_a_table_and_open_windows_are_no_difference(processing):
    app = fl.App("words", processing=processing)
    calls = []

    @app.stream(app.topic("lines", value=str))
    def words(line: str) -> Iterator[fl.Rec[str, str]]:
        calls.append(line)
        yield from (fl.rec(word, key=word) for word in line.split())

    lengths = app.stream(words, name="spread")(remember).by(len, name="by-length")
    lengths.count(name="counts").to(app.topic("totals", key=int, value=int))
    words.count(name="open", window=fl.tumbling("1h"), emit="close")
    fl.testing.check(app, {"lines": ["a b c d e f", "a bb cc dd"]}, runs=2)


def test_dead_letters_and_async_steps_are_no_difference():
    app, orders = shop(on_error=fl.dlq())

    @app.stream(orders, to="shares")
    async def share(total: int) -> int:
        await asyncio.sleep(0)
        return 12 // (total % 3)

    def inputs(t):
        t.send_raw(orders, b"\xff", key=b"a")
        for total in range(5):
            t.send("orders", total, key="a", headers=[("source", b"web")])

    fl.testing.check(app, inputs, runs=3)


def test_a_missing_dead_letter_is_a_difference():
    app, orders = shop(on_error=fl.dlq())
    seen = set()

    @app.stream(orders)
    def refuse_repeats(total: int) -> None:
        assert total not in seen
        seen.add(total)

    assert failure(app, {orders: [1, 1, 1, 1]}).startswith("topic shop")


def test_the_wall_clock_moves_only_when_told_to():
    app, orders = shop()

    class Seen:
        sums = set()  # noqa: RUF012
        alarms = set()  # noqa: RUF012

    counts = orders.repartition(name="own").count(
        name="sums", window=fl.tumbling("1h"), emit="close", idle_close="2s"
    )

    @app.stream(counts, to="closed")
    def closed(count: int) -> fl.Rec[str, int]:
        Seen.sums.add(count)
        return fl.rec(count, key="all")

    @app.stream(orders, to="alarms")
    def watch(total: int, ctx: fl.Ctx, last: fl.State[int]) -> int | None:
        last.value = total
        ctx.timer("silent", after="1s", every="1s")
        return None

    @watch.on_timer("silent", wall_clock=True)
    def silent(last: fl.State[int]) -> int:
        Seen.alarms.add(last.value)
        return last.value

    def inputs(t):
        for total in range(6):
            t.send(orders, total, key="a")
            t.advance("1s" if total % 3 else "1ms")
        t.advance("1s")

    fl.testing.check(app, inputs, runs=5)
    assert (Seen.sums, Seen.alarms) == ({6}, {1, 2, 4, 5})


def test_a_set_in_a_state_may_be_stored_in_any_order():
    @dataclass
    class Seen:
        totals: set[int] = field(default_factory=set)

    app, orders = shop()

    @app.table(orders)
    def seen(state: Seen, total: int) -> Seen:
        state.totals.add(total)
        state.totals.discard(total - 24)
        return state

    fl.testing.check(app, {orders: [fl.rec(8 * n, key="a") for n in range(12)]}, runs=3)


def test_a_result_without_a_promised_order_gives_a_warning():
    app = fl.App("words")

    @app.stream(app.topic("lines", value=str))
    def words(line: str) -> Iterator[fl.Rec[str, str]]:
        yield from (fl.rec(word, key=word) for word in line.split())

    counts = app.stream(words, name="spread")(remember).by(len, name="by-len").count(name="counts")
    app.stream(counts, name="changes")(same).count(name="updates")
    with pytest.warns(UserWarning, match="table updates is not fully checked"):
        fl.testing.check(app, {"lines": 3 * ["a b c d e f"]})


def test_patterns_tables_and_partitioners_get_their_records():
    app, got = fl.App("shop"), []
    rates = app.global_table("rates", value=int)
    placed = app.topic("placed", value=int, partitioner=lambda key, value, count: value % count)

    @dataclass
    class Spy:
        note = got.append

    for name, topic in ("one", placed), ("other", app.topics_matching("orders-.*", value=int)):

        @app.stream(topic, name=name)
        def convert(total: int, ctx: fl.Ctx) -> None:
            Spy.note((ctx.topic, ctx.partition, total * rates.get("EUR")))

    inputs = {rates: [fl.rec(2, key="EUR")], placed: [5], "orders-eu": [1, 2]}
    fl.testing.check(app, inputs, runs=2)
    assert set(got) == {("placed", 2, 10), ("orders-eu", 0, 2), ("orders-eu", 1, 4)}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.* got a record after one of the same key")  # By design.
@pytest.mark.parametrize("seed", range(8))
def test_a_random_app_passes(seed):
    app = accepted_app(seed)

    def inputs(t):
        for time, topic, key, value in app.first + app.inputs[:15] + app.heartbeats[0]:
            t.send(topic, value, key=key, timestamp=time)

    fl.testing.check(app.app, inputs, seed=seed)


@pytest.mark.parametrize(
    ("inputs", "options", "text"),
    [
        ({}, {}, "no records"),
        ([1, 2], {}, "no records"),
        ({"order": [1]}, {}, "no topic 'order'"),
        ({"orders": 1}, {}, "not a list"),
        ({"orders": {1, 2}}, {}, "not a list"),
        ({"orders": [1]}, {"runs": 0}, "runs=0"),
        ({"orders": [1]}, {"runs": 2, "seed": 1}, "one run"),
        (lambda t: t.send("orders", 1, partition=3), {}, "no partition 3"),
    ],
)
def test_bad_arguments_are_refused(inputs, options, text):
    app, orders = shop()
    orders.count(name="counts")
    with pytest.raises(ConfigError, match=text):
        fl.testing.check(app, inputs, **options)
