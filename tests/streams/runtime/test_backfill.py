"""Tables that are added with `backfill=True`, on workers in memory."""

import json
import logging
import random
from collections import Counter
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.client.offsets import Partition
from flowlog.errors import ConfigError
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.planning.change_plan import doubts, problems
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.ports import CommitRefusedError
from flowlog.streams.runtime.memory.disk import Disk
from flowlog.streams.runtime.memory.worker import MemoryWorker
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.log import Transaction
from flowlog.streams.transports.memory.machine import Killed
from tests.streams.simulation.commands import repartition

pytestmark = pytest.mark.thorough

KEYS = "abcde"
PARTITIONS = 2


class World:
    """A cluster, and the workers of one version of an app at a time."""

    def __init__(self, seed=0, *, is_incremental=True):
        self.random = random.Random(seed)
        self.cluster = MemoryCluster(is_incremental=is_incremental)
        self.workers = []
        self.fault_rate = 0.0
        self.on_step = lambda: None

    def deploy(self, app, count=1):
        for worker in self.workers:
            worker.stop()
        self.app = app
        prepare_topics(MemoryAdmin(self.cluster), app.topology(), partitions=PARTITIONS)
        self.workers = [self._worker(Disk()) for _ in range(count)]

    def write(self, topic, key, value):
        raw = value if isinstance(value, bytes) else json.dumps(value).encode()
        self.cluster.clock.advance(0.002)
        self.cluster.write(topic, (key.encode(), raw, self.cluster.clock.now_ms(), None, None))

    def step(self, count=1):
        for _ in range(count):
            self.cluster.clock.advance(0.2)
            for at, worker in enumerate(self.workers):
                worker.step()
                if not worker.machine.is_dead and self.random.random() < self.fault_rate / 4:
                    worker.stop()
                    self.workers[at] = self._worker(worker.disk)
                elif worker.machine.is_dead:
                    self.workers[at] = self._worker(self.random.choice([worker.disk, Disk()]))
                    self.cluster.group(self.app.name).leave(worker.member)
            self.on_step()

    def settle(self):
        self.fault_rate = 0.0
        for _ in range(400):
            self.step()
            tasks = self.tasks()
            count = PARTITIONS * len(self.app.topology().sub_topologies)
            is_busy = (t.holds.is_filling or t.is_dirty or not t.inputs.is_idle for t in tasks)
            if len(tasks) == count and not any(is_busy) and not self._has_unread():
                return
        raise AssertionError("the app does not come to rest")

    def tasks(self):
        return [t for w in self.workers if w.session for t in w.session.tasks.running.values()]

    def served(self, table):
        """The rows that a query would get."""
        _, node = self.app.topology().store(table)
        return {
            key.decode(): json.loads(node.stored_value(stored)[1])
            for task in self.tasks()
            if table in task.stores and task.serves(table)
            for key, stored in task.stores[table].scan(b"", None)
        }

    def values(self, topic):
        return [one.value() for one in self.cluster.read(topic)]

    def positions(self):
        return MemoryAdmin(self.cluster, None).positions(self.app.name)

    def _has_unread(self):
        return any(
            message.key() is not None
            for task in self.tasks()
            for topic, offset in task.committed_offsets.items()
            for message in self.cluster.log(topic, task.partition).read(offset)[0]
        )

    def _worker(self, disk):
        worker = MemoryWorker(self.app, self.cluster, disk)
        worker.machine.fetch_limit = lambda limit: min(limit, self.random.randint(1, 8))

        def at(point):
            if worker.session is None or self.random.random() >= self.fault_rate:
                return
            if point == "flushed" and self.random.random() < 0.5:
                raise CommitRefusedError("fenced")
            worker.member = worker.session.context.input.member
            worker.kill()
            raise Killed

        worker.machine.at = at
        return worker


def shop(*tables, backfill=True, **options):
    """The first version has none of the `tables`."""
    app = fl.App("shop", **options)
    numbers = app.topic("numbers", value=int)
    numbers.count(name="seen")

    @app.stream(numbers, to=app.topic("doubles", value=int))
    def double(number: int) -> int:
        return 2 * number

    def collect(all_of: list[int], number: int) -> list[int]:
        return [*all_of, number]

    if "counts" in tables:
        numbers.count(name="counts", backfill=backfill)
    if "lists" in tables:
        app.table(double.filter(bool, name="some"), name="lists", backfill=backfill)(collect)
    if "by-rest" in tables:
        app.table(numbers, by=lambda n: n % 3, key=int, name="by-rest", backfill=backfill)(collect)
    return app


