"""Steps that call outside services: retries, ids, resources, threads and batches."""

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError, ResourceError, TopologyError
from flowlog.streams.transports.memory.machine import Killed

WAIT_S = 30


@pytest.fixture
def app():
    return fl.App("shop")


@pytest.fixture
def numbers(app):
    app.topic("out", value=int)
    return app.topic("numbers", value=int)


def values(t, topic="out"):
    return [record.value for record in t.read(topic)]


def in_form(form, function):
    async def waiting(value: list[int], ctx: fl.Ctx) -> int:
        await asyncio.sleep(0)
        return function(value, ctx)

    async def never_waiting(value: list[int], ctx: fl.Ctx) -> int:
        return function(value, ctx)

    def plain(value: list[int], ctx: fl.Ctx) -> int:
        return function(value, ctx)

    def generator(value: list[int], ctx: fl.Ctx) -> Iterator[int]:
        yield function(value, ctx)

    return locals()[form]


# Retries


@pytest.mark.parametrize("form", ["waiting", "never_waiting", "plain", "generator"])
def test_a_failed_attempt_leaves_nothing_behind_and_tests_do_not_sleep(app, form):
    side, ids = app.topic("side", value=int), []

    def flaky(value, ctx):
        ids.append(ctx.id)
        value.append(0)
        ctx.send(side, len(ids))
        if len(ids) < 3:
            raise OSError
        return len(value)

    options = {"retry": fl.retry(3, backoff="1h"), "rate": "1/h"}
    app.stream("lists", to="out", **options)(in_form(form, flaky))
    with app.test() as t:
        t.send("lists", [1])
        assert (values(t), values(t, side), len(set(ids))) == ([2], [3], 1)


@pytest.mark.parametrize("on", [OSError, (KeyError, OSError), lambda error: error.args == (1,)])
def test_only_named_errors_are_retried_and_then_on_error_applies(app, numbers, on):
    calls = []

    @app.stream(numbers, retry=fl.retry(4, on=on), on_error=fl.dlq())
    async def broken(number: int) -> None:
        calls.append(number)
        raise (OSError if number == 1 else ValueError)(number)

    with app.test() as t:
        t.send(numbers, 1)
        t.send(numbers, 2)
        assert (calls, len(t.read_raw("shop-dlq"))) == ([1, 1, 1, 1, 2], 2)


def test_pauses_double_up_to_the_cap_and_lose_at_most_half():
    retry = fl.retry(9, backoff="1s", max_backoff="5s")
    assert [retry.pause_s(count, 1) for count in (1, 2, 3, 4, 10**6)] == [1, 2, 4, 5, 5]
    assert retry.pause_s(2, 0) == 1


def test_each_attempt_times_out_whatever_on_says(app, numbers):
    calls = []

    @app.stream(numbers, timeout="1ms", retry=fl.retry(2, on=KeyError))
    async def hangs(number: int) -> None:
        calls.append(number)
        await asyncio.Event().wait()

    with app.test() as t, pytest.raises(ProcessingError, match="no result within 1ms"):
        t.send(numbers, 1)
    assert calls == [1, 1]


def test_a_thread_that_has_timed_out_cannot_send(app, numbers):
    go, ended, refused = threading.Event(), threading.Event(), []

    @app.stream(numbers, timeout="200ms", on_error="skip")
    def hangs(number: int, ctx: fl.Ctx) -> None:
        go.wait(WAIT_S)
        try:
            ctx.send("out", number)
        except RuntimeError as error:
            refused.append(error)
        ended.set()

    with app.test() as t:
        t.send(numbers, 1)
        go.set()
        assert ended.wait(WAIT_S)
        assert (len(refused), values(t)) == (1, [])


@pytest.mark.parametrize(
    "options",
    [
        *({"rate": rate} for rate in ("fast", "0/s", "-1/s", "5", 5, "5/0s", "5/3", "nan/s", "5/")),
        {"retry": 3},
        {"timeout": 0},
        {"batch": 0},
        {"batch": True},
        {"batch": 10**6},
        {"within": "1s"},
    ],
)
def test_a_wrong_option_is_refused(app, numbers, options):
    with pytest.raises(ConfigError, match=next(iter(options))):
        app.stream(numbers, **options)


