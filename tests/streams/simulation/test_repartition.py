"""`flowlog app repartition` and grown topics, on simulated workers."""

import json
from collections import defaultdict
from contextlib import closing, suppress
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.errors import FlowlogError
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.partitioner import partition_by_crc32, partition_of
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.testing.workers import WorkerSimulation
from tests.streams.simulation import commands, runs
from tests.streams.simulation.shop import Shop
from tests.streams.simulation.test_kills import dies, step_count

KEYS = [f"k{number}" for number in range(12)]


def seeds(thorough, slow):
    marks = [pytest.mark.thorough] * thorough + [pytest.mark.slow] * slow
    return [pytest.param(seed, marks=mark) for seed, mark in enumerate(marks)]


def append(seen: list[int], number: int) -> list[int]:
    return [*seen, number]


def key_of(number: int) -> str:
    return KEYS[number % len(KEYS)]


def lists(version=1, *, later=False, failing=(), partitions=2, **options):
    """Each key's numbers in their order."""
    app = fl.App("a", version=version, partitions=partitions, on_error=fl.dlq())

    @app.stream(app.topic("in", key=str, value=int))
    def checked(number: int) -> int:
        assert number not in failing
        return number

    app.table(checked, name="seen", **options)(append)
    if later:
        app.table(checked, name="later", backfill=True)(append)
    return app


@dataclass
class Add:
    number: int


@dataclass
class Added:
    number: int


def ledger(version=1, *, later=False):
    """The same lists, from the events of an aggregate."""
    app = fl.App("a", version=version, partitions=2)
    sums = app.aggregate("sums", state=int)

    @sums.command
    def add(total: int, command: Add) -> Added:
        return Added(command.number)

    @sums.event
    def added(total: int, event: Added) -> int:
        return total + event.number

    def note(seen: list[int], event: Added) -> list[int]:
        return [*seen, event.number]

    app.table(sums.events, name="seen")(note)
    if later:
        app.table(sums.events, name="later", backfill=True)(note)
    return app


class Story:
    def __init__(self, app, seed=0):
        self.app, self.simulation = app, WorkerSimulation(app, seed)
        self.cluster, self.close = self.simulation.cluster, self.simulation.close
        self.topics = next(iter(app.topology().aggregate_topics()), ("in",))
        self.expected, self.number = defaultdict(list), 0

    def send(self, count, place=partition_of, time_ms=None):
        """One record for each key, from a producer that knows of so many partitions."""
        for key in KEYS:
            value = b"%d" % self.number
            if self.topics[0] != "in":
                value = self.app.topics[self.topics[0]].value_serde.encode(Add(self.number))
            row = key.encode(), value, time_ms or self.cluster.clock.now_ms(), None, None
            self.simulation.write(self.topics[0], row, place(row[0], count))
            self.expected[key].append(self.number)
            self.number += 1

    def settle(self):
        self.simulation.start_workers(2)
        self.simulation.settle()

    def stop(self):
        self.simulation.stop_workers()
        self.simulation.run_for(6)

    def run(self, command, **options):
        return self.simulation.finish(self.simulation.command(command, **options))

    def grow(self, count):
        for topic in self.topics:
            self.simulation.admin.add_partitions(topic, count)

    def repartition(self, count):
        self.stop()
        self.run(commands.repartition(self.app, count))

    def deploy(self, app):
        self.stop()
        self.app = app
        self.simulation.add_version(app)

    def check(self, count, table="seen", place=partition_of):
        """The changelog and the stores have each key once, in its partition."""
        self.settle()
        records = self.cluster.read(f"{self.app.topology().app}-{table}-changelog")
        rows = {(x.partition(), x.key()): x.value() for x in records if x.key() != INPUTS_KEY}
        wanted = {(place(k.encode(), count), k.encode()): v for k, v in self.expected.items()}
        assert {at: json.loads(value) for at, value in rows.items() if value} == wanted
        tasks = [task for one in self.simulation.sessions() for task in one.tasks.running.values()]
        stores = [(task.partition, task.stores[table]) for task in tasks if table in task.stores]
        assert {(n, key) for n, store in stores for key, _ in store.scan(b"", None)} == set(wanted)


def started(app, seed=0, place=partition_of):
    story = Story(app, seed)
    story.send(2, place)
    story.settle()
    return closing(story)


@pytest.mark.parametrize("is_running", [False, True])
def test_a_table_behind_by_goes_on_when_its_input_grows(is_running):
    with started(lists(by=key_of)) as story:
        if not is_running:
            story.stop()
        story.grow(4)
        story.send(4)
        story.check(2)


