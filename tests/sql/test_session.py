"""Statements over topics: names, what is fetched, changing columns, errors and limits."""

import _thread
import threading
from dataclasses import replace

import pytest

from flowlog.client.topics import NewTopic, create_topic
from flowlog.errors import FlowlogError
from flowlog.sql import following, session, views
from tests.frames.logs import START_MS, cluster_of, write
from tests.sql.asking import asking, rows_of
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def cluster(flowlog_broker):
    cluster = cluster_of(flowlog_broker)
    odd = {1500: {"n": 0.5, "rare": "x"}}
    for name, partitions, values in [
        ("clicks", 4, [{"n": n, "page": f"/{n % 3}"} for n in range(100)]),
        ("page-titles", 1, [{"page": "/1", "title": "One"}]),
        ("titles.csv", 1, [{"page": "/2", "title": "Two"}]),
        ("drifting", 1, [odd.get(n, {"n": 1}) for n in range(3000)]),
        ("broken", 1, [{"n": 1}, b"{", {"n": 2}]),
        ("Twin", 1, [{"n": 1}]),
        ("twin", 1, [{"n": 2}]),
    ]:
        create_topic(cluster, NewTopic(name, partitions))
        write(flowlog_broker, name, values, partitions=partitions)
    return cluster


@pytest.fixture
def ask(cluster):
    with asking(cluster) as ask:
        yield ask


@pytest.mark.parametrize(
    ("text", "rows"),
    [
        ('select title, count(*) from CLICKS join "page-titles" using (page) group by 1', [("One", 33)]),
        ('select title from "titles.csv"', [("Two",)]),
        ("select n from Twin", [(1,)]),
        ("create view v as from clicks; select max(n) from v", [(99,)]),
        ("create table t as from clicks where n < 2; select count(*) from t", [(2,)]),
        ("create temp table clicks as from clicks where n < 2; select count(*) from clicks", [(2,)]),
        ("pivot (select page from clicks) on page", [(34, 33, 33)]),
        ("select sum(n) from drifting", [(2999.5,)]),
        ("select max(rare) from drifting", [("x",)]),
        ("select count(columns(* exclude (_headers, _key))) from drifting", [(3000, 1, *[3000] * 4)]),
    ],
)  # fmt: skip
def test_a_statement_finds_its_topics_and_their_columns(ask, text, rows):
    assert ask(text) == rows


@pytest.mark.parametrize(
    ("condition", "count", "fetched"),
    [
        ("_partition in (0, 3)", 50, 50),
        ("_partition = 1 and _offset between 5 and 7", 3, 3),
        ("_offset = 1 or _offset = 3", 8, 12),
        (f"_timestamp >= to_timestamp({START_MS // 1000 + 90})", 10, 10),
        ("_timestamp > now() - interval 1 hour", 0, 0),
        ("_offset > 20 or n = 0", 17, 100),
    ],
)
def test_conditions_limit_what_is_fetched(ask, condition, count, fetched):
    assert ask(f"select count(n) from clicks where {condition}") == [(count,)]
    assert ask.query.watch.read_count == fetched


def test_a_column_that_the_plan_missed_is_read_after_all(ask, monkeypatch):
    find_needs = views.find_needs

    def forgetful(connection, text):
        needs = find_needs(connection, text)
        for scans in needs.scans.values():
            scans[0] = replace(scans[0], columns=frozenset({"page"}))
        return needs

    monkeypatch.setattr(views, "find_needs", forgetful)
    assert ask("select sum(n) from clicks") == [(4950,)]


@pytest.mark.parametrize(
    ("text", "message", "hint"),
    [
        ("from clcks", "no topic or table 'clcks'", "did you mean clicks?"),
        ("from click.s", "no topic or table 'click.s'", "need a running worker"),
        ("select\npgae from clicks", "no column 'pgae' (line 2", "did you mean page?"),
        ("select summ(n) from clicks", "summ does not exist", 'did you mean "sum"?'),
        ("from page-titles", "syntax error", 'needs double quotes: "page-titles"'),
        ("select at from clicks", "syntax error", 'needs double quotes: "at"'),
        ("select 'é', at, end from clicks", "syntax error", 'needs double quotes: "at"'),
        ("from clicks where n = 1 and from = 'x'", "syntax error", 'double quotes: "from"'),
        ("from clicks order by order", "syntax error", 'needs double quotes: "order"'),
        ("from Twin, twin", "cannot name both", ""),
        (
            "create or replace view clicks as from clicks limit 1",
            "cannot be replaced",
            "another name",
        ),
        ("from TWIN", "could be Twin or twin", ""),
        ("select page::int from clicks", "Could not convert string '/", ""),
        ("select sum(n) from broken", "offset 1 of broken-0 cannot be decoded", "--on-error null"),
    ],
)
def test_an_error_says_what_to_do_and_the_session_goes_on(ask, text, message, hint):
    with pytest.raises(FlowlogError) as raised:
        ask(text)
    assert message in str(raised.value)
    assert hint in raised.value.hint
    assert ask("select count(*) from clicks") == [(100,)]


@pytest.mark.parametrize("text", ["from clicks limit", "select n frm clicks", "select (1", "?!"])
def test_other_syntax_errors_blame_no_keyword(ask, text):
    with pytest.raises(FlowlogError) as raised:
        ask(text)
    assert not raised.value.hint


