"""Streams of all topics that match a pattern."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.control.planning.rebuild_plan import refuse
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.topology.describe import describe
from flowlog.streams.topology.passes.patterns import pattern_of, with_changes
from flowlog.streams.topology.topology import Match


def test_every_matching_topic_is_read_and_the_context_names_it() -> None:
    app = fl.App("app")
    clicks = app.topics_matching(re.compile(r"clicks-\w+"), value=int, ts=lambda at: at)

    @app.stream(clicks, to="out")
    def origin(_: int, ctx: fl.Ctx) -> str:
        return ctx.topic

    with app.test() as t:
        t.send("clicks-us", 5)
        t.send("clicks-eu", 6)
        t.crash()
        t.send("clicks-asia", 7)
        t.restart()
        found = [(record.value, record.timestamp) for record in t.read("out")]
        assert found == [("clicks-us", 5), ("clicks-eu", 6), ("clicks-asia", 7)]
        with pytest.raises(ConfigError, match="no topic 'clicks-eu-old'"):
            t.send("clicks-eu-old", 8)
    assert describe(app.topology())["sub_topologies"][0]["sources"] == [r"/clicks-\w+/"]


def test_kafkas_topics_and_those_that_the_app_writes_or_owns_do_not_match() -> None:
    app = fl.App("app", version=2, on_error=fl.dlq("bad"))
    everything = app.topics_matching(".*", value=int).to("out")
    everything.by(str, name="text").count(name="n", window=fl.tumbling("1s"), late="late")
    topology = app.topology()
    own = [topic.name for topic in topology.internal_topics]
    own += ["out", "late", "bad", "app-dlq", "app-old-changelog", "app.versions", "app.v2.matches"]
    names = [*own, "__consumer_offsets", "other.flowlog-reset", "app-clicks", "other-n-changelog"]
    assert [name for name in names if pattern_of(topology, name)] == names[-2:]


def test_a_pattern_is_joined_with_a_table_whatever_their_partition_counts() -> None:
    app = fl.App("app")
    names = app.table(app.topic("names", value=str, partitions=3))
    clicks = app.topics_matching("clicks-.*", value=int).merge(app.topic("taps", value=int))

    @app.join(clicks.repartition(name="by-user"), names, to="out")
    def named(click: int, name: str) -> str:
        return f"{name} {click}"

    with app.test(partitions=2) as t:
        t.send("names", "Ada", key="a")
        for click, topic in enumerate(["taps", "clicks-us", "clicks-eu", "taps"]):
            t.send(topic, click, key="a")
        assert [record.value for record in t.read("out")] == [f"Ada {n}" for n in range(4)]


@settings(max_examples=8)
@given(st.data())
@pytest.mark.thorough
def test_windows_and_order_are_right_while_topics_come_and_go(data: st.DataObject) -> None:
    """Topics change in the middle of a backlog in which some partitions are far ahead of others."""
    app = fl.App("app")
    by_key = app.topics_matching("t-.*", value=int, ts=lambda at: at).repartition(name="by-key")
    by_key.count(name="counts", window=fl.tumbling(100), emit="close").to("closed")

    @app.table(by_key)
    def times(seen: list[int], at: int) -> list[int]:
        return [*seen, at]

    counts: dict[str, int] = {}
    sent: list[int] = []
    with app.test(partitions=2) as t:

        def add(name: str) -> None:
            counts[name] = data.draw(st.integers(1, 3))
            t._worker.replace_topic(name, counts[name])

        def send(name: str, partition: int, some: range) -> None:
            for at in some:
                t.send(name, at, key="k", partition=partition)
                sent.append(at)

        names = data.draw(st.permutations([f"t-{n}" for n in range(6)]))
        for start in (0, 1_000, 2_000):
            with t.backlog():
                add(names.pop())
                for name, count in counts.items():
                    for partition in range(count):
                        step = data.draw(st.sampled_from([70, 450]))
                        send(name, partition, range(start, start + 900, step))
                t.crash(at=data.draw(st.sampled_from(["now", "flushed", "committed"])))
                t.restart(records=data.draw(st.integers(1, 6)), wipe_state=data.draw(st.booleans()))
                add(name := names.pop())
                send(name, 0, range(start + 900, start + 1_000, 50))
            if data.draw(st.booleans()):
                name = data.draw(st.sampled_from(sorted(counts)))
                t._worker.replace_topic(name, 0)
                del counts[name]
        assert t.table(times)["k"] == sorted(sent)
        expected = Counter(at // 100 * 100 for at in sent)
        t.send(min(counts), 10_000, key="k", partition=0)
        assert sorted((r.key.start, r.value) for r in t.read("closed")) == sorted(expected.items())


def test_time_does_not_wait_for_a_topic_that_was_deleted_in_the_middle_of_its_records() -> None:
    app = fl.App("app")
    by_key = app.topics_matching("t-.*", value=int, ts=lambda at: at).repartition(name="by-key")

    @app.table(by_key, window=fl.tumbling(100), emit="close")
    def sums(total: int, at: int) -> int:
        return total + at

    sums.to("closed")
    with app.test() as t:
        with t.backlog():
            for topic, at in [("t-a", 1), ("t-a", 2), ("t-a", 3), ("t-b", 10), ("t-b", 500)]:
                t.send(topic, at, key="k")
            t.crash()
            t.restart(records=1)
            t._worker.replace_topic("t-a", 0)
        assert [record.value for record in t.read("closed")] == [11]


def test_partitions_keep_their_places_and_a_place_is_free_before_it_is_taken_again() -> None:
    b0, b1, c0 = Match("b", "1", 0), Match("b", "1", 1), Match("c", "2", 0)
    new_c0 = Match("c", "3", 0)
    matches: tuple[Match | None, ...] = ()
    for changes, expected in [
        ({"c": ("2", 1), "b": ("1", 1)}, (b0, c0)),
        ({"b": ("1", 2)}, (b0, c0, b1)),
        ({"b": ("1", 1)}, (b0, c0, b1)),  # from a worker that has not seen it grow
        ({"c": ("3", 1)}, (b0, None, b1, new_c0)),
        ({"c": ("2", 0)}, (b0, None, b1, new_c0)),  # from one that has not seen it come back
        ({"b": ("1", 0), "a": ("4", 1)}, (None, Match("a", "4", 0), None, new_c0)),
    ]:
        matches = with_changes(matches, changes)
        assert matches == expected == with_changes(matches, changes)


@pytest.mark.parametrize(
    ("misuse", "hint"),
    [
        pytest.param(lambda app, s: s.filter(bool).count(name="n"), "repartition", id="state"),
        pytest.param(
            lambda app, s: app.join(s, app.table("t", value=int), name="j")(lambda a, b: a),
            "repartition",
            id="join",
        ),
        pytest.param(lambda app, s: app.topic("c-eu", value=int), "(?!c-eu$)", id="named too"),
        pytest.param(lambda app, s: s.to(s), "app.topic", id="as a sink"),
        pytest.param(lambda app, s: app.topics_matching("c-.*", value=int), "once", id="twice"),
        pytest.param(lambda app, s: app.topics_matching("*-eu", value=int), ".*", id="a glob"),
    ],
)
def test_misuse_is_refused_with_its_fix(misuse: Callable[..., Any], hint: str) -> None:
    def declare() -> None:
        app = fl.App("app")
        misuse(app, app.topics_matching("c-.*", value=int).to("out"))
        app.topology()

    with pytest.raises((ConfigError, TopologyError)) as caught:
        declare()
    assert hint in caught.value.hint


def test_a_topic_that_matches_two_patterns_is_refused() -> None:
    app = fl.App("app")
    app.topics_matching("c-.*", value=int).merge(app.topics_matching(".*-eu", value=int)).to("out")
    with app.test() as t, pytest.raises(TopologyError, match="c-eu matches both"):
        t.send("c-eu", 1)


def test_an_app_with_a_pattern_cannot_be_rebuilt_beside_the_live_version() -> None:
    app = fl.App("app", version=2)
    app.topics_matching("c-.*", value=int).to("out")
    with pytest.raises(StateError, match="may change during a rebuild"):
        refuse(app.topology())