class Shop(World):
    def __init__(self, *arguments, count=60, **options):
        super().__init__(*arguments, **options)
        self.numbers = []
        self.deploy(shop())
        self.add(count)
        self.settle()

    def add(self, count):
        for _ in range(count):
            self.numbers.append((self.random.choice(KEYS), len(self.numbers) + 1))
            self.write("numbers", *self.numbers[-1])

    def counts(self):
        return Counter(key for key, _ in self.numbers)

    def lists(self):
        return {key: [2 * n for k, n in self.numbers if k == key] for key in self.counts()}

    def by_rest(self):
        return {str(rest): [n for _, n in self.numbers if n % 3 == rest] for rest in range(3)}


def seeds(count):
    """CI runs at most twelve seeds."""
    return [pytest.param(n, marks=pytest.mark.slow if n >= 12 else ()) for n in range(count)]


@pytest.mark.matrix
@pytest.mark.parametrize("seed", seeds(40))
def test_new_tables_get_each_record_once_through_faults_and_nothing_else_does(seed):
    world = Shop(seed, is_incremental=seed % 2 == 0)
    earlier, earlier_by_rest = world.counts(), world.by_rest()

    def no_query_sees_a_part():
        assert all(count >= earlier[key] for key, count in world.served("counts").items())
        for rest, numbers in world.served("by-rest").items():
            assert set(numbers) >= set(earlier_by_rest[rest])

    world.deploy(shop("counts", "lists", "by-rest"), count=2)
    world.fault_rate, world.on_step = 0.04, no_query_sees_a_part
    for _ in range(25):
        world.add(1)
        world.step()
    world.settle()
    assert world.served("counts") == world.served("seen") == world.counts()
    assert world.served("lists") == world.lists()
    assert {key: sorted(one) for key, one in world.served("by-rest").items()} == world.by_rest()
    assert sorted(map(int, world.values("doubles"))) == [2 * n for _, n in world.numbers]
    assert not any(one.backfills for one in world.positions().values())


def test_a_fold_behind_a_new_key_gets_the_earlier_records_in_the_order_of_time():
    world = Shop(count=200)
    world.deploy(shop("by-rest"))
    world.add(10)
    world.settle()
    assert world.served("by-rest") == world.by_rest()


def begun(*tables):
    world = Shop(count=200)
    world.deploy(shop(*tables))
    for _ in range(100):
        world.step()
        if any(one.offset for one in world.positions()["numbers", 0].backfills):
            return world
    raise AssertionError("no commit in the middle of the backfill")


def test_it_commits_as_it_goes_while_the_offsets_stay_and_other_tables_answer():
    world = begun("counts")
    earlier = world.counts()
    world.add(5)
    world.step(2)
    position = world.positions()["numbers", 0]
    [backfill] = position.backfills
    assert 0 < backfill.offset < backfill.end_offset == position.offset
    assert "a" not in world.served("counts")
    assert world.served("seen")["a"] == earlier["a"]


def test_a_second_table_may_be_added_in_the_middle():
    world = begun("counts")
    world.deploy(shop("counts", "lists"))
    world.add(5)
    world.settle()
    assert (world.served("counts"), world.served("lists")) == (world.counts(), world.lists())


def test_the_flag_may_go_when_the_table_is_complete_and_not_before():
    world = begun("counts")
    world.deploy(shop("counts", backfill=False))
    with pytest.raises(StateError, match="backfill of counts from numbers is not complete"):
        world.settle()
    world.deploy(shop("counts"))
    world.settle()
    world.deploy(shop("counts", backfill=False))
    world.settle()
    assert world.served("counts") == world.counts()


def test_the_earlier_code_can_go_on_and_the_half_table_is_refused_afterwards():
    world = begun("counts")
    world.deploy(shop())
    world.add(5)
    world.settle()
    assert world.served("seen") == world.counts()
    world.deploy(shop("counts"))
    with pytest.raises(StateError, match="rows of an earlier run"):
        world.settle()
    world.cluster.delete_topic("shop-counts-changelog")
    world.deploy(shop("counts"))
    world.settle()
    assert world.served("counts") == world.counts()


