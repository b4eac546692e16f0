"""Fields whose values have several types: the answers, the warning, the errors and DESCRIBE."""

from datetime import timedelta

import pytest

from flowlog.client.topics import NewTopic, create_topic
from flowlog.errors import FlowlogError
from flowlog.frames import raw
from flowlog.sql import session
from flowlog.streams.progress import watermarks
from tests.frames.logs import cluster_of, producer_of, send, write
from tests.sql.asking import asking

pytestmark = pytest.mark.thorough

LATE = 12_000
"""In no sample, and not in the first batch."""


@pytest.fixture(scope="module")
def cluster(flowlog_broker):
    cluster = cluster_of(flowlog_broker)
    zips = [{"zip": one, "n": 1, "to": {"zip": one}} for one in (10115, "10115", "10115")]
    events = [{"ref": 1, "tag": "a", "pad": "x" * 500}] * (LATE + 1500)
    events[LATE] = {"ref": "r1", "tag": 5, "user": "ada", "n": 7}
    for name, values in ("zips", zips), ("events", events), ("odd", [{"x": "a"}, {"x": [1]}]):
        create_topic(cluster, NewTopic(name, 1))
        write(flowlog_broker, name, values)
    return cluster


@pytest.fixture
def ask(cluster, monkeypatch):
    monkeypatch.setattr(raw, "BATCH_ROWS", 500)
    with asking(cluster) as ask:
        yield ask


def warnings_of(query):
    return list(query.watch.warnings.values())


@pytest.mark.parametrize(
    ("text", "rows", "warning"),
    [
        ("select count(*) from zips where zip = '10115'", [(3,)], "zip of zips has mixed types (number, text)"),
        ("select count(*) from zips where zip = 10115", [(3,)], "try_cast(zip as double)"),
        ("select zip, count(*) from zips group by zip", [("10115", 3)], "VARCHAR"),
        ('select distinct "to".zip from zips', [("10115",)], 'try_cast("to".zip as'),
        ("select _offset from events where ref = 'r1'", [(LATE,)], "ref of events"),
        ("select sum(try_cast(ref as bigint)) from events", [(LATE + 1499,)], "ref of events"),
        ("select min(tag) from events", [("5",)], "tag of events"),
        ("select count(*) from odd where (x->>'$') = 'a'", [(1,)], "(list, text), so it is JSON"),
    ],
)  # fmt: skip
def test_a_mixed_column_gives_all_rows_and_one_warning(ask, text, rows, warning):
    assert ask(text) == rows
    [given] = warnings_of(ask.query)
    assert warning in given


def test_a_statement_that_uses_no_mixed_column_has_no_warning(ask):
    assert ask("select sum(n) from zips") == [(3,)]
    assert warnings_of(ask.query) == []


def test_a_statement_that_runs_again_does_not_warn_again(ask):
    counts = []
    with ask.session.query("select zip from zips") as query:
        for _ in range(2):
            with query.run("text"):
                query.watch.warnings.clear()
            counts.append(len(warnings_of(query)))
    assert counts == [1, 0]


@pytest.mark.parametrize(
    "text",
    ["select sum(ref) from events", "from events where ref = 2", "from events where REF > 2"],
)
def test_an_error_names_the_mixed_column_and_the_cast(ask, text):
    with pytest.raises(FlowlogError) as raised:
        ask(text)
    assert "ref of events has mixed types (number, text)" in raised.value.hint
    assert "try_cast(ref as double)" in raised.value.hint


def test_describe_is_right_for_a_small_topic(ask):
    assert ask("describe events")[0][:2] == ("ref", "VARCHAR")


def test_a_large_topic_says_that_its_types_are_a_samples(ask, monkeypatch):
    monkeypatch.setattr(session, "SMALL_RECORDS", 100)
    assert ask("describe events")[0][:2] == ("ref", "BIGINT")
    assert "those of a sample" in warnings_of(ask.query)[0]
    with pytest.raises(FlowlogError) as raised:
        ask("from events where _offset < 9 and ref = 'r1'")
    assert "--sample all" in raised.value.hint


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("from events natural join odd", "NATURAL JOIN"),
        ("select distinct * from zips", "DISTINCT with *"),
        ("from zips except from zips", "EXCEPT with *"),
        ("select distinct columns('^[^_]') from zips", None),
        ("from zips union all from zips", None),
        ("select distinct * from (select n from zips) a natural join (select n from zips) b", None),
    ],
)
def test_a_comparison_of_whole_records_has_a_warning(ask, text, word):
    ask(text)
    found = [one.partition(" also")[0] for one in warnings_of(ask.query) if "_offset" in one]
    assert found == ([word] if word else [])


@pytest.mark.parametrize(
    "text",
    [
        "select count(*) from events where user = 'ada'",
        "select distinct (select count(*) from events where n = 7) from zips",
    ],
)
def test_a_field_that_the_sample_lacks_is_not_taken_for_something_else(ask, text, monkeypatch):
    monkeypatch.setattr(session, "SMALL_RECORDS", 100)
    assert ask(text) == [(1,)]


@pytest.mark.parametrize(
    "text",
    [
        "select count(n) from events where _offset > 11000",
        "select count(n) from events where _timestamp > now() - interval 50 years",
        "select count(*) from events e where e._offset between 11000 and 12100 and e.n = 7",
        "select count(distinct e.n) from events e join odd o on true where e._offset > 11000 and o.x is not null",
        "with recent as (from events where _offset > 11000) select count(n) from recent",
    ],
)
def test_a_field_is_searched_in_the_selected_records_of_a_large_topic(ask, text, monkeypatch):
    monkeypatch.setattr(session, "SMALL_RECORDS", 100)
    assert ask(text) == [(1,)]


def test_a_misspelt_field_is_not_searched_in_all_of_a_large_topic(ask, monkeypatch):
    monkeypatch.setattr(session, "SMALL_RECORDS", 100)
    for text in "select nothing from events", "select nothing from events where _offset > 13000":
        with pytest.raises(FlowlogError, match="there is no column 'nothing'"):
            ask(text)
        assert ask.query.watch.read_count < 1000


def test_a_repartition_topic_is_read_without_its_watermarks(ask, cluster, flowlog_broker):
    create_topic(cluster, NewTopic(topic := "shop-by-city-repartition", 1))
    records = [{"value": watermarks.pack_watermark(1, 2**41 - 1, watermarks.IDLE)}] * 3
    records += [
        {"key": "a", "value": b'{"n":2}' + end}
        for end in (b"", watermarks.signature(10), watermarks.signature(200))
    ]
    send(producer_of(flowlog_broker), topic, records)
    assert ask(f'select count(*), sum(n) from "{topic}"') == [(3, 6)]
    assert "deletes the records" in warnings_of(ask.query)[0]


def test_an_interval_with_months_is_text_in_parquet(ask):
    assert ask("select interval 1 day") == [(timedelta(1),)]
    assert ask("select interval 1 year") == [("1 year",)]
    assert "has months" in warnings_of(ask.query)[0]
