"""Replays under `app.test()`: to the step that failed, once."""

import asyncio
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.stored.dead_letters import INPUT_HEADER, PREFIX
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.testing.workers import WorkerSimulation


@dataclass
class Order:
    user: str
    price: int


class Shop:
    """Each step fails while its name is in `broken`."""

    def __init__(self, **options):
        self.broken = set()
        self.calls = []
        app = self.app = fl.App("shop", on_error=fl.dlq(), **options)
        orders = self.orders = app.topic("orders", key=str, value=Order)
        self.out = app.topic("out", key=str, value=int)
        self.mails = app.topic("mails", key=str, value=int)

        @app.table(orders)
        def seen(count: int, order: Order) -> int:
            return self.call("seen", count + 1)

        @app.stream(orders)
        def price(order: Order) -> fl.Rec[str, int]:
            return self.call("price", fl.rec(order.price, key=order.user, headers=[("h", b"1")]))

        @app.stream(price, to=self.out)
        def taxed(price: int) -> int:
            return self.call("taxed", price * 2)

        @app.table(taxed)
        def spent(total: int, taxed: int) -> int:
            return self.call("spent", total + taxed)

        @app.stream(price, to=self.mails)
        async def mail(price: int) -> int:
            await asyncio.sleep(0)
            return self.call("mail", price)

        self.seen, self.spent = seen, spent

    def call(self, step, result):
        self.calls.append(step)
        if step in self.broken:
            raise ValueError(f"{step} is broken")
        return result


STEPS = ["seen", "price", "taxed", "spent", "mail"]


@pytest.mark.parametrize("step", STEPS)
def test_a_replay_goes_to_the_step_that_failed_and_to_no_other(step):
    shop = Shop()
    with shop.app.test(partitions=3) as t:
        shop.broken = {step}
        t.send(shop.orders, Order("ada", 5), key="o1", timestamp=t.now_ms - 7)
        [letter] = t.dead_letters()
        assert (letter.step, letter.error) == (step, f"ValueError: {step} is broken")
        shop.broken = set()
        assert [one.state for one in t.replay(letter, letter)] == ["replayed"] * 2
        t.replay(letter)
        assert sorted(shop.calls) == sorted([*STEPS, step])
        assert (t.table(shop.seen)["o1"], t.table(shop.spent)["ada"]) == (1, 10)
        for topic, value in (shop.out, 10), (shop.mails, 5):
            [one] = t.read(topic)
            assert (one.key, one.value, one.timestamp) == ("ada", value, t.now_ms - 7)
            assert one.headers == [("h", b"1")]
        assert t.dead_letters() == []
        assert len(t.dead_letters(settled=True)) == 1


@pytest.mark.parametrize("step", STEPS)
def test_a_replay_that_fails_is_a_new_letter_that_can_be_replayed(step):
    shop = Shop()
    with shop.app.test() as t:
        shop.broken = {step}
        t.send(shop.orders, Order("ada", 5), key="o1")
        [first] = t.replay(*t.dead_letters())
        [second] = t.dead_letters()
        assert second.id != first.id
        assert (second.origin, second.value) == (first.origin, first.value)
        shop.broken = set()
        t.replay(second)
        assert (t.table(shop.seen)["o1"], t.table(shop.spent)["ada"]) == (1, 10)
        assert [one.value for one in t.read(shop.mails)] == [5]


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(8))
def test_crashes_and_repeated_requests_give_the_results_of_a_run_without_errors(seed):
    rng, shop = random.Random(seed), Shop()
    with shop.app.test(partitions=2) as t:
        for number in range(12):
            shop.broken = {step for step in STEPS if rng.random() < 0.3}
            t.send(shop.orders, Order(rng.choice("ab"), number), key="o")
            letters = t.dead_letters(settled=True)
            with t.one_commit():
                t.replay(*rng.sample(letters, min(3, len(letters))))
                t.crash(at=rng.choice(["now", "flushed", "committed"]))
            t.restart(wipe_state=rng.random() < 0.5)
        shop.broken = set()
        t.replay(*t.dead_letters(settled=True))
        assert t.dead_letters() == []
        assert t.table(shop.seen)["o"] == 12
        assert sum(t.table(shop.spent).get(user, 0) for user in "ab") == 132
        assert sorted(one.value for one in t.read(shop.mails)) == list(range(12))


