"""A name that is both a topic and an app's table."""

from dataclasses import dataclass
from datetime import UTC, datetime

import psycopg
import pytest

import flowlog as fl
from tests.frames.logs import cluster_of
from tests.sql.asking import asking
from tests.sql.postgres.serving import connect, serving

pytestmark = pytest.mark.thorough


@dataclass
class Stock:
    count: int
    seen: datetime


@pytest.fixture(scope="module")
def cluster(flowlog_broker, tmp_path_factory):
    app, now = fl.App("shop", partitions=1), datetime.now(UTC)
    for name in "stock", "fresh":
        app.table(name, key=str, value=Stock)
    sales = app.topic("sales", key=str, value=Stock)
    sales.count(name="sold")
    folder = str(tmp_path_factory.mktemp("state"))
    with app.running(flowlog_broker.bootstrap, state_dir=folder, http="127.0.0.1:0") as client:
        for topic in app.topics["stock"], sales:
            for key, count in ("a", 7), ("b", 4), ("a", 10):
                client.send(topic, Stock(count, now), key=key)
        client.send(app.topics["fresh"], Stock(3, now), key="a")
        client.caught_up()
        yield cluster_of(flowlog_broker)


@pytest.mark.parametrize(
    ("text", "total", "is_warned"),
    [
        ("select sum(count) from stock", 21, True),
        ("select sum(count) from shop.stock", 14, False),
        ("select sum(count) from stock where _offset >= 0", 21, False),
        ("select sum(count) from sales", 21, False),
    ],
)
def test_a_tables_bare_name_gives_a_warning_that_names_the_table(cluster, text, total, is_warned):
    with asking(cluster) as ask:
        assert ask(text) == [(total,)]
        warnings = list(ask.query.watch.warnings.values())
    assert ["write shop.stock" in one for one in warnings] == [True] * is_warned


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
def test_a_total_of_several_versions_is_an_error_where_warnings_are_hidden(cluster, dialect):
    with serving(cluster.settings, dialect) as server, connect(server) as client:
        with pytest.raises(psycopg.DataError, match=r"write shop\.stock"):
            client.execute("select sum(count) from stock")
        for text, total in {
            "select sum(count) from shop.stock": 14,
            "select sum(count) from stock where _offset >= 0": 21,
            "select sum(count) from stock group by seen": 21,
            "select max(count) from stock": 10,
            "select sum(count) from fresh": 3,
        }.items():
            assert client.execute(text).fetchall() == [(total,)]
