"""A task whose topics were committed by different tasks, before a change of the app."""

from __future__ import annotations

from itertools import permutations

import pytest
from msgspec.structs import replace

import flowlog as fl
from flowlog.streams.control.planning.change_plan import doubts
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.runtime.tasks.state_check import Start
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.stored.start_position import start_position
from flowlog.streams.topology.topology import SubTopology, Topology

KEYED = "app-keyed-repartition"


def joining() -> Topology:
    """It counts two streams in windows, and joins them with a table."""
    app = fl.App("app")
    orders = app.topic("web", value=int).by(str, name="keyed").merge(app.topic("shop", value=int))
    orders.count(name="counts", window=fl.tumbling("1m"), emit="close")
    app.join(orders, app.table("names", value=str), name="named")(lambda order, name: name)
    return app.topology()


def joined() -> SubTopology:
    return joining().sub_topology_of("names")


def test_each_topic_keeps_its_own_progress_and_time_is_that_of_the_latest_stream() -> None:
    positions = {
        KEYED: TaskPosition(50, {KEYED: "w"}, done={KEYED: "d"}, stores=("counts",)),
        "shop": TaskPosition(10, {KEYED: "old"}, done={KEYED: "old"}, commit_number=1),
        "names": TaskPosition(99, stores=("names",), loading=("names",), commit_number=2),
    }
    for ordered in permutations(positions.items()):
        assert start_position(joined(), dict(ordered)) == TaskPosition(
            50,
            {KEYED: "w"},
            done={KEYED: "d"},
            stores=("counts", "names"),
            loading=("names",),
            commit_number=2,
        )


def test_the_time_of_a_table_counts_if_windows_have_used_it() -> None:
    positions = {"shop": TaskPosition(10), "names": TaskPosition(99, stores=("counts",))}
    position = start_position(joined(), positions)
    assert position is not None
    assert position.stream_time_ms == 99


def test_one_commit_is_taken_as_it_is() -> None:
    position = TaskPosition(10, commit_number=9, jumps=((1, 5),))
    positions = {"shop": position, "names": replace(position, offset=7, topic_id="id")}
    assert start_position(joined(), positions) == position


@pytest.mark.parametrize("other_ms", [5_000, 10_000, 12_500])
def test_a_step_whose_time_is_moved_ahead_is_reported(other_ms: int) -> None:
    own = TaskPosition(10_000, stores=("counts",))
    positions = {("shop", 0): own, (KEYED, 0): TaskPosition(other_ms)}
    found = " ".join(doubts(joining(), Inventory("app", positions, {}, (), ())))
    assert ("counts now shares its time with a topic that is 2.5 s" in found) == (other_ms > 10_000)


def test_a_table_has_skipped_records_if_one_of_its_topics_was_read_without_it() -> None:
    start = Start({}, (), {}, None, frozenset(), {"back": ("counts",), "kept": ()})
    assert start.has_skipped("counts", ["back", "kept"])
    assert not start.has_skipped("counts", ["back"])