@pytest.mark.thorough
@pytest.mark.parametrize(
    "seed",
    [
        0,
        *(
            pytest.param(n, marks=pytest.mark.thorough if n < 5 else pytest.mark.slow)
            for n in range(1, 16)
        ),
    ],
)
def test_workers_that_die_and_freeze_replay_each_letter_once(seed):
    shop = Shop(partitions=3)
    simulation = WorkerSimulation(shop.app, seed)
    rng, cluster = simulation.random, simulation.cluster
    letters = AppLetters(MemoryAdmin(cluster), shop.app.name, shop.app.topology())
    try:
        for number in range(12):
            order = b'{"user":"u%d","price":%d}' % (number % 4, number)
            simulation.write("orders", (b"o%d" % number, order, cluster.clock.now_ms(), None, None))
        for broken in STEPS, ["taxed", "mail"], ["spent"], []:
            shop.broken = set(broken)
            simulation.start_workers(2)
            simulation.wait_for_group()
            for letter in letters.read() * 2:
                simulation.plan(rng.uniform(0, 5), partial(letters.ask, [letter], "waiting"))
            simulation.fail_next_commit()
            simulation.disturb(6, 4)
            simulation.start_workers(1)
            simulation.settle(5)
            while any(letter.state == "waiting" for letter in letters.read()):
                assert cluster.clock.now_s < 5_000
                simulation.settle(5)
        assert {letter.state for letter in letters.read()} == {"replayed"}
        assert sorted(int(one.value()) for one in cluster.read("out")) == list(range(0, 24, 2))
        assert sorted(int(one.value()) for one in cluster.read("mails")) == list(range(12))
        assert [shop.seen.local[f"o{number}"] for number in range(12)] == [1] * 12
        assert sum(shop.spent.local[f"u{number}"] for number in range(4)) == 132
    finally:
        simulation.close()


def test_a_task_that_starts_reads_the_log_to_its_end_before_it_replays():
    shop = Shop()
    with shop.app.test() as t:
        shop.broken = {"seen"}
        t.send(shop.orders, Order("ada", 5), key="o1")
        shop.broken = set()
        worker, session = t._worker, t._worker.session
        AppLetters(worker.admin, shop.app.name, worker.topology).ask(t.dead_letters(), "waiting")
        session.scheduler.catch_up(worker.cluster.topics)
        worker.work(0)
        worker.commit()
        assert t.table(shop.seen)["o1"] == 1
        session.committer.roll_back()  # New tasks, and the outcome is not read yet.
        session.scheduler.poll(worker.running().values())
        session.scheduler.run(worker.running().values, worker.commit)
        worker.run()
        assert t.table(shop.seen)["o1"] == 1


def test_a_dropped_letter_is_never_replayed():
    shop = Shop()
    with shop.app.test() as t:
        shop.broken = {"seen"}
        t.send(shop.orders, Order("ada", 5), key="o1")
        shop.broken = set()
        [letter] = t.drop(*t.dead_letters(step="seen"))
        assert [one.state for one in t.replay(letter)] == ["dropped"]
        assert t.table(shop.seen).get("o1") is None
        with pytest.raises(ConfigError, match="not a dead letter"):
            t.replay([letter])


def edited(letter, *, without=(), **fields):
    gone = {*without, *(PREFIX + name for name in fields)}
    headers = [one for one in letter.record.headers if one[0] not in gone]
    headers += [(PREFIX + name, text.encode()) for name, text in fields.items()]
    return replace(letter, record=replace(letter.record, headers=tuple(headers)))


FIRST, SECOND = (INPUT_HEADER, PREFIX + "timestamp"), (INPUT_HEADER,)


@pytest.mark.parametrize(
    ("step", "without", "fields", "reason"),
    [
        ("seen", FIRST, {}, ""),
        ("price", SECOND, {}, ""),
        ("taxed", SECOND, {}, ""),
        ("taxed", FIRST, {}, "which form its key"),
        ("spent", SECOND, {}, "was not kept"),
        ("seen", (), {"step": "gone"}, "no step gone"),
        ("seen", SECOND, {"topic": "gone"}, "does not read gone-0"),
        ("seen", SECOND, {"partition": "7"}, "does not read orders-7"),
        ("seen", SECOND, {"offset": ""}, "does not name its source"),
        ("price", SECOND, {"exception": "RecordTooLargeError"}, "may have emitted"),
    ],
)
def test_letters_of_other_releases_and_other_code(step, without, fields, reason):
    shop = Shop()
    with shop.app.test() as t:
        shop.broken = {step}
        t.send(shop.orders, Order("ada", 5), key="o1")
        shop.broken = set()
        [letter] = t.replay(edited(*t.dead_letters(), without=without, **fields))
        assert letter.state == ("refused" if reason else "replayed")
        assert reason in letter.note
        assert len(t.dead_letters()) == bool(reason)
        t.replay(*t.dead_letters())  # A refusal is not final.
        assert (t.table(shop.seen)["o1"], t.table(shop.spent)["ada"]) == (1, 10)


