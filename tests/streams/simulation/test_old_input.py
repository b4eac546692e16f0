"""New state from input that has expired, is compacted or has grown."""

from contextlib import closing
from random import Random

import pytest

import flowlog as fl
from flowlog.streams.control.checks.input_growth import shows_growth
from flowlog.streams.control.planning.change_survey import survey_change
from flowlog.streams.partitioner import PARTITIONERS
from tests.streams.simulation import commands
from tests.streams.simulation.test_repartition import Story, append, key_of, started
from tests.streams.simulation.test_switches import expire, refused
from tests.streams.simulation.till import Till, customer

thorough = pytest.mark.thorough


def lists(later="", **options):
    app = fl.App("a", partitions=2, **options)
    numbers = app.topic("in", key=str, value=int)
    app.table(numbers, by=key_of, name="seen")(append)
    if later:
        stream = numbers.repartition(name="moved") if later == "moved" else numbers
        app.table(stream, name="later", backfill=True)(append)
    return app


@pytest.mark.parametrize("place", PARTITIONERS)
@pytest.mark.parametrize(("old", "new"), [(1, 2), (2, 3), (2, 8), (6, 12)])
def test_only_a_growth_looks_like_one(place, old, new):
    keys, random = [b"key %d" % n for n in range(60)], Random(new)
    before, after = ({(key, place(key, count)) for key in keys} for count in (old, new))
    assert shows_growth(before | after, new)
    assert not shows_growth(after, new)
    assert not shows_growth({(key, 0) for key in keys}, new)
    for size in range(60):
        assert not shows_growth({(key, random.randrange(new)) for key in keys[:size]}, new)


@thorough
@pytest.mark.parametrize("way", ["backfill", "rebuild", "reset"])
@pytest.mark.parametrize("has_usual_partitioner", [True, False])
def test_state_on_the_keys_of_a_grown_input_is_refused_until_the_hint_is_followed(
    way, has_usual_partitioner
):
    def change(later):
        if way == "rebuild":
            story.app = lists(later, version=2)
            story.run(commands.rebuild(story.simulation, story.app))
        else:
            story.deploy(lists(later))
        if way == "reset":
            story.run(commands.reset(story.app, has_code=False))
        story.settle()

    with started(lists()) as story:
        story.grow(4)
        story.send(4, PARTITIONERS[0] if has_usual_partitioner else lambda key, count: 3)
        story.check(2)
        with refused("INPUT_GROWN"):
            change("own")
        if way != "rebuild":
            story.close()
        if way == "reset":
            story.repartition(4)
        else:
            change("moved")
        story.check(4, "later")


@thorough
def test_a_table_of_a_grown_compacted_topic_is_not_recomputed_unasked():
    def table(**options):
        app = fl.App("a", partitions=2, **options)
        app.table(app.topic("in", key=str, value=int)).to("out")
        return app

    with closing(Story(table())) as story:
        story.send(2, time_ms=1_000)
        story.settle()
        story.repartition(4)
        story.grow(4)
        story.settle()
        with refused("INPUT_MISSING", "compacted and has grown"):
            story.run(commands.rebuild(story.simulation, table(version=2)))
        story.stop()
        story.run(commands.reset(story.app))
        with refused("INPUT_MISSING", "compacted and has grown"):
            story.settle()
        story.close()
        story.deploy(table(accept_missing_input=["in"]))
        story.settle()


@pytest.mark.parametrize("loss", ["are deleted", "is compacted", "were deleted before"])
def test_a_backfill_from_incomplete_input_is_refused_until_that_is_accepted(loss, monkeypatch):
    if loss == "were deleted before":  # They expire after the worker's start.
        monkeypatch.setattr(
            "flowlog.streams.control.watches.app_topics.input_problems", lambda *_: ()
        )
    with started(lists()) as story:
        if loss == "is compacted":
            story.cluster.settings["in"]["cleanup.policy"] = "compact"
        else:
            first = next(one for one in story.cluster.read("in") if one.partition() == 0)
            del story.expected[first.key().decode()]
            story.cluster.log("in", 0).start_offset = 1
        story.deploy(lists("own"))
        assert not survey_change(story.simulation.admin, story.app.topology()).can_start
        with refused("INPUT_MISSING", loss):
            story.settle()
        story.close()
        story.deploy(lists("own", accept_missing_input=["in"]))
        story.check(2, "later")


@thorough
def test_a_letter_behind_by_whose_input_may_be_missing_blocks_the_switch():
    failing = {3}

    def more(app, orders):
        @app.table(orders, by=customer)
        def sums(total: int, cents: int) -> int:
            assert cents not in failing
            return total + cents

    with Till(more=more) as till:
        till.sell(3, 6)
        expire(till, "orders", 1)
        failing.clear()
        with refused("SWITCH_BLOCKED", "may be among the missing input"):
            till.switch(2, accepts_missing_input=True)
        assert till.replay() == ["replayed"]
        till.switch(2, kind="promote")
        assert till.versions.live == 2


@thorough
def test_a_record_that_overtakes_an_older_one_of_its_key_stops_the_worker():
    def timed(**options):
        app = fl.App("a", partitions=2, **options)
        app.table(app.topic("in", key=str, value=int, ts=lambda n: n), name="seen")(append)
        return app

    with started(timed()) as story:
        story.repartition(4)
        story.grow(4)
        story.simulation.write("in", (b"x", b"900", 1_000, None, None), 0)
        story.simulation.write("in", (b"x", b"800", 1_001, None, None), 2)
        with refused("INPUT_GROWN", "after a newer record of its key, in-2@0"):
            story.settle()
        story.close()
        story.deploy(timed(accept_grown_input=["in"]))
        story.expected["x"] = [800, 900]
        story.check(4)
