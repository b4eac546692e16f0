"""The cookbook's own Python and SQL, and seeded records for both."""

from __future__ import annotations

import random
import re
import sqlite3
import sys
from collections import Counter
from contextlib import closing
from dataclasses import astuple, dataclass, fields, is_dataclass
from pathlib import Path
from types import ModuleType

import duckdb

import flowlog as fl
from flowlog.streams.transports.memory.cluster import START_MS
from tests.docs.blocks import DOCS, blocks
from tests.streams.arrivals import Sent

PAGE = DOCS / "guide" / "cookbook.md"
GRACE_MS = 30_000
SPAN_S = 240
LAST = "~"
"""Begins the keys of the records that move time past all others. Their results do not count."""


@dataclass(frozen=True)
class Recipe:
    """setup: the Python of the introductions above it; the last one makes its app."""

    title: str
    section: str
    setup: str
    python: str
    sql: str

    @property
    def has_sink(self) -> bool:
        return "fl.io.sql(" in self.python

    @property
    def queries(self) -> dict[str, str]:
        """By the topic or SQL table that it writes."""
        outputs = re.findall(r'(?:\bto=|\.to\(|\btable=)"([\w-]+)"', self.python)
        return dict(zip(outputs, self.sql.split(";"), strict=True))


def _read_recipes():
    queries = {block.heading: block.text for block in blocks(PAGE, "sql")}
    sections, setup = re.findall(r"^## (.*)$", PAGE.read_text(), re.MULTILINE), ""
    for block in blocks(PAGE, "python"):
        if block.heading in sections:
            section, setup = block.heading, setup + block.text
        elif block.heading in queries:
            yield Recipe(block.heading, section, setup, block.text, queries[block.heading])


RECIPES = {recipe.title: recipe for recipe in _read_recipes()}
"""Those that have a query."""


def program_without_query(title):
    """The app of a recipe for commands and events, behind the page's imports."""
    [python] = (block.text for block in blocks(PAGE, "python") if block.heading == title)
    return f"from dataclasses import dataclass\nimport flowlog as fl\n{python}"


def program(recipes):
    """One app with recipes of one section."""
    return "\n".join([recipes[0].setup, *(recipe.python for recipe in recipes)])


def load(source, monkeypatch):
    module = ModuleType("cookbook")
    monkeypatch.setitem(sys.modules, module.__name__, module)  # Dataclasses look their module up.
    exec(compile(source, "cookbook", "exec", dont_inherit=True), vars(module))
    return module


def some_records(page, seed, start_ms=START_MS):
    """For the topics that the page's app reads. Many have the same time, also within a key."""
    pick, records, versions = random.Random(seed), [], {}
    symbols, people, categories = "ABCDE", "abcdefghijkl", "uvwxyz"

    def time():
        return start_ms + 5_000 * pick.randrange(SPAN_S // 5)

    def add(topic, key, value, at):
        if topic in read:
            records.append(Sent(topic, key, value, at))

    read = _read_topics(page)
    for id_ in pick.sample(range(1_000), 90):
        symbol, price = pick.choice(symbols), pick.randrange(94, 105)
        buyer, seller = pick.sample(people[:6], 2)
        at = time()
        for delay_ms in pick.choice([[0]] * 4 + [[0, 0], [0, 15_000]]):
            trade = page.Trade(symbol, id_, price, buyer, seller, at + delay_ms)
            add("trades", symbol, trade, trade.ts)
    for _ in range(70):
        name = pick.choice(["quote", "form", "receipt"])
        click = page.Click(pick.choice(people), name, pick.choice(symbols), time())
        add("clicks", click.visitor, click, click.ts)
    if "traders" in read or "rules" in read:
        for _ in range(20):  # SQL does not say which of two versions of one time is valid.
            name, at = pick.choice(people[:6]), time()
            versions["traders", name, at] = page.Trader(name, pick.choice(["NO", "PE", "VN"]), at)
            name, at = pick.choice(people[:3]), time()
            versions["rules", name, at] = page.Rule(name, pick.randrange(94, 105), at)
        for (topic, name, at), row in versions.items():
            add(topic, name, row, at)
    if "products" in read:
        for _ in range(70):
            row = page.Product(pick.choice(categories[:2] * 5 + categories), pick.randrange(6))
            add("products", f"p{pick.randrange(16)}", pick.choice([row, row, row, None]), time())
        for _ in range(25):
            row = page.Wish(pick.choice(categories[1] * 4 + categories[1:]), pick.randrange(2, 8))
            add("wishes", f"w{pick.randrange(9)}", pick.choice([row, row, row, None]), time())
    return records


def last_records(page, start_ms=START_MS):
    """Much later than `some_records`, with keys for each of four partitions."""
    at, records = start_ms + 3_000 * SPAN_S, []
    for key in (f"{LAST}{n}" for n in range(12)):
        records.append(Sent("trades", key, page.Trade(key, 0, 0, key, key, at), at))
        records.append(Sent("clicks", key, page.Click(key, key, key, at), at))
    read = _read_topics(page)
    return [one for one in records if one.topic in read]


def _read_topics(page):
    parts = page.app.topology().sub_topologies
    names = {source.topic.name for part in parts for source in part.sources}
    return names | ({"rules"} if hasattr(page, "rules") else set())


def batch_answers(recipes, records):
    """By output, the rows that DuckDB computes from the records in their order of arrival."""
    with closing(duckdb.connect(config={"threads": 1})) as database:
        for topic in {one.topic for one in records}:
            _create_table(database, topic, [one for one in records if one.topic == topic])
        return {
            output: counted(database.sql(query).fetchall())
            for recipe in recipes
            for output, query in recipe.queries.items()
        }


def _create_table(database, name, records):
    """Rows with a time are all kept. Of the others, each key has its last."""
    columns = [field.name for field in fields(next(one.value for one in records if one.value))]
    if "ts" in columns:
        rows = [astuple(one.value) for one in records]
    else:
        columns, latest = ["key", *columns], {one.key: one.value for one in records}
        rows = [(key, *astuple(value)) for key, value in latest.items() if value]
    values = ", ".join(map(repr, rows))
    database.sql(f"create table {name} as from (values {values}) t({', '.join(columns)})")


def rows_in_sink(folder: Path, table: str):
    with closing(sqlite3.connect(folder / "shop.db")) as database:
        return database.execute(f"select * from {table}").fetchall()


def counted(rows):
    """Flat rows, with how often each occurs."""
    flat = (tuple(_columns(row)) for row in rows)
    return Counter(row for row in flat if not str(row[0]).startswith(LAST))


def _columns(value):
    if isinstance(value, fl.Windowed):
        value = value.key, value.start
    elif is_dataclass(value):
        value = astuple(value)
    elif isinstance(value, dict):
        value = tuple(value.values())
    if isinstance(value, tuple | list):
        for part in value:
            yield from _columns(part)
    else:
        yield round(value, 6) if isinstance(value, float) else value