def test_a_new_app_reads_nothing_twice(monkeypatch):
    monkeypatch.setattr("flowlog.streams.runtime.jobs.backfill.BackfillJob._assign", None)
    app = fl.App("shop")
    numbers = app.topic("numbers", value=int)
    counts = numbers.count(name="counts", backfill=True)
    rests = by_rest(numbers).count(name="rests", backfill=True)
    with app.test(partitions=2) as t:
        assert t.table(rests).get(1) is None
        t.send(numbers, 4, key="a")
        t.crash()
        t.restart(wipe_state=True)
        assert (t.table(counts).get("a"), t.table(rests).get(1)) == (1, 1)


def test_aborted_records_stay_out_and_deleted_ones_are_reported(caplog):
    world = World()
    world.deploy(shop())
    for number in range(5):
        world.write("numbers", "a", number)
    aborted = Transaction(world.cluster.clock.now_s)
    partition = world.cluster.write("numbers", (b"a", b"9", 5, None, None), -1, aborted).partition()
    world.cluster.end_transaction(aborted, is_aborted=True)
    world.settle()
    world.step(50)  # An idle task commits the offset after the marker.
    world.cluster.log("numbers", partition).start_offset = 2
    world.deploy(shop("counts", accept_missing_input=["numbers"]))
    with caplog.at_level(logging.WARNING):
        world.settle()
    assert world.served("counts") == {"a": 3}
    assert caplog.text.count(f"offsets 0 to 1 of numbers-{partition} are deleted") == 1


def test_each_record_that_the_table_lacks_is_a_letter_and_old_steps_send_nothing():
    def tell(ctx, number):
        ctx.send("told", number)

    def version(*, has_table):
        app = fl.App("shop", on_error=fl.dlq("letters"))
        app.topic("told", value=int)

        @app.stream(app.topic("numbers", value=int), to=app.topic("shares", value=int))
        def share(number: int, ctx: fl.Ctx) -> int:
            tell(ctx, number)
            return 12 // number

        def total(before: int, number: int) -> int:
            return before + 12 // (number - 12)

        if has_table:
            app.table(share, backfill=True)(total)
        return app

    world = World()
    world.deploy(version(has_table=False))
    for value in b"text", 0, 1, 2:
        world.write("numbers", "a", value)
    world.settle()
    world.deploy(version(has_table=True))
    world.settle()
    assert world.served("total") == {"a": -2}
    assert sorted(world.values("letters")) == [b"0", b"0", b"1", b"text", b"text"]
    assert sorted(world.values("told")) == [b"1", b"2"]


def picky(refused, place, *, has_tables=True, rekeys=True, backfill=True):
    """Some numbers fail: when they are read, in a step, or in a step after an aggregate."""
    app = fl.App("shop", on_error=fl.dlq(), accept_missing_input=["numbers"])

    def check(number: int) -> int:
        if number in refused:
            raise ValueError(number)
        return number

    def add(total: int, command: Add) -> Added:
        return Added(command.number)

    def added(total: int, event: Added) -> int:
        return total + event.number

    def number_of(event: Added) -> int:
        return check(event.number)

    def total(before: int, number: int) -> int:
        return before + number

    if place == "events":
        totals = app.aggregate("totals", state=int)
        totals.command(add)
        totals.event(added)
        numbers = app.stream(totals.events)(number_of)
    elif place == "step":
        numbers = app.stream(app.topic("numbers", value=int))(check)
    else:
        serde = fl.serde(int, encode=lambda n: b"%d" % n, decode=lambda raw: check(int(raw)))
        numbers = app.topic("numbers", value=serde)
    app.table(numbers.to("copies"), name="old")(total)
    if has_tables:
        app.table(numbers, name="new", backfill=backfill)(total)
    if has_tables and rekeys:
        app.table(numbers, by=lambda _: "a", name="rekeyed", backfill=backfill)(total)
    return app


def replay_all(world):
    letters = AppLetters(MemoryAdmin(world.cluster), "shop", None)
    letters.replay(found := [one for one in letters.read() if not one.is_settled], 0)
    world.step(25)
    return len(found), [
        world.served(one)["a"]
        for one in ("old", "new", "rekeyed")
        if world.app.topology().store(one)
    ]


