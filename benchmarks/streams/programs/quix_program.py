"""The jobs of `flowlog_jobs` in Quix Streams, except q4. It runs in an environment of its own.

After the package's arguments come the number of processes, the kind of state, and this one's number.
Each record's timestamp is its event time. A step keeps only the fields that later steps need.
"""

from __future__ import annotations

import sys
import time
from datetime import timedelta
from pathlib import Path
from typing import Any, Final

from quixstreams import Application, State
from quixstreams.dataframe import StreamingDataFrame
from quixstreams.dataframe.windows import Count, Max, Mean, Min, Sum
from quixstreams.models.serializers import JSONSerializer

JOB, BOOTSTRAP, SOURCE, TARGET, NAME, FOLDER, PROCESS_COUNT, _, NUMBER, *_ = sys.argv[1:]

GRACE: Final = timedelta(seconds=4)
LONG_GRACE: Final = timedelta(days=1)
"""Behind a repartition, the backlog of one partition would otherwise be late for that of another."""
COMMIT_INTERVAL_S: Final = 1.0 if JOB in ("q5", "q7", "q11", "frames") else 5.0
"""The default of 5 seconds costs less, but a repartition topic is read only after a commit."""

Row = dict[str, Any]


def report_first_record(*_: object) -> None:
    app._on_message_processed = None  # The other records do not pay for this call.
    print(f"first {time.time()}", flush=True)


def subscribe_together() -> None:
    """A process that joined the group late would cause a rebalance while the clock runs."""
    subscribe = app._consumer.subscribe

    def wait_and_subscribe(**arguments: Any) -> None:
        Path(FOLDER, f"{NUMBER}.ready").touch()
        while len(list(Path(FOLDER).glob("*.ready"))) < int(PROCESS_COUNT):
            time.sleep(0.01)
        subscribe(**arguments)

    app._consumer.subscribe = wait_and_subscribe


app = Application(
    BOOTSTRAP,
    consumer_group=NAME,
    auto_offset_reset="earliest",
    processing_guarantee="exactly-once",
    commit_interval=COMMIT_INTERVAL_S,
    consumer_poll_timeout=0.05,  # An idle process commits only after its poll.
    producer_extra_config={"linger.ms": 100},
    state_dir=Path(FOLDER, NUMBER),
    on_message_processed=report_first_record,
    loglevel="WARNING",
)


def q1(bids: StreamingDataFrame) -> None:
    def in_euros(bid: Row) -> Row:
        return {
            "auction": bid["auction"],
            "bidder": bid["bidder"],
            "price": bid["price"] * 908 // 1000,
            "date_time": bid["date_time"],
            "extra": bid["extra"],
        }

    bids.apply(in_euros).to_topic(app.topic(TARGET))


def q2(bids: StreamingDataFrame) -> None:
    watched = bids.filter(lambda bid: bid["auction"] % 123 == 0)
    watched[["auction", "price"]].to_topic(app.topic(TARGET))


def q5(bids: StreamingDataFrame) -> None:
    """An auction gets no later bids, so the time of its partition must close its windows."""

    def if_greatest(window: Row, state: State) -> list[Row]:
        if window["bids"] <= state.get("bids", 0):
            return []
        state.set("bids", window["bids"])
        return [window]

    windows = bids.hopping_window(timedelta(seconds=10), timedelta(seconds=2), GRACE)
    counts = windows.agg(bids=Count()).final(closing_strategy="partition")
    by_start = counts.group_by(lambda window: str(window["start"]), name="start")
    by_start.apply(if_greatest, stateful=True, expand=True).to_topic(app.topic(TARGET))


def q7(bids: StreamingDataFrame) -> None:
    prices = bids.apply(lambda bid: bid["price"]).group_by(lambda _: "all", name="all")
    highest = prices.tumbling_window(timedelta(seconds=10), LONG_GRACE).agg(price=Max()).current()
    highest.to_topic(app.topic(TARGET), key=lambda window: str(window["start"]))


def q11(bids: StreamingDataFrame) -> None:
    """Quix Streams does not retract a session whose start has moved, so a step deletes its row."""

    def changes(session: Row, bidder: str, _: int, __: object, state: State) -> list[Row]:
        start = session["start"]
        known = state.get("starts", [])
        replaced = [other for other in known if start < other < session["end"]]
        if replaced or start not in known:
            state.set("starts", list({start, *known}.difference(replaced)))
        deletes = [{"id": bidder, "start": other} for other in replaced]
        return [*deletes, {"id": bidder, "start": start, "bids": session["bids"]}]

    bidders = bids.apply(lambda bid: bid["bidder"]).group_by(str, name="bidder")
    sessions = bidders.session_window(timedelta(seconds=10), LONG_GRACE).agg(bids=Count()).current()
    rows = sessions.apply(changes, stateful=True, expand=True, metadata=True)
    target = app.topic(TARGET, value_serializer=RowOrDelete())
    rows.to_topic(target, key=lambda row: f"{row['id']}@{row['start']}")


class RowOrDelete(JSONSerializer):
    """Writes a session without a count as a tombstone."""

    def __call__(self, value: Row, ctx: object) -> bytes | None:
        return super().__call__(value, ctx) if "bids" in value else None


def q17(bids: StreamingDataFrame) -> None:
    days = bids.tumbling_window(timedelta(days=1), GRACE).agg(
        bids=Count(),
        lowest=Min("price"),
        highest=Max("price"),
        total=Sum("price"),
        mean=Mean("price"),
    )
    rows = days.current().apply(with_id, metadata=True)
    rows.to_topic(app.topic(TARGET), key=lambda row: f"{row['id']}@{row['start']}")


def with_id(row: Row, key: bytes, *_: object) -> Row:
    row["id"] = key.decode()
    return row


def fold(bids: StreamingDataFrame) -> None:
    def ranks(bid: Row, state: State) -> Row:
        counts = state.get("counts") or {"low": 0, "medium": 0, "high": 0}
        price = bid["price"]
        counts["low" if price < 10_000 else "medium" if price < 1_000_000 else "high"] += 1
        state.set("counts", counts)
        return counts

    bids.apply(ranks, stateful=True).to_topic(app.topic(TARGET))


def frames(bids: StreamingDataFrame) -> None:
    """Quix Streams has no step for a batch, so each bid goes through the repartition topic."""

    def add(bid: Row, state: State) -> Row:
        total = state.get("total", 0) + bid["price"]
        state.set("total", total)
        return {"id": bid["channel"], "total": total}

    serious = bids.filter(lambda bid: bid["price"] >= 1_000)[["channel", "price"]]
    serious.group_by("channel").apply(add, stateful=True).to_topic(app.topic(TARGET))


JOBS: Final = {job.__name__: job for job in (q1, q2, q5, q7, q11, q17, fold, frames)}

JOBS[JOB](app.dataframe(app.topic(SOURCE)))
subscribe_together()
app.run()