def test_mistakes_are_reported_when_the_step_is_declared(app, numbers):
    def stateful(number: int, state: fl.State[int]) -> None: ...
    def batched(rows: fl.Batch[int]) -> None: ...
    def listed(rows: list[int]) -> None: ...
    def texts(rows: fl.Batch[str]) -> None: ...
    def with_context(rows: fl.Batch[int], ctx: fl.Ctx) -> None: ...
    def summed(rows: fl.Batch[int]) -> int:
        return sum(rows)

    for function, options, message in [
        (
            stateful,
            {"retry": fl.retry(2), "ordered": "none"},
            "has state, so its calls are ordered by key",
        ),
        (batched, {}, "has no batch="),
        (listed, {"batch": 2}, "gets an fl.Batch"),
        (texts, {"batch": 2}, "gets int"),
        (with_context, {"batch": 2}, "has no fl.Ctx"),
        (summed, {"batch": 2}, "returns a list or None"),
    ]:
        with pytest.raises((ConfigError, TopologyError), match=message):
            app.stream(numbers, **options)(function)
    for arguments in {"on": int}, {"on": [OSError]}, {"backoff": "2s", "max_backoff": "1s"}:
        with pytest.raises(ConfigError):
            fl.retry(2, **arguments)


# Ids


def add_readers(app, source, ids):
    """Four kinds of step, which note their ids."""

    def note(ctx):
        ids.append(ctx.id)

    @app.stream(source)
    def plain(number: int, ctx: fl.Ctx) -> None:
        note(ctx)

    @app.stream(source)
    def stateful(number: int, ctx: fl.Ctx, state: fl.State[int]) -> None:
        ids.append(ctx.id)

    @app.stream(source)
    async def waiting(number: int, ctx: fl.Ctx) -> None:
        await asyncio.sleep(0)
        ids.append(ctx.id)

    @app.stream(source, batch=3)
    def batched(rows: fl.Batch[int]) -> None:
        ids.extend(ctx.id for ctx in rows.contexts)


@pytest.mark.parametrize(("shape", "count"), [("topic", 1), ("generator", 2), ("diamond", 3)])
def test_ids_differ_and_are_the_same_after_a_crash(app, numbers, shape, count):
    source, ids = numbers, []
    if shape != "topic":

        @app.stream(numbers)
        def source(number: int) -> Iterator[int]:
            yield from (number, number)

    if shape == "diamond":

        @app.stream(numbers, concurrency=2)
        def other(number: int) -> int:
            return number

        source = source.merge(other)
    add_readers(app, source, ids)
    with app.test(partitions=2) as t:
        with t.one_commit():
            for key in "aabd":
                t.send(numbers, 7, key=key)
            t.crash()
        first = set(ids)
        assert len(first) == len(ids) == 4 * 4 * count
        ids.clear()
        t.restart()
        assert sorted(ids) == sorted(first)


@pytest.mark.parametrize("wall_clock", [False, True])
def test_timers_and_their_results_have_stable_ids(app, numbers, wall_clock):
    ids, crashes = [], [Killed]

    @app.stream(numbers)
    def alarms(number: int, ctx: fl.Ctx, state: fl.State[int]) -> int | None:
        if number:
            ctx.timer("one", after="1m")
            ctx.timer("two", after="1m")

    def ring(ctx: fl.Ctx) -> int:
        ids.append(ctx.id)
        return 1

    for name in "one", "two":
        alarms.on_timer(name, wall_clock=wall_clock)(ring)
    add_readers(app, alarms, ids)

    @app.stream(alarms, concurrency=1)
    def dies_once(number: int) -> None:
        if crashes:
            raise crashes.pop()

    with app.test() as t:
        t.send(numbers, 1, key="a")
        t.send(numbers, 1, key="b")
        with suppress(Killed):
            t.advance("2m")
            t.send(numbers, 0, key="c")
        first = set(ids)
        ids.clear()
        t.crash()
        t.restart()
        t.advance("1s")
    assert len(set(ids)) == len(ids) == 4 * 5
    assert first
    assert first <= set(ids)


@pytest.mark.parametrize(("emit", "is_stable"), [("close", True), ("update", False)])
def test_a_closed_window_has_a_stable_id_and_an_update_a_new_one(app, numbers, emit, is_stable):
    ids = []

    @app.stream(numbers.count(name="counts", window=fl.tumbling("1s"), emit=emit))
    def reader(count: int, ctx: fl.Ctx) -> None:
        ids.append(ctx.id)

    for _ in range(2):
        with app.test() as t:
            for at_ms in 0, 0, 5000, 9000:
                t.send(numbers, 1, key="a", timestamp=t.now_ms + at_ms)
    assert (len(ids), len(set(ids))) == ((4, 2) if is_stable else (8, 8))