@pytest.mark.parametrize("place", ["source", "step", "events"])
def test_replays_give_each_table_each_record_once(place):
    def send(*numbers):
        for number in numbers:
            if place == "events":
                world.write("shop-totals-commands", "a", {"type": "Add", "number": number})
            else:
                world.write("numbers", "a", number)
        world.settle()

    world = World()
    world.deploy(picky({10, 100}, place, has_tables=False))
    send(1, 10, 100, 1_000)
    world.deploy(picky({100, 1_000, 10_000}, place))
    send(10_000)
    assert replay_all(world) == (5, [1_011, 11, 11])
    world.deploy(picky((), place, backfill=False))
    assert replay_all(world) == (4, [11_111] * 3)
    assert sum(map(int, world.values("copies"))) == 11_111


@pytest.mark.parametrize("is_grown_first", [False, True])
def test_replays_after_a_backfill_stay_right_in_a_repartitioned_app(is_grown_first):
    def grow():
        world.deploy(world.app, count=0)
        repartition(world.app, 4)(MemoryAdmin(world.cluster))

    def run(app):
        for worker in world.workers:
            worker.stop()
        world.app = app
        world.workers = [world._worker(Disk())]
        world.step(40)

    world = World()
    world.deploy(picky({10}, "source", has_tables=False))
    for number in 1, 10, 100:
        world.write("numbers", "a", number)
    world.settle()
    if is_grown_first:
        grow()
    rekeys = not is_grown_first  # A repartitioned app refuses to backfill a fold behind `by`.
    run(picky({100}, "source", rekeys=rekeys))
    if not is_grown_first:
        grow()
    run(picky((), "source", rekeys=rekeys))
    assert replay_all(world) == (2, [111] * (2 + rekeys))


def test_the_letter_of_an_expired_record_reaches_the_new_table():
    world = World()
    world.deploy(picky({10}, "step", has_tables=False))
    for number in 10, 1:
        world.write("numbers", "a", number)
    world.settle()
    world.cluster.log("numbers", 0).start_offset = 1
    world.deploy(picky((), "step"))
    assert replay_all(world) == (1, [11] * 3)


# Aggregates


@dataclass
class Add:
    number: int


@dataclass
class Added:
    number: int


@dataclass
class Grown:
    by: int


def sums(*, is_later, has_sink=False):
    """The later version has two projections, and another class of events."""
    app = fl.App("sums")
    totals = app.aggregate("totals", state=int)
    event_type = Grown if is_later else Added

    def number_of(event):
        return event.by if is_later else event.number

    @totals.command
    def add(total: int, command: Add) -> event_type:
        return event_type(command.number)

    @totals.event
    def added(total: int, event: event_type) -> int:
        return total + number_of(event)

    @app.stream(totals.events, to=app.topic("notes", value=int))
    def note(event: event_type) -> int:
        return number_of(event)

    def collect(all_of: list[int], event: Grown) -> list[int]:
        return [*all_of, event.by]

    def upcast(old: Added) -> Grown:
        return Grown(old.number)

    totals.events.count(name="seen")
    if has_sink:
        totals.events.to(fl.io.http("http://127.0.0.1/unused"), name="out", backfill=True)
    if is_later:
        totals.upcast(upcast)
        app.table(totals.events, name="lists", backfill=True)(collect)
        app.table(totals.events, by=lambda e: e.by % 3, key=int, name="by", backfill=True)(collect)
    return app


@pytest.mark.matrix
@pytest.mark.parametrize("seed", seeds(40))
def test_a_projection_gets_each_event_once_and_before_any_new_command(seed):
    world, added = World(seed, is_incremental=seed % 2 == 0), []

    def add():
        added.append((world.random.choice(KEYS), len(added)))
        world.write("sums-totals-commands", added[-1][0], {"type": "Add", "number": added[-1][1]})

    world.deploy(sums(is_later=False))
    world.settle()
    for _ in range(12):  # It stops before it has read its last events back.
        for _ in range(5):
            add()
        world.step()
    world.deploy(sums(is_later=True), count=2)
    world.fault_rate = 0.04
    for _ in range(25):
        add()
        world.step()
    world.settle()
    assert world.served("lists") == {key: [n for k, n in added if k == key] for key, _ in added}
    assert sorted(n for some in world.served("by").values() for n in some) == [n for _, n in added]
    assert world.served("seen") == Counter(key for key, _ in added)
    assert sorted(map(int, world.values("notes"))) == [n for _, n in added]


def test_events_that_the_aggregate_has_not_applied_yet_count_once():
    world = World()
    world.deploy(sums(is_later=False))
    world.write("sums-totals-commands", "a", {"type": "Add", "number": 1})
    world.settle()
    world.deploy(sums(is_later=True))
    event = b"a", b'{"type":"Added","number":2}', 5, [("flowlog.version", b"2")], None
    world.cluster.write("sums-totals-events", event)
    world.settle()
    assert world.served("lists") == {"a": [1, 2]}


