"""The real reset, rebuild and connector loops, killed at each of their steps."""

from contextlib import suppress
from itertools import count
from typing import get_args

import pytest

from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.errors import StateError
from flowlog.streams.transports.memory.machine import Killed, Point
from tests.streams.simulation import commands
from tests.streams.simulation.mirror import Mirror
from tests.streams.simulation.shop import Shop
from tests.streams.simulation.till import Till

SEEDS = [
    pytest.param(0, marks=pytest.mark.thorough),
    *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12)),
]


def step_count(story):
    """Run the story with a death at its first step, its second and so on, until none is left."""
    return next(step for step in count(1) if not story(step)) - 1


def dies(shop, command, step):
    try:
        shop.run(command, dies_after=step)
    except Killed:
        return True
    return False


@pytest.mark.parametrize("seed", SEEDS)
def test_connectors_move_each_row_once_wherever_their_worker_dies(seed):
    struck = set()

    def story(step):
        with Shop(seed, failing={2}) as shop:
            points = []
            shop.simulation.dies_at = lambda point: points.append(point) or len(points) == step
            shop.sell(5)
            shop.settle(1 + seed % 2)
            shop.check_ledger(without={2})
            assert dict(shop.totals.rows) == shop.check_totals("shop", without={2})
            struck.update(points[step - 1 : step])
            return len(points) >= step

    assert step_count(story) > 50
    assert struck == set(get_args(Point))


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.slow) for n in range(2, 300))]
)
@pytest.mark.thorough
def test_connectors_and_a_rebuild_move_each_row_once_despite_random_faults(seed):
    with Shop(seed, failing={2, 33}) as shop:
        simulation = shop.simulation
        simulation.start_workers(2)
        shop.sell(30, within_s=10)
        simulation.disturb(10, fault_count=6)
        shop.settle()
        simulation.run_for(60 * (seed % 4 == 3))  # Sinks and tasks trim their topics.
        rebuild = simulation.command(commands.rebuild(simulation, shop.version(2)))
        simulation.run_for(0.5)
        shop.sell(20, within_s=8)
        simulation.disturb(8, fault_count=3)
        simulation.finish(rebuild)
        shop.settle()
        shop.check_ledger(without={2, 33})
        assert dict(shop.totals.rows) == shop.check_totals("shop.v2", without={2, 33})


def die_at(mirror, step):
    """Return the list that gets the points which the workers pass from now on."""
    points = []
    mirror.dies_at = lambda point: points.append(point) or len(points) == step
    return points


@pytest.mark.parametrize("seed", SEEDS)
def test_a_sinks_letters_are_replayed_once_wherever_its_worker_dies(seed):
    def story(step):
        with Mirror(seed, [name := ("journal", "copy")[seed % 2]]) as mirror:
            points = die_at(mirror, step)
            mirror.refuse(2, 3)
            mirror.work(a=1, b=2, c=3)
            mirror.refuse(3)
            mirror.ask_replay()
            mirror.work()
            assert mirror.replay() == ["replayed", "replayed"]
            assert mirror.sinks[name].values == [1, 2, 3]
            return len(points) >= step

    assert step_count(story) > 40


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_a_resync_deletes_only_vanished_keys_wherever_the_worker_dies(seed):
    def story(step):
        with Mirror(seed, ["copy"]) as mirror:
            mirror.work(a=1, b=2, c=3, d=4)
            mirror.upstream.rows = {"a": 1, "b": "bad", "e": 5}
            points = die_at(mirror, step)
            mirror.run(commands.resync_source(mirror.app, "rows"))
            mirror.work()
            assert mirror.sinks["copy"].table == {"a": 1, "b": 2, "e": 5}
            deleted = [one.key() for one in mirror.cluster.read("rows") if one.value() is None]
            assert sorted(deleted) == [b"c", b"d"]
            return len(points) >= step

    assert step_count(story) > 30


@pytest.mark.parametrize(
    "seed", [*SEEDS, *(pytest.param(n, marks=pytest.mark.slow) for n in range(12, 100))]
)
def test_resyncs_and_replays_converge_despite_random_faults(seed):
    with Mirror(seed, is_slow=True) as mirror:
        choose, numbers = mirror.random.choice, count(1)

        def change():
            mirror.upstream.change(**{choose("abcdef"): choose([None, *3 * [next(numbers)]])})

        mirror.refuse(*range(0, 100, 3))
        mirror.start_workers(2)
        for round_number in range(4):
            for _ in range(8):
                mirror.plan(mirror.random.uniform(0, 6), change)
            if round_number == 2:
                mirror.refuse()
            mirror.upstream.rows.pop(choose("abcdef"), None)
            mirror.command(commands.resync_source(mirror.app, "rows"))
            mirror.ask_replay()
            mirror.disturb(6, fault_count=4)
        mirror.work()
        mirror.replay()
        assert mirror.sinks["copy"].table == mirror.upstream.rows
        for name, topic in ("journal", "mirror-journal-sink"), ("archive", "rows"):
            written = sorted(int(x.value()) for x in mirror.cluster.read(topic) if x.value())
            assert mirror.sinks[name].values == written


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["rows", "copy"])
def test_a_killed_removal_has_removed_nothing_or_stops_the_connector(name):
    def story(step):
        with Mirror(0, ["copy"]) as mirror:
            mirror.work(a=1)
            mirror.stop()
            has_died = dies(mirror, remove := commands.remove_connector(mirror.app, name), step)
            mirror.exits = []
            mirror.upstream.change(b=2)
            mirror.start_workers(1)
            mirror.run_for(5)
            assert "it was removed" in str(mirror.exits) or mirror.sinks["copy"].values == [1, 2]
            mirror.stop()
            mirror.run(remove)
            assert not mirror.run(remove).resources
            return has_died

    assert step_count(story) >= 2


