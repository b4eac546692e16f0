"""The jobs in flowlog; see the package's docstring for the arguments.

`--at-least-once` before them: without transactions. `--librdkafka`: with that transport.
`--metrics`: it samples its steps and serves HTTP. `--no-counts`: it does not even count their records.
"""

from __future__ import annotations

import logging
import os
import sys
import time
from typing import Literal

import msgspec

import flowlog as fl

Processing = Literal["exactly_once", "at_least_once"]


class Event(msgspec.Struct):
    user: str
    page: str
    ms: int
    at: int


class Doubled(msgspec.Struct):
    user: str
    ms: int


class User(msgspec.Struct, frozen=True):
    country: str


class Visit(msgspec.Struct):
    user: str
    ms: int
    country: str


class First:
    """Says once when the first event came."""

    said = False

    @classmethod
    def say(cls) -> None:
        cls.said = True
        print(f"first {time.time()}", flush=True)


def build(job: str, source: str, target: str, name: str, processing: Processing) -> fl.App:
    app = fl.App(name, processing=processing)
    events = app.topic(source, value=Event, ts="at")
    if job == "map":
        _map(app, events, app.topic(target, value=Doubled))
    elif job == "filter":
        events.filter(_is_quick).to(app.topic(target, value=Event))
    elif job in ("count", "restore"):
        _count(app, events, app.topic(target, value=int))
    elif job == "join":
        _join(app, events, app.table(f"{source}-users", value=User), app.topic(target, value=Visit))
    elif job.startswith("columns"):
        from benchmarks.streams.programs import flowlog_frames  # Only these jobs load Polars.

        flowlog_frames.add(job, app, events, target, Doubled, lambda: First.said or First.say())
    elif job == "rekey":
        _rekey(app, events, app.topic(target, value=int))
    else:
        _WINDOWED[job](app, events, app.topic(target, key=fl.Windowed[str], value=int))
    return app


def _map(app: fl.App, events: fl.Topic[str, Event], target: fl.Topic[str, Doubled]) -> None:
    @app.stream(events, to=target)
    def double(event: Event) -> Doubled:
        First.said or First.say()
        return Doubled(event.user, event.ms * 2)


def _is_quick(event: Event) -> bool:
    First.said or First.say()
    return event.ms < 500


def _count(app: fl.App, events: fl.Topic[str, Event], target: fl.Topic[str, int]) -> None:
    @app.table(events)
    def counts(count: int, event: Event) -> int:
        First.said or First.say()
        return count + 1

    counts.to(target)


def _rekey(app: fl.App, events: fl.Topic[str, Event], target: fl.Topic[str, int]) -> None:
    def page(event: Event) -> str:
        First.said or First.say()
        return event.page

    @app.table(events, by=page)
    def counts(count: int, event: Event) -> int:
        return count + 1

    counts.to(target)


def _join(
    app: fl.App,
    events: fl.Topic[str, Event],
    users: fl.Table[str, User],
    target: fl.Topic[str, Visit],
) -> None:
    @app.join(events, users, to=target)
    def visit(event: Event, user: User) -> Visit:
        First.said or First.say()
        return Visit(event.user, event.ms, user.country)


Sums = fl.Topic[fl.Windowed[str], int]


def _tumbling(app: fl.App, events: fl.Topic[str, Event], target: Sums) -> None:
    @app.table(events, window=fl.tumbling("1m"), emit="close")
    def sums(total: int, event: Event) -> int:
        First.said or First.say()
        return total + event.ms

    sums.to(target)


def _hopping(app: fl.App, events: fl.Topic[str, Event], target: Sums) -> None:
    @app.table(events, window=fl.hopping("5m", every="1m"), emit="close")
    def sums(total: int, event: Event) -> int:
        First.said or First.say()
        return total + event.ms

    sums.to(target)


def _session(app: fl.App, events: fl.Topic[str, Event], target: Sums) -> None:
    @app.table(events, window=fl.session(29_995), emit="close")
    def sums(total: int, event: Event) -> int:
        First.said or First.say()
        return total + event.ms

    @sums.merge
    def merged(earlier: int, later: int) -> int:
        return earlier + later

    sums.to(target)


_WINDOWED = {"tumbling": _tumbling, "hopping": _hopping, "session": _session}


class RestoreTime(logging.Handler):
    """Says how long the restore took, which the worker logs."""

    def emit(self, record: logging.LogRecord) -> None:
        if record.msg.startswith("restored %d records") and isinstance(record.args, tuple):
            print(f"restored {record.args[1]}", flush=True)


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    arguments = sys.argv[1:]
    processing: Processing = "exactly_once"
    if arguments[0] == "--at-least-once":
        processing = "at_least_once"
        del arguments[0]
    if arguments[0] == "--librdkafka":
        os.environ["FLOWLOG_TRANSPORT"] = arguments.pop(0).removeprefix("--")
    http = "127.0.0.1:0" if arguments[0] == "--metrics" else None
    if arguments[0] == "--no-counts":
        from unittest.mock import patch

        from flowlog.streams.topology.code_writer import CodeWriter

        patch.object(CodeWriter, "_count", lambda *_: None).start()
    job, bootstrap, source, target, name, folder = arguments[-6:]
    restore_log = logging.getLogger("flowlog.streams.restore")
    restore_log.setLevel(logging.INFO)
    restore_log.addHandler(RestoreTime())
    build(job, source, target, name, processing).run(bootstrap, state_dir=folder, http=http)
