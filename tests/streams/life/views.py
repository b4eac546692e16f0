"""The shop's views. Each reads the table `spent`, and is compared with DuckDB's answer."""

from collections import Counter

import duckdb

from tests.streams.life import records

VIEWS = {
    "classes": "select kind, count(*) as n, max(weight) as most from {rows} group by kind",
    "peers": """select a._key as who, b._key as other from {rows} a
        left join {rows} b on a.kind = b.kind and a.weight < b.weight""",
    "heaviest": "select _key as who, weight from {rows} order by weight desc, _key limit 2",
}
VIEW = '''
{name}_rows = spent.map(size_of, name="{name}_rows"{{backfill}})
{name} = app.view("{name}", """{sql}"""{{backfill}})
'''


def step_of(name):
    """Its lines of the program."""
    return VIEW.format(name=name, sql=VIEWS[name].format(rows=f"{name}_rows"))


def batch_answer(name, spent):
    """`spent`: the marks by user."""
    with duckdb.connect() as database:
        database.execute("create table sizes (_key text, kind bigint, weight bigint)")
        for user, marks in spent.items():
            size = records.size_of(records.Marks0(marks))
            database.execute("insert into sizes values (?, ?, ?)", [user, size.kind, size.weight])
        return Counter(database.execute(VIEWS[name].format(rows="sizes")).fetchall())
