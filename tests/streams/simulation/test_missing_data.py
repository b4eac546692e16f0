"""Data that an app lacks, or will soon lack, is an error or is reported."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.cli.diagnose.doctor.missing_data import check_letters
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.testing.workers import Faults
from tests.streams.simulation import commands
from tests.streams.simulation.test_repartition import Story, append, started
from tests.streams.simulation.test_switches import refused

DAY_MS = 86_400_000
WEEK = {"retention.ms": str(7 * DAY_MS)}


def lists(**options):
    app = fl.App("a", partitions=2, **options)
    app.table(app.topic("in", key=str, value=int), name="seen")(append).to("out")
    return app


def counts(t, step):
    [task] = t._worker.running().values()
    return task.pipeline.counts.steps[step]


@pytest.mark.parametrize("remedy", ["reset", "accept"])
def test_a_table_is_not_restored_from_a_changelog_that_has_lost_records(remedy):
    with started(lists()) as story:
        story.deploy(lists())  # on new disks
        story.cluster.log("a-seen-changelog", 0).start_offset = 1
        with refused("INPUT_MISSING", "table seen lacks the rows"):
            story.settle()
        story.close()
        if remedy == "reset":
            story.deploy(lists())
            story.run(commands.reset(story.app))
            story.check(2)
        else:
            story.deploy(lists(accept_missing_input=["a-seen-changelog"]))
            story.settle()


def test_no_standby_is_made_from_such_a_changelog():
    """One that is past the gap goes on, as its owner does."""

    def kept():
        simulation.run_for(10)
        return {x.number: one for one in simulation.sessions() for x in one.standbys.offsets()}

    with closing(Story(lists())) as story:
        simulation = story.simulation
        simulation._keeps_standbys, simulation._faults = True, Faults(loses_disks=False)
        story.send(2)
        story.settle()
        assert kept().keys() == {0, 1}
        for slot in simulation._slots[:2]:
            simulation._stop(slot)  # A kill could cost a store its last rows.
        story.cluster.log("a-seen-changelog", 0).start_offset = 1
        story.settle()
        session = kept()[0]
        [(_, node)] = session.topology.stores()
        with closing(session.standbys.take(node, 0)) as store:
            store.clear()
        assert list(kept()) == [1]


def test_the_doctor_warns_of_open_letters_before_they_expire():
    app = fl.App("a", partitions=1, on_error=fl.dlq())
    app.topic("in", value=int).filter(lambda number: 1 / number).to("out")
    with closing(Story(app)) as story:
        story.send(1)
        story.settle()
        story.stop()
        admin, story.cluster.settings["a-dlq"] = story.simulation.admin, WEEK
        [letter], clock = story.cluster.read("a-dlq"), story.cluster.clock
        clock.now_s += (letter.timestamp()[1] + 3 * DAY_MS - clock.now_ms()) / 1000
        assert [found.status for found in check_letters(admin, "a", None)] == ["note"]
        clock.now_s += 86_400
        [found] = check_letters(admin, "a", None)
        assert found.status == "warning"
        assert found.message.startswith("1 open dead letter in a-dlq will expire, the first in")
        store = AppLetters(admin, "a", None)
        store.ask(store.read(), "dropped")
        assert not list(check_letters(admin, "a", None))


@pytest.mark.parametrize("how", ["inner", "left"])
@pytest.mark.parametrize("kind", ["table", "global", "history"])
def test_an_inner_join_counts_the_records_without_a_row(kind, how):
    app = fl.App("a")
    rates = (app.global_table if kind == "global" else app.table)("rates", value=int)
    options = {"history": {"history": "1d"}, "global": {"on": str}}.get(kind, {})

    @app.join(app.topic("in", value=int), rates, how=how, to="out", **options)
    def priced(amount: int, rate: int | None) -> int:
        return amount

    with app.test(partitions=1) as t:
        t.send("rates", 2, key="1")
        for amount in 2, 1, 2:
            t.send("in", amount, key=str(amount))
        expected = (1, 2) if how == "inner" else (3, 0)
        assert (len(t.read("out")), counts(t, "priced").unmatched) == expected


def test_a_delete_that_a_filter_keeps_from_a_topic_is_counted_and_logged(caplog):
    app = fl.App("a")

    @app.stream(app.table("in", value=int))
    def copy(number: int | None) -> int | type[fl.Tombstone]:
        return fl.Tombstone if number is None else number

    copy.filter(bool, name="positive").to("out")
    with app.test(partitions=1) as t:
        t.send("in", 1, key="k")
        assert not caplog.messages
        t.send("in", None, key="k")
        assert (counts(t, "copy").dropped, counts(t, "positive").dropped) == (0, 1)
    assert "positive skips deletes, so out does not get them" in caplog.text
