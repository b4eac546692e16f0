"""A field that no sample of a large topic has is searched in the records that a statement selects."""

import pytest

from flowlog.client.topics import NewTopic, create_topic
from flowlog.errors import FlowlogError
from flowlog.sql import session
from flowlog.sql.postgres.dialect.statement import TranslatedStatement
from tests.frames.logs import cluster_of, producer_of, send, write
from tests.sql.asking import asking, rows_of

pytestmark = pytest.mark.thorough

RECENT = "_timestamp > now() - interval '50 minutes'"


@pytest.fixture(scope="module")
def cluster(flowlog_broker):
    cluster = cluster_of(flowlog_broker)
    create_topic(cluster, NewTopic("calls", 1))
    usual = [{"ms": 1}] * 1100
    write(flowlog_broker, "calls", [*usual, {"old": 1}])
    recent = [{"value": value} for value in [{"failure": "busy"}, *usual]]
    send(producer_of(flowlog_broker), "calls", recent)
    return cluster


@pytest.fixture
def answer(cluster, monkeypatch):
    monkeypatch.setattr(session, "SMALL_RECORDS", 100)

    def answer(text):
        with asking(cluster) as ask, ask.session.query("select 1") as query:
            TranslatedStatement(ask.session.connection, query, text)
            with query.run("typed") as result:
                return [row for batch in result.batches() for row in rows_of(batch)]

    return answer


@pytest.mark.parametrize(
    "text",
    [
        f"select count(failure) from calls where {RECENT}",
        f"select count(*) from public.calls c where (c.{RECENT} and c.failure = 'busy') and true",
        f"with recent as (select * from calls where {RECENT}) select count(failure) from recent"
        " where true",
        f"select count(b.failure) from calls a join calls b using (_offset) where b.{RECENT}",
        "select count(failure) from calls where _offset > 1000",
    ],
)
def test_a_rare_field_is_found_in_the_selected_records(answer, text):
    assert answer(text) == [(1,)]


def test_the_other_records_are_not_searched(answer):
    with pytest.raises(FlowlogError, match="there is no column 'old'"):
        answer(f"select old from calls where {RECENT}")