def test_a_letter_of_another_version_is_refused():
    shop = Shop()
    with shop.app.test() as t:
        shop.broken = {"seen"}
        t.send(shop.orders, Order("ada", 5), key="o1")
        [letter] = t.dead_letters()
        other = letter.field("input").replace('"shop"', '"shop.v2"')
        assert "shop.v2 wrote it" in t.replay(edited(letter, input=other))[0].note


def test_a_record_that_could_not_be_decoded_goes_to_all_its_steps():
    app, broken = fl.App("a", on_error=fl.dlq()), [True]

    def time_of(number: int) -> int:
        assert not broken
        return 1_767_225_600_000 + number

    numbers = app.topic("numbers", key=str, value=int, ts=time_of)
    out = app.topic("out", key=str, value=int)
    app.stream(numbers, to=out, name="one")(lambda n: n)
    app.stream(numbers, to=out, name="two")(lambda n: n + 1)
    with app.test() as t:
        t.send(numbers, 1, key="k")
        t.replay(*t.dead_letters())
        broken.clear()
        t.replay(*t.dead_letters())
        assert [(r.value, r.timestamp % 10) for r in t.read(out)] == [(1, 1), (2, 1)]


def test_only_the_failed_result_of_a_generator_is_replayed_and_never_its_earlier_results():
    app, bad = fl.App("a", on_error=fl.dlq()), {"b", "!"}
    lines, out = app.topic("lines", value=str), app.topic("out", value=str)

    @app.stream(lines)
    def words(line: str) -> Iterator[str]:
        for word in line.split():
            assert not (word == "!" and bad)
            yield word

    @app.stream(words, to=out)
    def upper(word: str) -> str:
        assert word not in bad
        return word.upper()

    with app.test() as t:
        for line in "a b c", "d ! e", "! f":
            t.send(lines, line)
        bad.clear()
        assert [r.value for r in t.read(out)] == ["A", "C", "D"]
        letters = t.replay(*t.dead_letters())
        assert [one.state for one in letters] == ["replayed", "refused", "replayed"]
        assert "already" in letters[1].note
        assert [r.value for r in t.read(out)] == ["B", "!", "F"]


def test_windows():
    app, broken = fl.App("a", on_error=fl.dlq()), {"fold", "report"}
    numbers, out = app.topic("numbers", key=str, value=int), app.topic("out", value=int)

    @app.table(numbers, window=fl.tumbling("1m", grace="0s"), emit="close")
    def sums(total: int, number: int) -> int:
        assert number < 10 or "fold" not in broken
        return total + number

    @app.stream(sums)
    def report(total: int, ctx: fl.Ctx) -> None:
        assert "report" not in broken
        ctx.send(out, total)

    with app.test() as t:
        for number, at_ms in (1, 0), (10, 1), (2, 60_000), (20, 60_001):
            t.send(numbers, number, key="k", timestamp=t.now_ms + at_ms)
        broken.clear()
        closed, still_open = t.replay(*t.dead_letters(step="sums"))
        assert (closed.state, closed.note) == ("refused", "its window in sums has closed")
        assert (still_open.state, still_open.note) == ("replayed", "")
        assert [one.origin for one in t.replay(*t.dead_letters(step="report"))] == [None]
        t.send(numbers, 3, key="k", timestamp=t.now_ms + 120_000)
        assert [r.value for r in t.read(out)] == [1, 22]


def test_a_step_with_state_and_a_key_function():
    app, broken = fl.App("a", on_error=fl.dlq()), {"by", "step"}
    numbers, out = app.topic("numbers", value=int), app.topic("out", key=str, value=int)

    def parity(number: int) -> str:
        assert number != 1 or "by" not in broken
        return str(number % 2)

    @app.stream(numbers.group_by(parity, name="parity"), to=out)
    def running(number: int, total: fl.State[int]) -> int:
        total.value = (total.value or 0) + number
        assert number != 3 or "step" not in broken
        return total.value

    with app.test(partitions=4) as t:
        for number in 1, 3, 5:
            t.send(numbers, number)
        broken.clear()
        for letter in t.dead_letters():
            t.replay(letter)
        assert [r.value for r in t.read(out)][::2] == [5, 9]