def test_raising_partitions_in_the_code_names_the_command_that_does_it(caplog):
    with started(lists()) as story:
        story.deploy(lists(partitions=8))
        story.check(2)
        assert "in exists with 2. To run more tasks: flowlog app repartition APP 8" in caplog.text
        caplog.clear()
        story.repartition(8)
        story.check(8)
        assert "partitions=8" not in caplog.text


def test_a_reset_decides_the_waiting_commands_of_a_recreated_topic_once():
    with started(ledger()) as story:
        for _ in range(3):
            story.send(2)
        story.settle()
        story.stop()
        story.cluster.create_topic(
            story.topics.commands, 2, story.cluster.settings[story.topics.commands]
        )
        time_ms = story.cluster.clock.now_ms()
        story.send(2)
        story.check(2)
        story.stop()
        story.send(2, time_ms=time_ms)  # They had come before the others were decided.
        story.run(commands.reset(story.app))
        story.check(2)


@pytest.mark.parametrize("seed", seeds(1, 8))
@pytest.mark.parametrize("make", [lists, ledger])
def test_records_reach_their_state_in_order_now_and_in_each_later_recompute(make, seed):
    with started(make(), seed) as story:
        story.stop()
        story.send(2)
        story.grow(4)
        story.send(2)
        story.send(4)  # All have the same timestamp.
        story.repartition(4)
        story.check(4)
        story.send(2)
        story.check(4)
        story.repartition(8)
        story.send(4)
        story.check(8)
        if make is ledger:
            story.deploy(make(later=True))
            story.check(8, "later")
        story.app = make(2)
        story.run(commands.rebuild(story.simulation, story.app))
        story.send(4)
        story.check(8)
        story.stop()
        story.run(commands.reset(story.app, has_code=bool(seed % 2)))
        story.check(8)


def test_a_backfill_reads_the_old_partitions_first():
    with started(lists()) as story:
        story.repartition(4)
        story.settle()
        story.grow(4)
        story.send(4)
        story.check(4)
        story.deploy(lists(later=True))
        story.send(4)
        story.check(4, "later")


@pytest.mark.parametrize("make", [lists, ledger])
def test_a_reset_after_a_growth_keeps_each_key_together(make):
    with started(make()) as story:
        story.stop()
        story.grow(4)
        story.send(4)
        story.run(commands.reset(story.app, has_code=False))
        story.check(4)


@pytest.mark.thorough
@pytest.mark.parametrize("make", [lists, ledger])
def test_the_advice_works_after_a_growth_that_is_no_multiple(make):
    with started(make()) as story:
        story.stop()
        story.grow(3)
        story.send(3)
        with pytest.raises(FlowlogError) as caught:
            story.settle()
        assert caught.value.try_command == "flowlog app repartition APP 4"
        story.close()
        with pytest.raises(FlowlogError, match="multiple of 2"):
            story.repartition(3)
        story.repartition(4)
        story.check(4)


@pytest.mark.parametrize("seed", seeds(1, 8))
@pytest.mark.parametrize("count", [3, 4])
def test_an_aggregate_whose_topics_grow_while_it_runs_stops_and_loses_nothing(count, seed):
    with started(ledger(), seed) as story:
        story.grow(count)
        story.send(2)
        story.send(count)
        with pytest.raises(FlowlogError) as caught:
            story.simulation.run_for(10)
        assert caught.value.code == "PARTITIONS_CHANGED"
        story.close()
        story.repartition(4)
        story.check(4)
        story.stop()
        story.run(commands.reset(story.app))
        story.check(4)


@pytest.mark.thorough
def test_events_that_were_found_in_the_wrong_partition_are_recovered_as_advised():
    with started(ledger()) as story:
        story.stop()
        story.run(commands.reset(story.app))
        story.grow(4)
        with pytest.raises(FlowlogError) as caught:
            story.settle()
        assert caught.value.code == "EVENTS_BROKEN"
        story.close()
        story.repartition(4)
        story.run(commands.reset(story.app))
        story.check(4)


@pytest.mark.thorough
def test_records_in_flight_are_not_overtaken_by_later_ones_with_earlier_times():
    with started(lists(by=key_of)) as story:
        now_ms = story.cluster.clock.now_ms()
        story.send(2, time_ms=now_ms)
        while sum(x.key() is not None for x in story.cluster.read("a-seen-repartition")) < 24:
            story.simulation.run_for(0.01)
        story.close()
        story.send(2, time_ms=now_ms - 100)
        story.repartition(4)
        assert any(log.end_offset for log in story.cluster.topics["a-seen-repartition"][2:])
        story.check(4)


