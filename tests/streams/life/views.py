"""The shop's views and its steps over changing rows. Each reads `spent`, and is compared with DuckDB."""

from collections import Counter
from datetime import UTC, datetime
from typing import NamedTuple

import duckdb

from tests.streams.life import records


class View(NamedTuple):
    """`code`: Python that gives the same rows as the query; without it, the query is a view.

    has_keys: the query's first column is the table's key.
    """

    sql: str
    code: str = '{name} = app.view("{name}", """{sql}"""{backfill})'
    has_keys: bool = False


VIEWS = {
    "classes": View("select kind, count(*) as n, max(weight) as most from {rows} group by kind"),
    "peers": View("""select a._key as who, b._key as other from {rows} a
        left join {rows} b on a.kind = b.kind and a.weight < b.weight"""),
    "heaviest": View("select _key as who, weight from {rows} order by weight desc, _key limit 2"),
    "places": View("""select _key as who, rank() over w as place, sum(weight) over w as total,
        lead(weight) over (order by weight, _key) as next from {rows}
        window w as (partition by kind order by weight)"""),
    "above": View("select _key as who from {rows} where weight > (select avg(weight) from {rows})"),
    "levels": View("""select kind, median(weight) as middle from {rows} group by rollup (kind)
        except select kind, weight from {rows}"""),
    "recent": View("""select _key as who, current_date - date '2026-01-01' as age from {rows}
        where current_date <= date '2026-01-01' + 2 * weight::int"""),
    "loners": View("""select min(a.weight) as least, count(distinct a.kind) as kinds from {rows} a
        anti join {rows} b on a.weight = b.weight + 1 group by a.weight % 2"""),
    "matches": View(
        "select a.weight, b.kind from {rows} a full join {rows} b on a.kind = b.weight % 3",
        """
lefts = {rows}.by(lambda size: size.kind, name="lefts", key=int)
rights = {rows}.by(lambda size: size.weight % 3, name="rights", key=int)

@app.join(lefts, rights, how="outer"{backfill})
def matches(left: Size | None, right: Size | None) -> Match:
    return Match(left and left.weight, right and right.kind)
""",
    ),
    "extremes": View(
        "select kind::text, min(weight), max(weight), count(distinct weight) from {rows} group by kind",
        """
kinds = {rows}.by(lambda size: str(size.kind), name="kinds", key=str)
spread = fl.agg(least=fl.min("weight"), most=fl.max("weight"), weights=fl.distinct("weight"))
extremes = app.table(kinds, name="extremes", agg=spread, drop_empty=True{backfill})
""",
        has_keys=True,
    ),
    "podium": View(
        """select _key, kind, weight from {rows}
        qualify row_number() over (partition by kind order by weight desc, _key desc) = 1""",
        'podium = {rows}.top(1, by="weight", per="kind", name="top").to_table(name="podium"{backfill})',
        has_keys=True,
    ),
}
ROWS = '{rows} = spent.map(size_of, name="{rows}"{backfill})'


def step_of(name):
    """Its lines of the program."""
    view, rows = VIEWS[name], f"{name}_rows"
    names = {"name": name, "rows": rows, "sql": view.sql.format(rows=rows)}
    return f"\n{ROWS}\n{view.code}\n".format(**names, backfill="{backfill}")


def row_of(name, key, value):
    """As the query has it."""
    return (key, *value.values()) if VIEWS[name].has_keys else tuple(value.values())


def batch_answer(name, spent, now_ms):
    """`spent`: the marks by user."""
    with duckdb.connect() as database:
        database.execute("create table sizes (_key text, kind bigint, weight bigint)")
        for user, marks in spent.items():
            size = records.size_of(records.Marks0(marks))
            database.execute("insert into sizes values (?, ?, ?)", [user, size.kind, size.weight])
        today = f"date '{datetime.fromtimestamp(now_ms / 1000, UTC).date()}'"
        sql = VIEWS[name].sql.format(rows="sizes").replace("current_date", today)
        return Counter(database.execute(sql).fetchall())
