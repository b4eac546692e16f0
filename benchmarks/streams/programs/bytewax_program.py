"""The jobs in Bytewax; see the package's docstring for the arguments.

Bytewax keeps state in memory alone and has no consumer group. Its watermark belongs to each key,
so a key's last window would stay open: the input is read to its end, which closes everything.
"""

from __future__ import annotations

import sys
import time
from datetime import UTC, datetime, timedelta

import orjson
from bytewax import operators as op
from bytewax._bytewax import run_main
from bytewax.connectors.kafka import KafkaSinkMessage
from bytewax.connectors.kafka import operators as kop
from bytewax.dataflow import Dataflow
from bytewax.operators import windowing

WINDOW_MS = 60_000
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MS = timedelta(milliseconds=1)


class First:
    """Says once when the first event came."""

    said = False

    @classmethod
    def say(cls):
        cls.said = True
        print(f"first {time.time()}", flush=True)


def double(message):
    First.said or First.say()
    event = orjson.loads(message.value)
    return KafkaSinkMessage(
        message.key, orjson.dumps({"user": event["user"], "ms": event["ms"] * 2})
    )


def by_user(message):
    First.said or First.say()
    return message.key.decode(), orjson.loads(message.value)


def by_page(message):
    First.said or First.say()
    event = orjson.loads(message.value)
    return event["page"], event


def count(total, event):
    total = (total or 0) + 1
    return total, total


def join(state, item):
    """Bytewax has no tables: a user's events wait in the state until the user's row arrives."""
    country, events = state or (None, [])
    if "country" in item:
        country = item["country"]
    else:
        events.append(item)
    if country is None:
        return (None, events), ()
    return (country, []), [{"user": e["user"], "ms": e["ms"], "country": country} for e in events]


def counted(item):
    return KafkaSinkMessage(item[0].encode(), orjson.dumps(item[1]))


def closed(item):
    user, (window, total) = item
    return KafkaSinkMessage(
        user.encode(), orjson.dumps({"start": window * WINDOW_MS, "value": total})
    )


WINDOWERS = {
    "tumbling": windowing.TumblingWindower(length=WINDOW_MS * MS, align_to=EPOCH),
    "hopping": windowing.SlidingWindower(
        length=5 * WINDOW_MS * MS, offset=WINDOW_MS * MS, align_to=EPOCH
    ),
    "session": windowing.SessionWindower(gap=29_995 * MS),
}


def sums(events, job):
    began = datetime.now(UTC)
    clock = windowing.EventClock(
        ts_getter=lambda event: EPOCH + event["at"] * MS,
        wait_for_system_duration=timedelta(0),
        # The wall clock stands still: otherwise it closes windows whenever the program pauses.
        now_getter=lambda: began,
    )
    return windowing.fold_window(
        "sum",
        events,
        clock,
        WINDOWERS[job],
        builder=lambda: 0,
        folder=lambda total, event: total + event["ms"],
        merger=lambda one, other: one + other,
        ordered=False,
    ).down


def build(job, bootstrap, source, target):
    flow = Dataflow(job)
    messages = kop.input("in", flow, brokers=[bootstrap], topics=[source], tail=False).oks
    if job == "map":
        out = op.map("double", messages, double)
    elif job == "join":
        rows = kop.input("users", flow, brokers=[bootstrap], topics=[f"{source}-users"], tail=False)
        users = op.map("row", rows.oks, lambda row: (row.key.decode(), orjson.loads(row.value)))
        both = op.merge("both", users, op.map("key", messages, by_user))
        out = op.map("out", op.stateful_flat_map("join", both, join), counted)
    else:
        events = op.map("key", messages, by_page if job == "rekey" else by_user)
        if job in ("count", "rekey"):
            out = op.map("out", op.stateful_map("count", events, count), counted)
        else:
            out = op.map("out", sums(events, job), closed)
    kop.output("sink", out, brokers=[bootstrap], topic=target)
    return flow


if __name__ == "__main__":
    run_main(build(*sys.argv[1:5]))