def test_a_worker_that_does_not_know_the_placement_commits_nothing():
    with started(lists(by=key_of)) as story:
        story.repartition(4)
        story.cluster.delete_topic("a.flowlog-placement")
        before = story.simulation.admin.commits("a")
        with suppress(ClientError):  # A real worker starts again.
            story.simulation.start_workers(1)
            story.simulation.run_for(3)
        assert story.simulation.admin.commits("a") == before


@pytest.mark.thorough
def test_letters_from_before_and_after_are_replayed_where_their_keys_are():
    failing = set(range(24))
    with started(lists(failing=failing)) as story:
        story.repartition(4)
        story.send(2)
        story.settle()
        failing.clear()
        letters = AppLetters(story.simulation.admin, "a", None)
        assert {letter.origin[0] for letter in letters.read()} == {"in"}
        letters.replay(list(letters.read()), 30)
        story.check(4)


@pytest.mark.thorough
def test_state_that_librdkafka_has_placed_moves_too():
    with started(lists(), place=partition_by_crc32) as story:
        story.repartition(4)
        story.send(2, partition_by_crc32)
        story.check(4, place=partition_by_crc32)


def test_a_refusal_changes_nothing_and_its_advice_works():
    with started(lists(), place=lambda key, count: 0) as story:
        with pytest.raises(FlowlogError, match="are running"):
            story.run(commands.repartition(story.app, 4))
        story.stop()
        before = story.cluster.change_count, story.cluster.partition_counts()
        with pytest.raises(FlowlogError, match="not the code"):
            story.run(commands.repartition(lists(later=True), 4))
        with pytest.raises(FlowlogError, match="neither by murmur2"):
            story.repartition(4)
        assert (story.cluster.change_count, story.cluster.partition_counts()) == before
        story.run(commands.reset(story.app))
        story.repartition(4)
        story.check(4)


@pytest.mark.parametrize(
    ("make", "remedy"),
    [
        pytest.param(lists, "again", marks=pytest.mark.thorough),
        pytest.param(lists, "reset", marks=pytest.mark.slow),
        pytest.param(ledger, "again", marks=pytest.mark.slow),
        pytest.param(ledger, "reset", marks=pytest.mark.slow),
    ],
)
def test_a_killed_repartitioning_keeps_workers_out_until_it_is_finished(make, remedy):
    def killed_at(step):
        with started(make(), step) as story:
            story.stop()
            story.send(2)
            has_died = dies(story, commands.repartition(story.app, 4), step)
            story.simulation.start_workers(1)
            story.simulation.run_for(3)
            if remedy == "reset":
                story.stop()
                story.run(commands.reset(story.app))
                counts = story.cluster.partition_counts()
                if len({counts[topic] for topic in story.topics}) == 1:  # Else a worker refuses.
                    story.settle()
            story.repartition(4)
            story.check(4)
            return has_died

    assert step_count(killed_at) >= 12


@pytest.mark.parametrize("seed", seeds(2, 15))
def test_sources_joined_tables_and_sinks_stay_right_under_traffic(seed):
    with Shop(seed, failing={2}) as shop:
        simulation = shop.simulation
        shop.settle(2)
        shop.sell(120, within_s=6)
        for count in 4, 8:
            simulation.run_for(simulation.random.uniform(0.5, 2))
            simulation.stop_workers()
            simulation.run_for(6)
            shop.run(commands.repartition(shop.app, count))
            simulation.start_workers(2)
        shop.settle()
        shop.rates.rows += list(shop.rates.rows)
        shop.run(commands.rebuild(simulation, shop.version(2)))
        shop.settle()
        shop.check_ledger(without={2})
        for user in dict(shop.orders.rows):
            own = [cents for key, cents in shop.ledger.rows if key == user]
            assert own == sorted(own)
        assert dict(shop.totals.rows) == shop.check_totals("shop.v2", without={2})


@pytest.mark.parametrize("seed", seeds(4, 76))
def test_random_apps_give_the_same_results(seed):
    outcome = runs.run(seed, runs.repartition)
    assert not outcome.differences, str(outcome)


@pytest.mark.thorough
def test_a_routed_table_is_loaded_although_its_routers_send_nothing_more():
    """In this seed the table's task moves, and an async step waits for it."""
    assert not runs.run(67, runs.repartition).differences


def test_running_it_again_is_no_error_while_an_aggregate_has_yet_to_read_its_old_partitions():
    with started(ledger()) as story:
        story.repartition(4)
        story.repartition(4)
        with pytest.raises(FlowlogError, match="is not complete"):
            story.repartition(8)
        story.check(4)
