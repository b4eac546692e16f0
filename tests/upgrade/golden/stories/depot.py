"""The positions of sources, the targets of sinks, schemas and dead letters: `stored/depot.py`."""

import csv
import json
import sqlite3
from collections import Counter
from contextlib import closing
from datetime import UTC, datetime
from decimal import Decimal
from urllib.request import Request, urlopen

import pyarrow.parquet as pq
from pyiceberg.catalog import load_catalog
from pyiceberg.exceptions import NoSuchTableError

from tests.upgrade.golden.story import Story
from tests.upgrade.releases import SIXTH, THIRD, WAIT_S


class Depot(Story):
    """Each source has the same numbers. The 2 becomes a dead letter, and the 4 is left unread."""

    name, oldest = "depot", THIRD
    origins = "files", "function", "tail"

    def __init__(self, site):
        super().__init__(site)
        self.has_text_files = self.archive.is_since(SIXTH)
        self.env = {"DEPOT_TEXT_FILES": "1" * self.has_text_files}
        self.delivered = []
        """The number and the origin of each row that the targets must have."""

    def begin(self):
        self.add(1)
        with self.worker() as running:
            self.deliver(running, [1], self.origins)
            self.add(2)
            running.wait_until(lambda: len(self.client.read("depot-dlq")), len(self.origins))
            letters = self.letters()
            (self.folder / "repaired").touch()
            self.flowlog("dlq", "drop", "depot", letters.pop("files"), "--yes")
            self.flowlog("dlq", "replay", "depot", letters.pop("tail"), "--yes")
            self.deliver(running, [2], ["tail"])
            self.registry("config/parcels-value", "PUT", compatibility="FULL")
            running.stop()
        noted = {"letters": letters, "schemas": self.registry("schemas")}
        (self.folder / "noted.json").write_text(json.dumps(noted))

    def interrupt(self):
        self.delivered = [(2, "tail")]
        self.add(3)
        with self.worker() as running:
            self.deliver(running, [1, 3], self.origins)
            running.stop()
        self.add(4)

    def resume(self, running):
        noted = json.loads((self.folder / "noted.json").read_text())
        self.delivered = self.delivered_at_start()
        self.deliver(running, [1, 3, 4], self.origins)
        assert self.letters() == noted["letters"]
        self.flowlog("dlq", "replay", "depot", "--yes")
        self.delivered += [(2, origin) for origin in noted["letters"]]
        self.add(5)
        self.deliver(running, [5], self.origins)
        [schema] = noted["schemas"]
        assert self.registry("schemas") == [schema]
        assert self.registry("config/parcels-value")["compatibilityLevel"] == "FULL"
        added = self.registry("subjects/other/versions", "POST", schema='"long"')
        assert added["id"] == schema["id"] + 1

    def delivered_at_start(self):
        """What the tree's targets get beyond the 1, 3 and 4 of each source."""
        return [(2, "tail")]

    def add(self, number):
        (self.folder / f"counter-{number}").touch()
        (self.folder / "next").write_text(f"id,origin\n{number},files\n")
        (self.folder / "next").rename(self.folder / f"{number}.csv")
        with (self.folder / "parcels.log").open("a") as log:
            print(json.dumps({"id": number, "origin": "tail"}), file=log)

    def deliver(self, running, numbers, origins):
        """Wait until each target also has these numbers of these sources."""
        self.delivered += [(number, origin) for number in numbers for origin in origins]
        self.check(running)

    def expected_outputs(self):
        rows, totals = [], Counter()
        for number, origin in sorted(self.delivered):
            at = datetime(2026, 1, number, tzinfo=UTC)
            rows.append((number, origin, Decimal(number) / 4, at))
            totals[origin] += number
        text_files = ["csv", "jsonl"] * self.has_text_files
        return dict.fromkeys(["parquet", "iceberg", *text_files], rows) | {"sqlite": totals}

    def found_outputs(self, _):
        try:
            return self.targets()
        except (OSError, ValueError, sqlite3.OperationalError, NoSuchTableError) as error:
            return repr(error)

    def targets(self):
        def typed(tables):
            return sorted(tuple(row.values()) for table in tables for row in table.to_pylist())

        def parsed(rows):
            fields = (row.values() for row in rows)
            return sorted(
                (int(n), x, Decimal(y), datetime.fromisoformat(t)) for n, x, y, t in fields
            )

        def lines(name):
            return (self.folder / "out" / name).read_text().splitlines()

        with (
            closing(sqlite3.connect(self.folder / "totals.db")) as sqlite,
            load_catalog("lake", uri=f"sqlite:///{self.folder}/catalog.db") as catalog,
        ):
            found = {
                "sqlite": dict(sqlite.execute("SELECT origin, total FROM totals")),
                "parquet": typed(map(pq.read_table, self.folder.glob("archive/*.parquet"))),
                "iceberg": typed([catalog.load_table("depot.rows").scan().to_arrow()]),
            }
        if self.has_text_files:
            found["csv"] = parsed(csv.DictReader(lines("deliveries.csv")))
            found["jsonl"] = parsed(map(json.loads, lines("deliveries.jsonl")))
        return found

    def letters(self):
        """The id of each waiting letter, by its origin."""
        letters = json.loads(self.flowlog("dlq", "list", "depot", "-o", "json"))
        return {one["key"]: one["id"] for one in letters}

    def registry(self, path, method="GET", **body):
        data = json.dumps(body).encode() if body else None
        headers = {"Content-Type": "application/json"}
        url = f"{self.site.env['FLOWLOG_REGISTRY']}/{path}"
        with urlopen(Request(url, data, headers, method=method), timeout=WAIT_S) as response:
            return json.load(response)
