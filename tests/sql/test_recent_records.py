"""A statement over recent records costs what it selects, and older records do not change its answer."""

import random
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta, timezone

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, delete_topic
from flowlog.frames import field_index, topics
from flowlog.frames.known import KnownTopics
from flowlog.sql.catalog import Decoding
from flowlog.sql.databases import LockedDatabase
from flowlog.sql.session import Session
from tests.broker.tiering.operating import TIERED, tiered_broker, wait_offloaded
from tests.frames.logs import START_MS, cluster_of, opened, write
from tests.sql.asking import asking

pytestmark = pytest.mark.thorough


def at(n):
    return datetime.fromtimestamp(START_MS / 1000 + n, UTC).isoformat()


def hits(count, first=0):
    return [{"seen": at(n), "n": n, "ms": (95, 1500)[n % 2]} for n in range(first, first + count)]


@pytest.fixture
def topic(flowlog_broker, request):
    name = f"t{random.Random(request.node.name).getrandbits(40)}"
    create_topic(cluster_of(flowlog_broker), NewTopic(name, 2))
    return name


@pytest.fixture
def ask(flowlog_broker):
    with asking(cluster_of(flowlog_broker)) as ask:
        yield ask


@pytest.mark.parametrize("column", ["_timestamp", "seen"])
@pytest.mark.parametrize("place", [0, 1_200, 2_380])
def test_an_older_word_among_numbers_does_not_make_them_text(
    flowlog_broker, topic, ask, column, place
):
    values = hits(2_400)
    values[place]["ms"] = "n/a"
    write(flowlog_broker, topic, values, partitions=2)
    recent = f"from {topic} where {column} >= '{at(2_390)}'"
    for _ in range(2):
        assert ask(f"select max(ms), sum(ms) {recent}") == [(1500, 5 * 1595)]
        assert not ask.query.watch.warnings
    assert ask(f"select max(ms) from {topic} where {column} >= '{at(place)}'") == [("n/a",)]
    assert "mixed types" in str(ask.query.watch.warnings)
    assert ask(f"select count(*) {recent} and ms like '9%'") == [(5,)]


def test_a_statement_finds_old_fields_and_new_ones(flowlog_broker, topic, ask):
    write(flowlog_broker, topic, [{"n": 0, "old": 1}, *hits(2_400, 1)], partitions=2)
    recent = f"from {topic} where _timestamp >= '{at(2_400)}'"
    assert ask(f"select columns('^[^_s]') {recent}") == [(2_400, 95)]
    assert ask(f"select old {recent}") == [(None,)]
    assert ask(f"select columns('^[^_s]') from {topic} where n = 1") == [(1, None, 1500)]
    write(flowlog_broker, topic, [{"n": 0.5, "new": True}], first=2_401)
    assert ask(f"select columns('^[^_s]') {recent} and n < 1") == [(0.5, None, True)]


def test_a_repeated_statement_takes_no_sample_and_skips_old_records(
    flowlog_broker, topic, ask, monkeypatch
):
    write(flowlog_broker, topic, hits(4_000), partitions=2)
    text = f"select count(*) from {topic} where seen >= '{at(3_900)}'"
    assert (ask(text), ask.query.watch.read_count) == ([(100,)], 4_000)
    monkeypatch.setattr(topics.TopicSource, "_sample", None)
    write(flowlog_broker, topic, hits(10, 4_000), first=4_000)
    assert ask(text) == [(110,)]
    assert ask.query.watch.read_count <= 110 + field_index.SPACING + 2