@pytest.mark.parametrize("is_async", [False, True])
def test_a_replay_has_the_id_of_the_failed_call_and_never_that_of_another_record(
    app, numbers, is_async
):
    charged, shipped, failing = [], [], {"charge": {1, 2}, "ship": {2}}

    def call(step, calls, item, ctx):
        calls.append((item, ctx.id))
        if item in failing[step]:
            failing[step].remove(item)
            raise TimeoutError
        return item

    @app.stream(numbers)
    def items(count: int) -> Iterator[int]:
        yield from range(count)

    @app.stream(items, on_error=fl.dlq(), concurrency=1 if is_async else None)
    def charge(item: int, ctx: fl.Ctx) -> int:
        return call("charge", charged, item, ctx)

    @app.stream(charge, on_error=fl.dlq())
    def ship(item: int, ctx: fl.Ctx) -> int:
        return call("ship", shipped, item, ctx)

    with app.test() as t:
        t.send(numbers, 4)
        while letters := t.dead_letters():
            t.replay(letters[0])

    for calls, count in (charged, 6), (shipped, 5):
        assert len(calls) == count
        assert len(set(calls)) == len({id for _, id in calls}) == 4


def test_an_id_is_the_same_in_every_release_and_version():
    for version in 1, 2:
        app = fl.App("shop", version=version)

        @app.stream("numbers", to="out")
        def step(number: int, ctx: fl.Ctx) -> str:
            return ctx.id

        with app.test() as t:
            t.send("numbers", 1)
            assert values(t) == ["64d74db7-586a-4909-b570-9a0edd56f664"]


def test_a_step_that_does_not_use_ids_does_not_count_records(app, numbers):
    @app.stream(numbers)
    def twice(number: int) -> Iterator[int]:
        yield from (number, number)

    @app.stream(twice, to="kinds")
    def kind(number: int, ctx: fl.Ctx) -> str:
        return ctx.__class__.__name__

    with app.test() as t:
        t.send(numbers, 1)
        assert values(t, "kinds") == ["Ctx", "Ctx"]


# Resources


class Client:
    def __init__(self, factor=1):
        self.factor = factor


def test_resources_open_once_and_close_in_reverse_order(app, numbers):
    events, loops = [], set()

    @app.resource
    def factor() -> int:
        return 10

    @app.resource
    def name() -> Iterator[str]:
        events.append("open name")
        yield "x"
        events.append("close name")

    @app.resource
    async def client(factor: fl.Resource[int]) -> AsyncIterator[Client]:
        events.append("open client")
        loops.add(asyncio.get_running_loop())
        yield Client(factor)
        events.append("close client")
        raise OSError("the next is closed all the same")

    @app.stream(numbers)
    def plain(number: int, client: fl.Resource[Client], ctx: fl.Ctx) -> int:
        return number * client.factor + ctx.offset

    @app.stream(numbers)
    def ahead(number: int, other: fl.Resource[Client]) -> int:
        return number * other.factor

    @app.stream(ahead, to="out")
    async def waiting(number: int, client: fl.Resource[Client], name: fl.Resource[str]) -> int:
        loops.add(asyncio.get_running_loop())
        return number * client.factor + len(name)

    @app.stream(plain, to="totals")
    def total(number: int, factor: fl.Resource[int], state: fl.State[int]) -> int:
        state.value = (state.value or 0) + number * factor
        return state.value

    with app.test(partitions=2) as t:
        t.send(numbers, 1, key="a")
        t.send(numbers, 2, key="a")
        assert (values(t), values(t, "totals"), len(loops)) == ([101, 201], [100, 310], 1)
    assert events == ["open name", "open client", "close client", "close name"]