def test_a_replay_that_fails_does_not_stop_the_app_whatever_the_policy_is_now():
    app = fl.App("a")
    numbers = app.topic("numbers", value=int)
    app.stream(numbers, name="lenient", on_error=fl.dlq())(lambda n: 1 // n)
    app.stream(numbers.filter(bool), name="other")(lambda n: None)
    with app.test() as t:
        t.send(numbers, 0)
        app.topology().sub_topologies[0].sources[0].node.children[0].on_error = "stop"
        assert "failed again" in t.replay(*t.dead_letters())[0].note
        assert len(t.dead_letters()) == 1


def test_a_record_that_its_topic_refused_does_not_go_to_the_other_steps_again():
    app, seen = fl.App("a", on_error=fl.dlq()), []
    lines = app.topic("lines", value=str)
    app.stream(lines, name="other")(lambda line: seen.append(line))
    lines.to(app.topic("small", value=str, config={"max.message.bytes": "200"}))
    with app.test() as t:
        t.send(lines, "x" * 1000)
        assert [one.state for one in t.replay(*t.dead_letters())] == ["refused"]
        assert len(seen) == 1


def test_a_delete_is_replayed_as_a_delete():
    app, broken = fl.App("a", on_error=fl.dlq()), [True]
    names, out = app.topic("names", key=str, value=str), app.topic("out", key=str, value=str)

    @app.stream(names, to=out)
    def describe(name: str | None) -> str:
        assert not broken
        return name or "gone"

    with app.test() as t:
        t.send(names, None, key="k")
        t.replay(*t.dead_letters())
        broken.clear()
        t.replay(*t.dead_letters())
        assert [(r.key, r.value) for r in t.read(out)] == [("k", "gone")]


@pytest.mark.parametrize("kind", ["batch", "async batch", "threads"])
def test_letters_of_batches_and_threads_are_replayed_once(kind):
    app, broken = fl.App("shop", on_error=fl.dlq()), {2}
    numbers = app.topic("numbers", value=int)
    seen = numbers.count(name="seen")

    def double(number: int) -> int:
        if number in broken:
            raise ValueError("broken")
        return 2 * number

    def batch(rows: fl.Batch[int]) -> list[int]:
        return [double(row) for row in rows]

    async def async_batch(rows: fl.Batch[int]) -> list[int]:
        return batch(rows)

    function = {"batch": batch, "async batch": async_batch, "threads": double}[kind]
    options = {"concurrency": 3} if kind == "threads" else {"batch": 10}
    app.stream(numbers, to="out", name="double", **options)(function)
    with app.test() as t:
        with t.backlog():
            for number in 1, 2, 3:
                t.send(numbers, number, key="a")
        assert b"2" in [letter.value for letter in t.dead_letters()]
        t.replay(*t.dead_letters())  # It fails again.
        broken.clear()
        letters = t.dead_letters()
        assert {one.state for one in t.replay(*letters)} == {"replayed"}
        t.restart()
        t.replay(*letters)
        assert sorted(one.value for one in t.read("out")) == [2, 4, 6]
        assert (t.table(seen)["a"], t.dead_letters()) == (3, [])


@pytest.mark.parametrize("step", ["cause", "after"])
@pytest.mark.parametrize("kind", ["cron", "async cron", "timer", "wall timer"])
def test_letters_of_ticks_and_timers(kind, step):
    app, broken = fl.App("shop", on_error=fl.dlq()), {step}
    numbers = app.topic("numbers", value=int)

    def result(name, value):
        if name in broken:
            raise ValueError("broken")
        return value

    def fire(ctx: fl.Ctx) -> int:
        return result("cause", ctx.timestamp)

    async def fire_async(ctx: fl.Ctx) -> int:
        return fire(ctx)

    def remind(number: int, ctx: fl.Ctx, state: fl.State[int]) -> int | None:
        if number:
            ctx.timer("due", after="1h")

    if "cron" in kind:
        cause = app.cron("0 * * * *", name="cause")(fire if kind == "cron" else fire_async)
    else:
        cause = app.stream(numbers, name="cause")(remind)
        cause.on_timer("due", wall_clock="wall" in kind)(fire)

    @app.stream(cause, to="out")
    def after(at_ms: int) -> int:
        return result("after", at_ms)

    with app.test() as t:
        t.send(numbers, 1, key="a")
        due_ms = t.now_ms + (0 if "wall" in kind else 3_600_000)
        t.advance("90m")
        t.send(numbers, 0, key="b")
        [letter] = t.dead_letters()
        broken.clear()
        [outcome] = t.replay(letter)
        t.replay(letter)
        if "timer" in kind and step == "cause":
            assert (outcome.state, t.read("out")) == ("refused", [])
            assert "a timer" in outcome.note
        else:
            assert (outcome.state, [one.value for one in t.read("out")]) == ("replayed", [due_ms])
