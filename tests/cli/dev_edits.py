"""The tutorial's app, twenty kinds of edit to it, and what a first run of each version gives."""

from __future__ import annotations

import json
import sqlite3
from contextlib import closing
from itertools import compress
from pathlib import Path
from urllib.request import urlopen

from tests.docs.blocks import DOCS, blocks
from tests.docs.walkthrough import FILE
from tests.waiting import stretched

PRICES = """
FACTOR = 1


def charged(price):
    return price * FACTOR
"""
FOLD = "    return total + sale.price\n"
COUNT = "@app.table(sales)\ndef visits(count: int, sale: Sale) -> int:\n    return count + 1\n"

# Each is a name, a file, and replacements. An edit builds on those before it.
EDITS: list[tuple[str, str, dict[str, str]]] = [
    ("correct a fold", "cafe.py", {FOLD: "    return total + 2 * sale.price\n"}),
    ("a comment", "cafe.py", {"@dataclass\n": "# One row of a file.\n\n@dataclass\n"}),
    ("rename a table", "cafe.py", {"def revenue": "def income", "revenue.to": "income.to"}),
    ("a window's size", "cafe.py", {'"1h"': '"30m"'}),
    ("a window's grace", "cafe.py", {'grace="10m"': 'grace="20m"'}),
    (
        "a state's type",
        "cafe.py",
        {
            "total: Decimal": "total: int",
            "-> Decimal": "-> int",
            "2 * sale.price": "int(100 * sale.price)",
        },
    ),
    ("a table's key", "cafe.py", {'by="item"': "by=lambda sale: sale.item[0]"}),
    ("add a table", "cafe.py", {"database = ": f"{COUNT}\n\ndatabase = "}),
    ("a source's key", "cafe.py", {'value=Sale, key="shop"': 'value=Sale, key="item"'}),
    ("remove a table", "cafe.py", {COUNT: ""}),
    (
        "call another module",
        "cafe.py",
        {
            "import flowlog as fl\n": "import flowlog as fl\nimport prices\n",
            "sale.price)": "prices.charged(sale.price))",
        },
    ),
    ("a constant in another module", "prices.py", {"FACTOR = 1": "FACTOR = 3"}),
    ("a helper in another module", "prices.py", {"price * FACTOR": "price + FACTOR"}),
    ("when results are emitted", "cafe.py", {', emit="close"': ""}),
    ("a window's kind", "cafe.py", {'fl.tumbling("30m",': 'fl.hopping("1h", every="30m",'}),
    (
        "add a filter",
        "cafe.py",
        {"(sales, window": '(sales.filter(lambda sale: sale.item != "tea"), window'},
    ),
    ("the records' times", "cafe.py", {'ts="at"': "ts=lambda sale: sale.at.replace(minute=0)"}),
    (
        "a field's type",
        "cafe.py",
        {
            "price: Decimal": "price: str",
            "charged(sale.price)": "charged(int(sale.price[0]))",
            "price > 3": "price > '3'",
        },
    ),
    ("a sink's column", "cafe.py", {'table="revenue", key="shop"': 'table="revenue", key="item"'}),
    ("remove a window", "cafe.py", {', window=fl.hopping("1h", every="30m", grace="20m")': ""}),
]


def write_tutorial(folder: Path) -> None:
    """The files that a reader has at the end of the page. They are read without the usual pause."""
    (folder / "incoming").mkdir(parents=True)
    for block in blocks(DOCS / "guide/first-app.md"):
        if (found := FILE.search(block.introduction)) and not found[2].startswith("test_"):
            with (folder / found[2]).open("a") as file:
                file.write(block.text + ("\n\n" if found[2].endswith(".py") else ""))
    (folder / "prices.py").write_text(PRICES)
    edit(folder / "cafe.py", {'*.csv", ': '*.csv", settle="10ms", '})


def edit(file: Path, replacements: dict[str, str]) -> None:
    text = file.read_text()
    for old, new in replacements.items():
        assert old in text, f"{file.name} lacks {old!r}"
        text = text.replace(old, new)
    file.write_text(text)


def results(folder: Path, http: str) -> dict[str, object]:
    """The rows of all tables, and the columns and rows of the sink's target."""

    def get(path: str) -> dict:
        with urlopen(f"http://{http}/v1/tables{path}", timeout=stretched(10)) as response:
            return json.load(response)

    found: dict[str, object] = {}
    for name in (one["name"] for one in get("")["tables"]):
        found[name] = sorted(json.dumps(row, sort_keys=True) for row in get(f"/{name}")["entries"])
    with closing(sqlite3.connect(folder / "cafe.db")) as database:
        # Unlike a new table, an altered one has new columns at its end, and lets changed ones be NULL.
        columns = (
            "select name, type, pk from pragma_table_info('revenue') order by pk = 0, pk, name"
        )
        found["columns"] = database.execute(columns).fetchall()
        names = ", ".join(column[0] for column in found["columns"])
        found["sink"] = sorted(database.execute(f"select {names} from revenue"))
    return found


def without_emptied_columns(found: dict, wanted: list[tuple]) -> dict:
    """The results without the columns of removed fields, which the sink empties but never drops."""
    is_kept = [
        column in wanted or any(row[index] is not None for row in found["sink"])
        for index, column in enumerate(found["columns"])
    ]
    return found | {
        "columns": list(compress(found["columns"], is_kept)),
        "sink": [tuple(compress(row, is_kept)) for row in found["sink"]],
    }