# Refusals


def by_rest(numbers):
    return numbers.by(lambda number: number % 3, name="rest", key=int)


def latest(state: int, number: int) -> int:
    return number


async def fetch(number: int) -> int:
    return number


def manage(number: int, ctx: fl.Ctx) -> int:
    ctx.send("numbers", number)
    return number


def shared_key(app, numbers):
    keyed = by_rest(numbers)
    keyed.count(name="old")
    return keyed


def through_state(app, numbers):
    keyed = by_rest(numbers)
    return app.stream(keyed.count(name="first"), name="changes")(abs_of)


def abs_of(number: int) -> int:
    return abs(number)


@pytest.mark.parametrize(
    ("source", "options", "said"),
    [
        (
            lambda app, n: by_rest(n.merge(app.topic("b", value=int))),
            {"ttl": "1m"},
            "several topics",
        ),
        (lambda app, numbers: app.stream(numbers)(fetch), {}, "fetch is async"),
        (lambda app, numbers: app.stream(numbers)(manage), {}, "manage sends"),
        (lambda app, numbers: by_rest(app.topics_matching("n.*x", value=int)), {}, "a pattern"),
        (lambda app, numbers: numbers.merge(app.topic("b", value=int)), {}, "order of time"),
        (through_state, {}, "pass first"),
        (shared_key, {}, "old reads the same repartition topic"),
    ],
)
def test_what_cannot_be_right_is_refused_with_the_remedy(source, options, said):
    app = fl.App("shop")
    app.table(source(app, app.topic("numbers", value=int)), backfill=True, **options)(latest)
    with pytest.raises(TopologyError, match=said) as refusal:
        app.topology()
    assert refusal.value.code == "CANNOT_BACKFILL"
    assert "flowlog app rebuild" in refusal.value.hint


def test_a_repartition_topic_that_was_read_before_is_refused():
    def version(*names):
        app = fl.App("shop")
        keyed = by_rest(app.topic("numbers", value=int))
        for name in names:
            keyed.count(name=name, backfill=True)
        return app

    world = World()
    world.deploy(version("first"))
    world.write("numbers", "a", 1)
    world.settle()
    world.deploy(version("first", "second"))
    with pytest.raises(StateError, match="second cannot be backfilled"):
        world.settle()


def test_a_test_can_deploy_the_code_that_adds_the_tables():
    before, after = shop(), shop("counts", "lists", "by-rest")
    with before.test(partitions=2) as t:
        for key, number in ("a", 1), ("b", 2), ("a", 4):
            t.send("numbers", number, key=key, timestamp=t.now_ms + number)
        t.deploy(after)
        t.send("numbers", 7, key="a", timestamp=t.now_ms + 7)
        t.restart(wipe_state=True)
        tables = [fl.Table(after, node) for _, node in after.topology().tables()]
        rows = {table.name: dict(t.table(table).items()) for table in tables}
        assert rows["counts"] == rows["seen"] == {"a": 3, "b": 1}
        assert rows["lists"] == {"a": [2, 8, 14], "b": [4]}
        assert rows["by-rest"] == {1: [1, 4, 7], 2: [2]}
        assert sorted(one.value for one in t.read("doubles")) == [2, 4, 8, 14]


def test_a_test_refuses_the_code_that_a_worker_would_refuse():
    renamed = fl.App("shop")
    renamed.topic("numbers", value=int).count(name="other")
    with shop().test() as t:
        t.send("numbers", 1, key="a")
        with pytest.raises(StateError, match="would be left behind"):
            t.deploy(renamed)
        other = fl.App("other")
        other.stream(other.topic("orders", value=int), name="same")(lambda cents: cents)
        with pytest.raises(ConfigError, match="does not have the state"):
            t.deploy(other)
        t.send("numbers", 2, key="a")
        assert [one.value for one in t.read("doubles")] == [2, 4]


@pytest.mark.parametrize("table", ["counts", "by-rest"])
def test_offsets_that_a_tool_has_set_do_not_skip_a_backfill_silently(table):
    topology = shop(table).topology()

    def inventory(offset, *topics):
        counts = dict.fromkeys(topics, 1)
        return Inventory("shop", {}, counts, (), (), {Partition("numbers", 0): offset})

    [refusal] = problems(topology, inventory(5))
    assert (refusal.code, table in str(refusal)) == ("CANNOT_BACKFILL", True)
    assert list(problems(topology, inventory(0))) == []
    existing = inventory(5, f"shop-{table}-changelog")
    assert list(problems(topology, existing)) == []
    assert any(f"backfill of {table}" in doubt for doubt in doubts(topology, existing))


