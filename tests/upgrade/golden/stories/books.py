"""Chains of views with a sink: `stored/books.py`."""

import json
import sqlite3
from collections import Counter
from contextlib import closing

from tests.upgrade.golden.story import Story, last_values, pairs
from tests.upgrade.releases import FIFTH, SEVENTH

NAMES = "ada", "bob", "cy", "dan", "eve"
VIEWS = {"credits", "debits", "balances", "total", "regions"}
GATHER_TOPIC = "books-flowlog-views-repartition"


def transfers(turn):
    """Each account pays another."""
    for number, payer in enumerate(NAMES):
        yield {"payer": payer, "payee": NAMES[(number + turn) % 5], "cents": 10 * number + turn}


def balances(transfers):
    cents = Counter()
    for transfer in transfers:
        cents[transfer["payer"]] -= transfer["cents"]
        cents[transfer["payee"]] += transfer["cents"]
    return sorted(cents.items())


def values(rows):
    return sorted(tuple(row.values()) for row in rows)


def sink_rows(path):
    with closing(sqlite3.connect(path)) as database:
        try:
            return sorted(database.execute("select name, cents from balances"))
        except sqlite3.OperationalError as error:
            return str(error)


class Views(Story):
    def rows(self, running, table):
        """Without their keys, which may be opaque."""
        rows = running.rows(table)
        return rows if isinstance(rows, str) else values(rows.values())


class Books(Views):
    """Up to 0.4.0 the views are partitioned, and stay so. Each of their repartition topics has unread records.

    A later release gathers them, and is stopped in the middle of an answer. It leaves unread commit
    batches, stored parts, staged rows, and answers that a sink has not read.
    """

    name, oldest = "books", FIFTH
    outputs = "out-balances", "out-total", "out-regions"

    def __init__(self, site):
        super().__init__(site)
        self.is_gathered = self.archive.is_since(SEVENTH)
        self.env = {
            "BOOKS_DATABASE": "books.db",
            "BOOKS_ANSWERS": "answers.jsonl" * self.is_gathered,
        }

    def begin(self):
        self.client.create(["transfers", "accounts", *self.outputs], 2)
        (self.folder / "answers.jsonl").touch()
        with self.worker() as running:
            self.pay()
            self.check(running)
            running.stop()

    def interrupt(self):
        with self.worker(held=[]) as running:
            (self.stall_answer if self.is_gathered else self.hold_exchanges)(running)
            running.stop()
        if self.is_gathered:
            assert self.has_rows("flowlog-views")
            assert self.has_rows("balances-flowlog-held")
            assert any(x["flowlog"] == 8 and "zip" in x for _, x in self.client.commits("books"))

    def hold_exchanges(self, running):
        held = set()
        for names in ("total", "regions"), ("balances",), ("credits", "debits"):
            held.update(f"books-{name}-repartition" for name in names)
            self.hold(*held)
            self.pay()
            running.wait_until(lambda: self.unread_topics(self.exchanges()), held)

    def stall_answer(self, running):
        self.hold("sink")
        self.pay()
        running.wait_until(lambda: self.rows(running, "balances"), self.balances())
        self.hold("sink", "parts")
        self.pay(moves=False)
        running.wait_until(lambda: self.has_rows("flowlog-views"))
        self.hold("sink", "parts", "rows")
        self.pay(moves=False)
        running.wait_until(lambda: self.has_rows("balances-flowlog-held"))
        self.hold("sink", "parts", "rows", GATHER_TOPIC)
        self.pay()
        running.wait_until(lambda: self.unread_topics(self.exchanges()), {GATHER_TOPIC})

    def resume(self, running):
        self.check(running)
        self.pay()
        self.check(running)
        flawed = set() if self.is_gathered else {"balances", "total", "regions"}
        assert self.flawed_views(running) == flawed
        assert (self.exchanges() == [GATHER_TOPIC]) == self.is_gathered

    def pay(self, *, moves=True):
        """By default each account also moves to another region."""
        rows, turn = [], len(self.sent("transfers")) // len(NAMES) + 1
        for number, transfer in enumerate(transfers(turn)):
            rows.append(("transfers", f"t{number}", json.dumps(transfer)))
            if moves:
                region = {"region": f"r{(number * turn) % 3}"}
                rows.append(("accounts", transfer["payer"], json.dumps(region)))
        self.send(rows)

    def flawed_views(self, running):
        """Those that may show rows which were never true."""
        return {x["name"] for x in running.get("activity")["graph"]["views"] if x["flaw"]}

    def exchanges(self):
        names = self.client.partition_counts()
        return [x for x in names if x.startswith("books-") and x.endswith("-repartition")]

    def has_rows(self, store):
        return any(last_values(pairs(self.client.read(f"books-{store}-changelog"))).keys() - {None})

    def balances(self):
        return balances(json.loads(one.value) for one in self.sent("transfers"))

    def expected_tables(self):
        regions = {one.key: json.loads(one.value)["region"] for one in self.sent("accounts")}
        return {
            "balances": self.balances(),
            "total": [(0, len(NAMES))],
            "regions": sorted(Counter(regions.values()).items()),
        }

    def expected_outputs(self):
        answers = ({0}, self.balances()) if self.is_gathered else (set(), [])
        return self.expected_tables() | {"sink": self.balances(), "answers": answers}

    def found_outputs(self, records):
        last = {name: last_values(pairs(records[name])).values() for name in self.outputs}
        views = {x.removeprefix("out-"): values(map(json.loads, rows)) for x, rows in last.items()}
        return views | {"sink": sink_rows(self.folder / "books.db"), "answers": self.answers()}

    def answers(self):
        """The sum of all balances after each batch of that sink, and the last balances."""
        rows, sums = {}, set()
        for line in (self.folder / "answers.jsonl").read_text().splitlines(keepends=True):
            if line.endswith("\n"):
                rows = last_values(rows | json.loads(line))
                sums.add(sum(row["cents"] for row in rows.values()))
        return sums, values(rows.values())