def test_a_resource_that_cannot_be_opened_closes_the_others_and_a_fake_replaces_it(app, numbers):
    closed = []

    @app.resource
    def name() -> Iterator[str]:
        yield "x"
        closed.append("name")

    @app.resource
    async def client() -> Client:
        raise OSError("no route")

    @app.stream(numbers, to="out", batch=5, retry=fl.retry(2, backoff="1h"))
    def scaled(rows: fl.Batch[int], client: fl.Resource[Client]) -> list[int]:
        return [row * client.factor for row in rows]

    with (
        pytest.raises(ResourceError, match="client cannot be opened: OSError: no route"),
        app.test(),
    ):
        pass
    assert closed == ["name"]
    with app.test(resources={client: Client(3)}) as t:
        t.send(numbers, 2)
        assert values(t) == [6]
    fl.testing.check(app, {numbers: [1, 2, 3]}, resources={"client": Client(3)}, runs=2)
    with pytest.raises(ConfigError, match="'clint' is not a resource"):
        app.test(resources={"clint": Client()})


def test_the_type_and_then_the_name_choose_a_resource(app, numbers):
    @app.stream(numbers, to="out")
    def scaled(number: int, second: fl.Resource[Client]) -> int:
        return number * second.factor

    def make(name, factor):
        def function() -> Client:
            return Client(factor)

        function.__name__ = name
        app.resource(function)

    with pytest.raises(TopologyError, match="no resource fits"):
        app.topology()
    make("first", 2)
    make("third", 3)
    with pytest.raises(TopologyError, match="several resources fit: first, third"):
        app.topology()
    make("second", 5)
    with app.test() as t:
        t.send(numbers, 1)
        assert values(t) == [5]
    with pytest.raises(TopologyError, match="is not known"):
        app.resource(lambda: 1)


def test_a_cron_gets_resources_and_a_stable_id_for_each_tick(app):
    ids = []

    @app.resource
    def client() -> Client:
        return Client(7)

    @app.cron("0 * * * *", to="out")
    async def hourly(client: fl.Resource[Client], ctx: fl.Ctx) -> int:
        ids.append(ctx.id)
        return client.factor

    for _ in range(2):
        with app.test() as t:
            t.advance("2h")
            assert values(t) == [7, 7]
    assert ids[0] == ids[2] != ids[1] == ids[3]


# Threads and batches


def test_a_plain_function_runs_in_threads_and_results_keep_their_order(app, numbers):
    together = threading.Barrier(3)

    @app.stream(numbers, to="out", concurrency=3)
    def blocking(number: int) -> Iterator[int]:
        together.wait(WAIT_S)
        yield from (number, -number)

    with app.test() as t:
        with t.backlog():
            for number in 1, 2, 3:
                t.send(numbers, number)
        assert values(t) == [1, -1, 2, -2, 3, -3]


@pytest.mark.parametrize(("concurrency", "most"), [(2.5, 2), (3.0, 3), (float("inf"), 6)])
def test_a_concurrency_that_is_a_float_is_rounded_down(app, numbers, concurrency, most):
    running, counts, all_there = set(), [], asyncio.Event()

    @app.stream(numbers, concurrency=concurrency, ordered="none")
    async def slow(number: int) -> None:
        running.add(number)
        counts.append(len(running))
        if len(running) > most or len(counts) == 6:
            all_there.set()
        with suppress(TimeoutError):
            await asyncio.wait_for(all_there.wait(), 0.2)
        running.remove(number)

    with app.test() as t, t.backlog():
        for number in range(6):
            t.send(numbers, number)
    assert len(counts) == 6
    assert max(counts) <= most


def test_a_batch_gives_each_record_its_result_or_its_error(app, numbers):
    batches = []

    @app.stream(numbers, to="out", batch=2, within="1h", on_error=fl.dlq())
    async def negated(rows: fl.Batch[int]) -> list[int | None]:
        batches.append(list(rows))
        rows.contexts[0].send("firsts", rows[0])
        if 3 in rows:
            raise OSError
        return [] if 5 in rows else [None if row == 1 else -row for row in rows]

    app.topic("firsts", value=int)
    with app.test() as t:
        with t.backlog():
            for number in range(1, 8):
                t.send(numbers, number, key=str(number))
        assert batches == [[1, 2], [3, 4], [5, 6], [7]]
        assert [(one.key, one.value) for one in t.read("out")] == [("2", -2), ("7", -7)]
        assert values(t, "firsts") == [1, 7]
        letters = t.read_raw("shop-dlq")
        assert [one.key for one in letters] == [b"3", b"4", b"5", b"6"]
        assert b"got 2 records and gave 0" in dict(letters[-1].headers)["__streams.errors.message"]