@pytest.mark.parametrize("has_code", [True, False])
@pytest.mark.parametrize("seed", SEEDS)
def test_after_a_killed_reset_no_record_counts_twice(seed, has_code):
    def story(step):
        with Shop(seed, failing={2, 5}) as shop:
            simulation, reset = shop.simulation, commands.reset(shop.app, has_code=has_code)
            shop.sell(8)
            shop.settle(2)
            simulation.stop_workers()
            simulation.run_for(5)
            shop.failing[1] = {5}
            has_died = dies(shop, reset, step)
            simulation.start_workers(1)
            simulation.run_for(3)
            if simulation.fault_counts["meets a reset"]:  # Its hint says to run the reset again.
                shop.run(reset)
            shop.settle()
            assert [one.value for one in shop.open_letters("shop")] == [b"5"]
            shop.failing[1] = set()
            shop.letters.replay(shop.open_letters("shop"), 30)
            shop.settle()
            assert dict(shop.totals.rows) == shop.check_totals("shop")
            return has_died

    assert step_count(story) >= 10


@pytest.mark.parametrize("remedy", ["again", "abort"])
@pytest.mark.parametrize("seed", SEEDS)
def test_after_a_killed_rebuild_each_result_and_letter_is_written_once(seed, remedy):
    def story(step):
        with Shop(seed, failing={2}) as shop:
            simulation, new = shop.simulation, shop.version(2)
            rebuild = commands.rebuild(simulation, new, accepts_failures=True, keep_ms=0)
            shop.failing[2] |= {3, 4}
            shop.sell(6)
            shop.settle(2)
            shop.sell(10, within_s=8)
            has_died = dies(shop, rebuild, step)
            simulation.stop_workers(new)
            versions = VersionLog(simulation.admin, "shop").refresh()
            if remedy == "abort" and versions.live == 1:
                shop.run(commands.abort(simulation, new))
                simulation.settle()
                assert shop.own_topics() == {"shop"}
                shop.check_totals("shop", without={2})
            else:
                if versions.live == 2:
                    shop.settle()  # The old version is deleted only after the corrections.
                if versions.live == 1 or versions.previous:
                    shop.run(rebuild)
                shop.settle()
                assert shop.own_topics() == {"shop.v2"}
                assert sorted(one.value for one in shop.open_letters("shop.v2")) == [b"3", b"4"]
                assert dict(shop.totals.rows) == shop.check_totals("shop.v2", without={2, 3, 4})
            shop.check_ledger(without={2})
            return has_died

    assert step_count(story) >= 12


@pytest.mark.parametrize("seed", SEEDS)
def test_a_rebuild_that_is_killed_while_it_gives_up_can_be_aborted(seed):
    def story(step):
        with Shop(seed) as shop:
            simulation, new = shop.simulation, shop.version(2)
            shop.failing[2] = {1}
            shop.sell(4)
            shop.settle()
            with pytest.raises((Killed, StateError)) as caught:
                shop.run(commands.rebuild(simulation, new), dies_after=step)
            shop.run(commands.abort(simulation, new))
            shop.sell(2)
            simulation.settle()
            assert shop.own_topics() == {"shop"}
            shop.check_totals("shop")
            shop.check_ledger()
            return caught.type is Killed

    assert step_count(story) >= 10


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["rebuild", "rollback"])
@pytest.mark.parametrize("seed", range(4))
def test_a_killed_switch_keeps_the_other_tables_and_corrects_the_outputs(seed, kind):
    def story(step):
        with Till(seed) as till:
            till.sell(1, 2, 3)
            version, options = 2, {"tables": ["spent"]}
            if kind == "rollback":
                till.switch(2, **options)
                till.sell(4)
                version, options = 1, {"kind": kind}
            with suppress(Killed):
                till.switch(version, dies_after=step, **options)
                return False
            if till.versions.live != version:
                till.switch(version, **options)
            till.sell(5)
            till.simulation.settle(3)
            till.check(version)
            return True

    assert step_count(story) >= 8
