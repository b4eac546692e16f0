"""Runs `fl.io.postgres` without a worker."""

import json
import time as clock
from dataclasses import dataclass

import flowlog as fl
from tests.e2e.waiting import wait_until

SLOT = "flowlog_shop_my_rows"


@dataclass
class Item:
    id: int
    name: str | None


class Reader:
    """Drives a source as the worker does. Each chunk commits, and `stop` is like a kill."""

    def __init__(self, db, value=Item, table="t", **options):
        self.db, self.source = db, fl.io.postgres(db.url, table=table, value=value, **options)
        self.positions, self.records, self.bad_rows, self.chunks = {}, [], [], None

    def step(self, *, commit=True):
        if self.chunks is None:
            run = fl.io.SourceRun(
                app="shop", name="my-rows", positions=dict(self.positions), wait=clock.sleep
            )
            self.chunks = self.source.read(run)
        chunk = next(self.chunks)
        if commit:
            self.positions |= json.loads(json.dumps(chunk.positions))
            self.records += [(one.key, one.value) for one in chunk.records]
            self.bad_rows += chunk.bad_rows
            if chunk.on_commit:
                chunk.on_commit()
        return chunk

    def until(self, is_done):
        end_s = clock.monotonic() + 60
        while not is_done():
            assert clock.monotonic() < end_s, self.records[-5:]
            self.step()

    def copy(self):
        self.until(lambda: "snapshot" in self.positions)

    def take(self, count):
        self.until(lambda: len(self.records) >= count)
        taken, self.records = self.records, []
        return taken

    def stop(self):
        if self.chunks is not None:
            self.chunks.close()
        self.chunks = None
        active = "SELECT 1 FROM pg_replication_slots WHERE active"
        wait_until(lambda: not self.db.sql(active), what="a free slot")

    def close(self):
        self.stop()
