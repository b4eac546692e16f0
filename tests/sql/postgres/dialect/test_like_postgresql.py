"""With `--dialect postgres`, a query gets the answer of a real PostgreSQL, or an error."""

from collections import Counter
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import psycopg
import pytest

from flowlog.sql.postgres.dialect import expressions
from flowlog.sql.postgres.dialect.parsing import ALLOWED, parse
from flowlog.sql.postgres.dialect.queries import Translator
from flowlog.sql.postgres.dialect.scopes import Scope
from flowlog.sql.postgres.dialect.signatures import SIGNATURES, choose
from tests.sql.postgres.dialect.allowed import SYNTAX, calls_of, casts, on_samples
from tests.sql.postgres.dialect.comparing import both_servers
from tests.sql.postgres.dialect.dashboards import dashboard_query

pytestmark = pytest.mark.servers

ALLOWED_SIGNATURES = [one for some in SIGNATURES.values() for one in some if one.build]
WITH_PARAMETERS = [
    (
        "select id from requests where ts > %s and host like %s order by 1 limit %s",
        ["2024-10-30", r"db\_%", 5],
    ),
    (
        "select %s / 2, %s * 2, %s + 1, %s, %s::int",
        [7, Decimal("1.50"), date(2024, 1, 31), "a", "12"],
    ),
    ("select count(*) from requests where status = any(%s) and price > %s", [[200, 404], "19.99"]),
    (
        "select %s - %s, 1.5 + %s, coalesce(%s, 2)",
        [datetime(2024, 1, 1, tzinfo=UTC), timedelta(1), "0.125", None],
    ),
]


@pytest.fixture(scope="module")
def pair(flowlog_broker):
    with both_servers(flowlog_broker) as both:
        yield both


def report(outcomes):
    return "\n".join(f"{one.kind}: {one.text[-330:]}\n    {one.detail}" for one in outcomes)


def assert_same(outcomes):
    others = [one for one in outcomes if one.kind != "same"]
    assert not others, report(others)


def generated_calls():
    """Lists of expressions that fit into one query, each with their role."""
    by_role = {"scalar": list(casts())}
    for one in ALLOWED_SIGNATURES:
        by_role.setdefault(one.role, []).extend(calls_of(one))
    for role, calls in by_role.items():
        size = 1 if role == "rows" else 40
        yield from ((calls[n : n + size], role) for n in range(0, len(calls), size))


@pytest.mark.parametrize(
    "zone", ["Europe/Oslo", pytest.param("America/St_Johns", marks=pytest.mark.slow)]
)
def test_every_allowed_function_operator_and_cast_gives_the_answer_of_postgresql(pair, zone):
    outcomes = []
    for calls, role in generated_calls():
        if (together := pair.compare(on_samples(calls, role), zone)).kind != "same":
            alone = [pair.compare(on_samples([one], role), zone) for one in calls]
            outcomes += [one for one in alone if one.kind != "same"] or [together]
    assert_same(outcomes)


def test_the_generated_calls_reach_every_allowed_signature(monkeypatch):
    reached = set()

    def noting(name, values):
        reached.add((chosen := choose(name, values))[0])
        return chosen

    monkeypatch.setattr(expressions, "choose", noting)
    for calls, role in generated_calls():
        Translator(None, {}).query(parse(on_samples(calls, role)), Scope())
    assert [(one.name, one.parameters) for one in ALLOWED_SIGNATURES if one not in reached] == []


def test_all_allowed_syntax_gives_the_answer_of_postgresql(pair):
    assert_same(pair.compare(text, "Europe/Oslo") for text in SYNTAX)
    assert_same(pair.compare(text, values=values) for text, values in WITH_PARAMETERS)


def test_the_compared_queries_use_every_allowed_node_and_argument():
    texts = [*SYNTAX, *(text.replace("%s", "$1") for text, _ in WITH_PARAMETERS)]
    used = {
        (type(node), name)
        for text in texts
        for node in parse(text).walk()
        for name in ["", *(name for name, value in node.args.items() if value)]
    }
    allowed = {(kind, name) for kind, names in ALLOWED.items() for name in ["", *names]}
    assert allowed - used == set()


@pytest.mark.parametrize(
    ("expression", "state"),
    [
        *((f"cores::{kind} / 0", "22012") for kind in ("int8", "numeric", "float8")),
        ("cores % 0", "22012"),
        ("2147483647 + cores::int", "22003"),
        ("(cores * 100000)::int2", "22003"),
        ("'1e308'::float8 * cores", "22003"),
        ("(cores * 1000)::numeric(3, 1)", "22003"),
        ("ln(cores - 1)", "22003"),
        ("(cores || '.5')::int", "22P02"),
        ("host + 1", "0A000"),
        ("host = cores", "42804"),
        ("round(cores::float8, 2)", "42883"),
        ('"HOST"', "42703"),
        ("host, count(*)", "42803"),
        ("cores c, c + 1", "42703"),
    ],
)
def test_what_fails_in_postgresql_fails_here(pair, expression, state):
    outcome = pair.compare(f"select {expression} from hosts")
    assert (outcome.kind, outcome.detail[0]) == ("both failed", state), outcome.detail


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("select soundex('a')", "the function soundex"),
        ("select sqrt(2.0)", r"sqrt\(numeric\)"),
        ("select '1'::money", "MONEY"),
        ("select 1 from hosts group by cube (host)", "CUBE"),
        ("with recursive a as (select 1) select * from a", "RECURSIVE"),
        ("select 1 from hosts natural join requests", "NATURAL|METHOD"),
        ("select 1 from hosts for update", "FOR UPDATE"),
        ('select host collate "en_US" from hosts', "COLLATE"),
        ('select 1 from hosts order by host collate "en_US"', "COLLATE"),
        ('select upper(host collate "C") from hosts', "COLLATE"),
        ("select '01/02/2024'::date", "01/02/2024"),
        ("select now() at time zone 'CET'", "CET"),
        ("select to_char(now(), 'DDth')", "'th'"),
        (r"select 'a' ~ '\ma'", r"\\m"),
        ("select substring('ab' from 'a|ab')", "alternatives"),
        ("select (1 / 3.0)::text", "without a fixed scale"),
        ("select sum(1::real)", r"sum\(real\)"),
        ("select version() from hosts, (with hosts as (select 1) select 2) x", "version"),
        ("select user from hosts", "USER"),
        ("select host, current_user from hosts", "CURRENT_USER"),
    ],
)
def test_what_was_not_compared_is_refused_by_name(pair, text, named):
    with pytest.raises(psycopg.errors.FeatureNotSupported, match=named):
        pair.ours.execute(text)


@pytest.mark.parametrize("count", [100, pytest.param(2000, marks=pytest.mark.slow)])
def test_no_dashboard_query_differs_in_silence_and_most_are_answered(pair, count):
    outcomes = [pair.compare(*dashboard_query(seed)) for seed in range(count)]
    counts = Counter(one.kind for one in outcomes)
    reasons = [one.detail[1].split("\n")[0] for one in outcomes if one.kind == "refused"]
    print(counts, Counter(reasons))
    assert not counts["differs"], report(one for one in outcomes if one.kind == "differs")
    unnamed = [one for one in outcomes if one.kind == "refused" and one.detail[0] != "0A000"]
    assert not unnamed, report(unnamed)
    assert counts["same"] >= 0.95 * count
    assert sum(one.kind == "same" and one.detail > 0 for one in outcomes) >= 0.85 * count
