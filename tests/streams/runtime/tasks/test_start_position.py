"""A task whose topics were committed by different tasks, before a change of the app."""

from __future__ import annotations

from itertools import permutations

from msgspec.structs import replace

import flowlog as fl
from flowlog.streams.runtime.kafka.positions import TaskPosition
from flowlog.streams.runtime.tasks.start_position import start_position
from flowlog.streams.topology.topology import SubTopology

KEYED = "app-keyed-repartition"


def joined() -> SubTopology:
    """It counts two streams in windows, and joins them with a table."""
    app = fl.App("app")
    orders = app.topic("web", value=int).by(str, name="keyed").merge(app.topic("shop", value=int))
    orders.count(name="counts", window=fl.tumbling("1m"), emit="close")
    app.join(orders, app.table("names", value=str), name="named")(lambda order, name: name)
    return app.topology().sub_topology_of("names")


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
            forms=("", ""),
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
