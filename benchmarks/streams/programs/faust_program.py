"""The jobs in Faust; see the package's docstring for the arguments.

Faust closes windows by the wall clock, so its sum gives out each change instead of the last.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time

import faust

USER_COUNT = 1_000


class First:
    """Says once when the first event came."""

    said = False

    @classmethod
    def say(cls):
        cls.said = True
        os.write(1, f"first {time.time()}\n".encode())  # Faust takes print for its log


class Event(faust.Record, serializer="json"):
    user: str
    page: str
    ms: int
    at: int


def build(job, bootstrap, source, target, name, folder):
    app = faust.App(
        name,
        broker=f"kafka://{bootstrap}",
        store="rocksdb://",
        datadir=folder,
        topic_partitions=4,
        topic_replication_factor=1,
        web_enabled=False,
        worker_redirect_stdouts=False,
        stream_wait_empty=False,
        stream_buffer_maxsize=2**20 if job == "join" else 4096,  # Events wait for the table.
    )
    events = app.topic(source, key_type=str, value_type=Event)
    output = app.topic(target, key_type=str, value_serializer="json")
    JOBS[job](app, events, output)
    return app


def _map(app, events, output):
    @app.agent(events)
    async def double(stream):
        async for event in stream:
            First.said or First.say()
            await output.send(key=event.user, value={"user": event.user, "ms": event.ms * 2})


def _count(app, events, output):
    counts = app.Table("counts", default=int, partitions=4)

    @app.agent(events)
    async def count(stream):
        async for event in stream:
            First.said or First.say()
            counts[event.user] += 1
            await output.send(key=event.user, value=counts[event.user])


def _rekey(app, events, output):
    counts = app.Table("counts", default=int, partitions=4)

    @app.agent(events)
    async def count(stream):
        async for event in stream.group_by(Event.page):
            First.said or First.say()
            counts[event.page] += 1
            await output.send(key=event.page, value=counts[event.page])


def _sum(app, events, output):
    sums = app.Table("sums", default=int, partitions=4).tumbling(60.0)

    @app.agent(events)
    async def add(stream):
        async for event in stream:
            First.said or First.say()
            windows = sums[event.user]
            windows += event.ms
            start = event.at - event.at % 60_000
            total = sums[event.user].current()
            await output.send(key=event.user, value={"start": start, "value": total})


def _hopping(app, events, output):
    sums = app.Table("sums", default=int, partitions=4).hopping(300.0, 60.0)

    @app.agent(events)
    async def add(stream):
        async for event in stream:
            First.said or First.say()
            windows = sums[event.user]
            windows += event.ms
            for window in sums.table.window.ranges(event.at / 1000):
                value = {"start": int(window[0] * 1000), "value": sums.table[event.user, window]}
                await output.send(key=event.user, value=value)


def _join(app, events, output):
    countries = app.Table("countries", partitions=4)
    users = app.topic(f"{events.get_topic_name()}-users", key_type=str, value_serializer="json")

    is_loaded = asyncio.Event()  # Faust does not load the table first.

    @app.agent(users)
    async def load(stream):
        count = 0
        async for user, row in stream.items():
            countries[user], count = row["country"], count + 1
            if count == USER_COUNT:
                is_loaded.set()

    @app.agent(events)
    async def join(stream):
        async for event in stream:
            await is_loaded.wait()
            First.said or First.say()
            if country := countries.get(event.user):
                value = {"user": event.user, "ms": event.ms, "country": country}
                await output.send(key=event.user, value=value)


JOBS = {
    "map": _map,
    "count": _count,
    "tumbling": _sum,
    "hopping": _hopping,
    "join": _join,
    "rekey": _rekey,
}

if __name__ == "__main__":
    application = build(*sys.argv[1:])
    sys.argv = [sys.argv[0], "worker", "-l", "warn", "--without-web"]
    application.main()