@pytest.mark.parametrize("seed", range(2))
def test_skipping_never_changes_an_answer(flowlog_broker, topic, ask, monkeypatch, seed):
    monkeypatch.setattr(field_index, "SPACING", 1)
    monkeypatch.setattr(field_index, "_CHECKPOINTS_MAX", 6)
    pick, times, skipped_count = random.Random(seed), [], 0
    for _ in range(12):
        new = [len(times) + n + pick.choice([0, 0, -40, 9]) for n in range(pick.randrange(1, 200))]
        new = [None if pick.random() < 0.05 else n for n in new]
        values = [{"seen": None if n is None else at(n)} for n in new]
        write(flowlog_broker, topic, values, partitions=2, first=len(times))
        times += new
        for _ in range(3):
            low, first = len(times) - pick.randrange(300), pick.choice([0, 0, len(times) // 2])
            has_nulls = pick.random() < 0.2
            condition = f"(seen >= '{at(low)}'{' or seen is null' * has_nulls})"
            condition += f" and _timestamp >= '{at(first)}'" * bool(first)
            wanted = sum(has_nulls if n is None else n >= low for n in times[first:])
            assert ask(f"select count(*) from {topic} where {condition}") == [(wanted,)]
            skipped_count += len(times) - first - ask.query.watch.read_count
    assert skipped_count > len(times)


def test_a_log_that_was_replaced_is_read_again(flowlog_broker, topic, ask, monkeypatch):
    monkeypatch.setattr(topics, "describe_topics", lambda *_: {})  # as if it was only truncated
    text = f"select count(*) from {topic} where seen >= '{at(1_900)}'"
    write(flowlog_broker, topic, hits(2_000))
    assert ask(text) == [(100,)]
    delete_topic(cluster_of(flowlog_broker), topic)
    create_topic(cluster_of(flowlog_broker), NewTopic(topic, 2))
    write(flowlog_broker, topic, hits(2_000, 5_000))
    assert ask(text) == [(2_000,)]


def test_times_with_nanoseconds_and_offsets_compare_as_times(flowlog_broker, topic, ask):
    texts = "2026-01-01T12:00:00.123456789+02:00", "2026-01-01T11:00:00.5Z"
    write(flowlog_broker, topic, [{"seen": one, "to": {"seen": one}} for one in texts])
    first = datetime(2026, 1, 1, 12, 0, 0, 123456, timezone(timedelta(hours=2)))
    assert ask(f'select min(seen), min("to".seen) from {topic}') == [(first, first)]
    assert ask(f"select count(*) from {topic} where seen > '{texts[0]}'") == [(1,)]
    assert ask(f"select count(*) from {topic} where seen like '%789+02:00'") == [(1,)]
    with opened(cluster_of(flowlog_broker), topic, keeps_text=True) as (exported, _):
        assert sorted(exported.read_all()["seen"].to_pylist()) == sorted(texts)


def test_recent_records_are_read_while_the_object_store_is_away(tmp_path):
    with tiered_broker(tmp_path / "data", store := tmp_path / "store") as broker:
        cluster = Cluster(ClientSettings(broker.bootstrap, timeout_s=3))
        create_topic(cluster, NewTopic("events", 1, settings=TIERED))
        for first in range(0, 50, 5):
            write(broker, "events", hits(5, first), first=first)
        wait_offloaded(broker.bootstrap, 40)
        write(broker, "events", hits(1, 50), first=50)
        store.rename(tmp_path / "away")
        with asking(cluster) as ask:
            assert ask(f"select n from events where _timestamp >= '{at(50)}'") == [(50,)]


def test_a_locked_session_finds_nothing_of_the_one_before(flowlog_broker):
    shared = {"known": KnownTopics(), "database": LockedDatabase(1 << 28), "is_locked": True}
    for _ in range(2):
        with ExitStack() as stack:
            run = Session(
                cluster_of(flowlog_broker), stack, Decoding(), **shared
            ).connection.execute
            found = run("select current_setting('TimeZone'), getvariable('v')").fetchall()
            assert found == [("UTC", None)]
            run("create table t (a int); create temp table u (a int); create macro m() as 1")
            run("set TimeZone = 'Asia/Tokyo'; set variable v = 1")
    shared["database"].close()
