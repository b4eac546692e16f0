"""What `app.test()` hides of the worker that it runs."""

import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError


def test_offsets_count_only_committed_records():
    app = fl.App("app")
    app.topic("in", value=int).to("out")
    with app.test() as t:
        t.send("in", 1)
        with t.one_commit():
            t.send("in", 2)
            t.crash(at="flushed")
        t.restart()
        assert [(one.offset, one.value) for one in t.read("out")] == [(0, 1), (1, 2)]


def test_an_error_in_a_backlog_loses_no_other_record():
    app = fl.App("app")
    app.topic("in", value=int).map(lambda number: 60 // number).to("out")
    with app.test() as t:
        with pytest.raises(ProcessingError, match="in-0@2"), t.backlog():  # noqa: PT012
            for number in 1, 2, 0, 3:
                t.send("in", number)
        t.send("in", 4)
        assert [one.value for one in t.read_raw("out")] == [b"60", b"30", b"20", b"15"]


def test_idle_close_counts_only_the_time_that_the_test_lets_pass():
    app = fl.App("app")
    lines = app.topic("in", value=int)
    lines.count(name="n", window=fl.tumbling("1m"), emit="close", idle_close="2s").to("out")
    with app.test() as t:
        t.send("in", 1, key="k")
        for _ in range(19):
            t.advance(100)
        assert t.read_raw("out") == []
        t.advance(100)
        assert [one.value for one in t.read_raw("out")] == [b"1"]


def test_a_stream_in_place_of_a_table_is_refused_with_the_way_to_read_it():
    app = fl.App("app")
    doubled = app.topic("in", value=int).map(lambda number: 2 * number)
    doubled.to("out")
    with app.test() as t, pytest.raises(fl.ConfigError, match="not a Stream"):
        t.table(doubled)