def test_columns_that_change_after_rows_were_delivered_are_an_error(
    flowlog_broker, flowlog_topic, ask, monkeypatch
):
    monkeypatch.setattr(session, "HELD_BYTES", 0)
    topic, text = flowlog_topic(), "x" * 3000
    write(flowlog_broker, topic, [{"n": "?" if n == 8500 else n, "s": text} for n in range(10_000)])
    with pytest.raises(FlowlogError, match="the field 'n' is not always int64") as raised:
        ask(f'select n, s from "{topic}"')
    assert "--sample all" in raised.value.hint


def test_a_scan_that_a_limit_ends_leaves_no_thread(ask):
    assert len(ask("from drifting limit 1")) == 1
    assert not [one for one in threading.enumerate() if one.name.startswith("flowlog-frames")]


def test_the_session_goes_on_after_a_result_that_was_not_read_to_its_end(ask, monkeypatch):
    monkeypatch.setattr(session, "HELD_BYTES", 0)
    with ask.session.query("from drifting, range(1e6::int)") as query, query.run("text") as result:
        assert result.rest is not None
    assert ask("select count(*) from clicks") == [(100,)]


@pytest.mark.parametrize(
    ("text", "kind"), [("Query interrupted", KeyboardInterrupt), ("other", RuntimeError)]
)
def test_duckdbs_error_for_ctrl_c_is_an_interrupt_again(ask, text, kind):
    """DuckDB raises it if the signal comes during a call in the main thread, such as a rollback."""
    with pytest.raises(kind), ask.session.query("select 1"):
        raise RuntimeError(text)


def test_a_statement_ends_the_transaction_that_an_interrupted_one_has_left(ask):
    ask.session.connection.begin()
    assert ask("select count(*) from clicks") == [(100,)]


def test_ctrl_c_stops_work_that_has_only_just_been_handed_over(ask, monkeypatch):
    pool, has_begun, ended = ask.session._thread, threading.Event(), []

    def work():
        has_begun.set()
        ended.append(ask.session._stopping.wait(30))

    def submit(run, submit=pool.submit):
        submit(run)
        assert has_begun.wait(30)
        raise KeyboardInterrupt

    monkeypatch.setattr(pool, "submit", submit)
    with pytest.raises(KeyboardInterrupt):
        ask.session.call(work)
    assert ended == [True]


def test_the_session_goes_on_after_ctrl_c(ask):
    def interrupt(query):
        wait_until(lambda: query.watch.read_count)
        _thread.interrupt_main()

    with ask.session.query("select sum(hash(range, n)) from clicks, range(1e15::bigint)") as query:
        (thread := threading.Thread(target=interrupt, args=[query])).start()
        with pytest.raises(KeyboardInterrupt), query.run("text"):
            pass
    thread.join()
    assert ask("select count(*) from clicks") == [(100,)]


class EnoughError(Exception):
    pass


@pytest.mark.parametrize(
    ("text", "results", "replaces"),
    [
        ("select n from {} where n in (0, 1, 2, 4, 9, 11, 13)", [[(0,), (1,)], [(2,)], [(4,)]], False),
        ("select count(n) from {}", [[(2,)], [(4,)], [(6,)]], True),
    ],
)  # fmt: skip
def test_a_followed_query_shows_new_rows_or_its_new_result(
    flowlog_broker, flowlog_topic, cluster, ask, monkeypatch, text, results, replaces
):
    monkeypatch.setattr(following, "POLL_S", 0.01)
    monkeypatch.setattr(following, "RERUN_S", 0.01)
    topic, shown = flowlog_topic(), []

    def show(result, is_whole):
        assert is_whole == replaces
        shown.append([row for batch in result.batches() for row in rows_of(batch)])

    def write_more():  # The topic is empty at first.
        if len(shown) == 3:
            raise EnoughError
        write(flowlog_broker, topic, [{"n": 2 * len(shown)}, {"n": 2 * len(shown) + 1}])

    with pytest.raises(EnoughError), ask.session.query(text.format(f'"{topic}"')) as query:
        following.follow(cluster, query, "typed", show, write_more)
    assert shown == results


def test_a_followed_topic_shows_no_columns_until_it_has_some(
    flowlog_broker, flowlog_topic, cluster, ask, monkeypatch
):
    monkeypatch.setattr(following, "POLL_S", 0.01)
    topic = flowlog_topic()

    def show(result, is_whole):
        assert "n" in result.names  # A CSV's header cannot change.
        raise EnoughError

    with pytest.raises(EnoughError), ask.session.query(f'from "{topic}"') as query:
        following.follow(
            cluster, query, "flat", show, lambda: write(flowlog_broker, topic, [{"n": 1}])
        )


@pytest.mark.parametrize("time", ["now()", "ago(interval 1 hour)"])
def test_a_followed_query_that_uses_the_clock_needs_no_new_records(cluster, ask, monkeypatch, time):
    monkeypatch.setattr(following, "RERUN_S", 0.01)
    monkeypatch.setattr(following, "_wait_for_records", lambda *_, **__: pytest.fail("it waits"))
    shown = []

    def show(result, is_whole):
        shown.append(result)
        if len(shown) == 2:
            raise EnoughError

    text = f"select count(*), {time} from clicks"
    with pytest.raises(EnoughError), ask.session.query(text) as query:
        following.follow(cluster, query, "text", show, lambda: None)