# Windows and sinks


def timed(kind, *, is_rekeyed, has_table=True):
    app = fl.App("shop")
    numbers = app.topic("numbers", value=int, ts=lambda number: 10**12 + number * 1000)
    numbers.count(name="seen", window=fl.tumbling("10s"), emit="close").to("old")
    source = by_rest(numbers) if is_rekeyed and has_table else numbers
    if has_table and kind == "ttl":
        app.table(source, agg=fl.agg(n=fl.count()), name="new", ttl="8s", backfill=True).to("out")
    elif has_table:
        source.count(name="new", window=kind, emit="close", backfill=True).to("out")
    return app


WINDOWS = (
    fl.tumbling("10s"),
    "ttl",
    fl.session("2s"),
    fl.hopping("9s", every="3s"),
    fl.sliding("5s"),
)


@pytest.mark.matrix
@pytest.mark.parametrize("seed", seeds(20))
def test_backfilled_windows_equal_those_of_an_app_that_always_had_them(seed):
    kind, is_rekeyed, chosen = WINDOWS[seed % 5], seed % 4 >= 2, random.Random(seed)
    # Behind a new key, it depends on the other partitions whether a record is late.
    delays = (0,) if is_rekeyed else (0, 0, 0, 0, 30)
    records = [(chosen.choice(KEYS), n - chosen.choice(delays)) for n in range(120)]
    records += [(key, 121) for key in KEYS]

    def results(*, is_added):
        world = World(seed)
        world.deploy(timed(kind, is_rekeyed=is_rekeyed, has_table=not is_added))
        for record in records[:100]:
            world.write("numbers", *record)
        world.settle()
        world.deploy(timed(kind, is_rekeyed=is_rekeyed))
        for record in records[100:]:
            world.write("numbers", *record)
        world.fault_rate = 0.08 * is_added
        world.step(25)
        world.settle()
        world.step(20)
        old, new = ([(m.key(), m.value()) for m in world.cluster.read(t)] for t in ("old", "out"))
        return sorted(old), world.served("new") if kind == "ttl" else sorted(new)

    expected = results(is_added=False)
    assert all(expected)
    assert results(is_added=True) == expected


def with_sink(*, backfill=True):
    app = shop()
    odd = app.topics["numbers"].filter(lambda number: number % 2, name="odd")
    odd.to(fl.io.http("http://127.0.0.1/unused"), name="out", backfill=backfill)
    return app


@pytest.mark.matrix
@pytest.mark.parametrize("seed", seeds(8))
def test_a_new_sink_gets_each_earlier_result_once(seed):
    world = Shop(seed)
    for backfill in True, False, True:
        world.deploy(with_sink(backfill=backfill), count=2)
        world.fault_rate = 0.04
        world.add(5)
        world.step(12)
        world.settle()
    assert sorted(map(int, world.values("shop-out-sink"))) == [*range(1, 76, 2)]
    assert len(world.values("doubles")) == 75
    world.deploy(shop())
    world.settle()
    world.deploy(with_sink())
    with pytest.raises(StateError, match="has run without this sink"):
        world.settle()


def test_a_sink_that_has_results_is_not_backfilled():
    with with_sink(backfill=False).test() as t:
        t.send("numbers", 1, key="a")
        with pytest.raises(StateError, match="has had results already"):
            t.deploy(with_sink())


def test_a_new_sink_gets_the_earlier_events():
    world = World()
    for number in 1, 2:
        world.deploy(sums(is_later=False, has_sink=number == 2))
        world.write("sums-totals-commands", "a", {"type": "Add", "number": number})
        world.settle()
    assert [json.loads(one)["number"] for one in world.values("sums-out-sink")] == [1, 2]
    assert world.values("notes") == [b"1", b"2"]


def test_compacted_input_is_reported(caplog):
    world = Shop(count=3)
    world.cluster.settings["numbers"]["cleanup.policy"] = "compact"
    world.deploy(shop("counts", accept_missing_input=["numbers"]))
    world.settle()
    assert "is compacted, so the backfill of counts" in caplog.text
