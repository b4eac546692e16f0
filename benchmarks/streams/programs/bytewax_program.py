"""The jobs of `flowlog_jobs` in Bytewax. It runs in an environment of its own, on Python 3.12.

After the package's arguments come the number of processes, the kind of state, this one's number, and
the addresses of all. Bytewax commits no offsets to Kafka, so it stops at the end of the topic and
reports `ended`. A value keeps only the fields that later steps need, because an exchange pickles it.
"""

from __future__ import annotations

import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from operator import add, itemgetter
from pathlib import Path
from typing import Any, Final

import bytewax.operators as op
import bytewax.operators.windowing as win
import orjson
from bytewax.connectors.kafka import KafkaSink, KafkaSinkMessage, KafkaSource, KafkaSourceMessage
from bytewax.dataflow import Dataflow, Stream
from bytewax.recovery import RecoveryConfig, init_db_dir
from bytewax.run import cli_main

JOB, BOOTSTRAP, SOURCE, TARGET, _, FOLDER, _, _, NUMBER, *ADDRESSES = sys.argv[1:]

BATCH_SIZE: Final = 5_000
SNAPSHOT_INTERVAL: Final = timedelta(seconds=5)
"""As long as Flink's checkpoints."""
EPOCH: Final = datetime.fromtimestamp(0, UTC)
DAY_MS: Final = 86_400_000

Row = dict[str, Any]
Keyed = Stream[tuple[str, Any]]

flow = Dataflow("benchmark")


def read(topic: str, step: Callable[[Iterable[Row]], Iterable[Any]]) -> Stream[Any]:
    """What `step` makes of each batch of a topic's events."""
    has_reported = False

    def decode(messages: list[KafkaSourceMessage]) -> Iterable[Any]:
        nonlocal has_reported
        if not has_reported:
            has_reported = True
            print(f"first {time.time()}", flush=True)
        return step(orjson.loads(message.value) for message in messages)

    settings = {"fetch.queue.backoff.ms": "10"}
    source = KafkaSource(
        [BOOTSTRAP], [topic], tail=False, add_config=settings, batch_size=BATCH_SIZE
    )
    return op.flat_map_batch(f"decode-{topic}", op.input(topic, flow, source), decode)


def write(answers: Keyed) -> None:
    def encode(batch: list[tuple[str, Row]]) -> list[KafkaSinkMessage]:
        return [KafkaSinkMessage(key, orjson.dumps(row)) for key, row in batch]

    sink = KafkaSink([BOOTSTRAP], TARGET, {"enable.idempotence": "true"})
    op.output("answers", op.flat_map_batch("encode", answers, encode), sink)


class RunningFold(op.StatefulBatchLogic):
    """Folds a key's values into a state that is never changed in place, and emits it for each batch."""

    def __init__(self, add_batch: Callable[[Any, list[Any]], Any], state: Any) -> None:
        self._add_batch = add_batch
        self._state = state

    def on_batch(self, values: list[Any]) -> tuple[Iterable[Any], bool]:
        self._state = self._add_batch(self._state, values)
        return (self._state,), self.RETAIN

    def snapshot(self) -> Any:
        return self._state


def running(name: str, values: Keyed, add_batch: Callable[..., Any], initial: Any) -> Keyed:
    return op.stateful_batch(name, values, lambda saved: RunningFold(add_batch, saved or initial))


def clock(time_ms_of: Callable[[Any], int]) -> win.EventClock:
    """A clock under which windows close at the end of the input.

    Bytewax has a watermark for each key, which also moves with the system's time. With a short wait, the
    backlog of one partition would be late for that of another. By default it would also wake each key
    again and again, because the ends of its windows lie in the past.
    """
    return win.EventClock(
        lambda value: datetime.fromtimestamp(time_ms_of(value) / 1000, UTC),
        wait_for_system_duration=timedelta(days=1),
        to_system_utc=lambda _: None,
    )


def q1() -> Keyed:
    def in_euros(bid: Row) -> tuple[str, Row]:
        return str(bid["auction"]), {
            "auction": bid["auction"],
            "bidder": bid["bidder"],
            "price": bid["price"] * 908 // 1000,
            "date_time": bid["date_time"],
            "extra": bid["extra"],
        }

    return read(SOURCE, lambda bids: map(in_euros, bids))


def q2() -> Keyed:
    def watched(bids: Iterable[Row]) -> Iterable[tuple[str, Row]]:
        for bid in bids:
            if bid["auction"] % 123 == 0:
                yield str(bid["auction"]), {"auction": bid["auction"], "price": bid["price"]}

    return read(SOURCE, watched)


def q5() -> Keyed:
    """A window's id counts the hops since 1970."""
    times = read(SOURCE, lambda bids: ((str(bid["auction"]), bid["date_time"]) for bid in bids))
    hops = win.SlidingWindower(timedelta(seconds=10), timedelta(seconds=2), EPOCH)
    counts = win.fold_window(
        "counts", times, clock(int), hops, int, lambda count, _: count + 1, add, ordered=False
    )
    by_start = op.map("by_start", counts.down, lambda one: (str(one[1][0] * 2_000), one[1][1]))
    hottest = op.max_final("hottest", by_start)
    return op.map("rows", hottest, lambda one: (one[0], {"start": int(one[0]), "bids": one[1]}))


def q7() -> Keyed:
    def higher(price: int, bid: tuple[int, int]) -> int:
        return max(price, bid[1])

    prices = read(SOURCE, lambda bids: (("all", (bid["date_time"], bid["price"])) for bid in bids))
    windows = win.TumblingWindower(timedelta(seconds=10), EPOCH)
    highest = win.fold_window(
        "highest", prices, clock(itemgetter(0)), windows, int, higher, max, ordered=False
    )
    return op.map_value(
        "rows", highest.down, lambda one: {"start": one[0] * 10_000, "price": one[1]}
    )


def q11() -> Keyed:
    """A visit is its start and its number of bids."""

    def with_bid(visit: tuple[int, int], time_ms: int) -> tuple[int, int]:
        return min(visit[0], time_ms), visit[1] + 1

    def merged(one: tuple[int, int], other: tuple[int, int]) -> tuple[int, int]:
        return min(one[0], other[0]), one[1] + other[1]

    def row(closed: tuple[str, tuple[int, tuple[int, int]]]) -> tuple[str, Row]:
        bidder, (_, (start, count)) = closed
        return bidder, {"id": bidder, "start": start, "bids": count}

    times = read(SOURCE, lambda bids: ((str(bid["bidder"]), bid["date_time"]) for bid in bids))
    sessions = win.SessionWindower(timedelta(seconds=10))
    visits = win.fold_window(
        "visits", times, clock(int), sessions, lambda: (sys.maxsize, 0), with_bid, merged, False
    )
    return op.map("rows", visits.down, row)


def q17() -> Keyed:
    """The day is part of the key, as in Flink, because Bytewax's windows emit only when they close."""

    def by_day(bids: Iterable[Row]) -> Iterable[tuple[str, int]]:
        return ((f"{bid['auction']}@{bid['date_time'] // DAY_MS}", bid["price"]) for bid in bids)

    def with_prices(day: tuple[int, ...], prices: list[int]) -> tuple[int, ...]:
        count, lowest, highest, total = day
        return count + len(prices), min(lowest, *prices), max(highest, *prices), total + sum(prices)

    def row(update: tuple[str, tuple[int, ...]]) -> tuple[str, Row]:
        key, (count, lowest, highest, total) = update
        auction, day = key.split("@")
        return key, {
            "id": auction,
            "start": int(day) * DAY_MS,
            "bids": count,
            "lowest": lowest,
            "highest": highest,
            "total": total,
            "mean": total / count,
        }

    days = running("days", read(SOURCE, by_day), with_prices, (0, sys.maxsize, 0, 0))
    return op.map("rows", days, row)


def q4() -> Keyed:
    """Bytewax has no interval join. A session of 2 seconds has an auction and all bids that count."""

    def auction_of(event: Row) -> tuple[str, tuple[int, ...]]:
        return str(event["id"]), (event["date_time"], event["expires"], event["category"])

    def bid_of(event: Row) -> tuple[str, tuple[int, ...]]:
        return str(event["auction"]), (event["date_time"], event["price"])

    def offer(joined: tuple[int, tuple[Any, Any]]) -> tuple[int, int] | None:
        _, (auction, bid) = joined
        return (
            (bid[1], auction[2]) if auction and bid and auction[0] <= bid[0] <= auction[1] else None
        )

    def with_prices(sums: tuple[int, int], prices: list[int]) -> tuple[int, int]:
        return sums[0] + sum(prices), sums[1] + len(prices)

    pairs = win.join_window(
        "pairs",
        clock(itemgetter(0)),
        win.SessionWindower(timedelta(seconds=2)),
        read(f"{SOURCE}-auctions", lambda events: map(auction_of, events)),
        read(SOURCE, lambda events: map(bid_of, events)),
        insert_mode="product",
        ordered=False,
    )
    winners = op.max_final("winners", op.filter_map_value("offers", pairs.down, offer))
    by_category = op.map("by_category", winners, lambda one: (str(one[1][1]), one[1][0]))
    sums = running("sums", by_category, with_prices, (0, 0))
    return op.map_value("rows", sums, lambda one: {"mean": one[0] / one[1]})


def fold() -> Keyed:
    def with_prices(before: Row, prices: list[int]) -> Row:
        counts = dict(before)
        for price in prices:
            counts["low" if price < 10_000 else "medium" if price < 1_000_000 else "high"] += 1
        return counts

    prices = read(SOURCE, lambda bids: ((str(bid["auction"]), bid["price"]) for bid in bids))
    return running("ranks", prices, with_prices, {"low": 0, "medium": 0, "high": 0})


def frames() -> Keyed:
    """Each batch is summed before the exchange, as in flowlog."""

    def partial_sums(bids: Iterable[Row]) -> Iterable[tuple[str, int]]:
        sums = Counter[str]()
        for bid in bids:
            if bid["price"] >= 1_000:
                sums[bid["channel"]] += bid["price"]
        return sums.items()

    totals = running("totals", read(SOURCE, partial_sums), lambda total, new: total + sum(new), 0)
    return op.map_value("rows", totals, lambda total: {"total": total})


JOBS: Final = {job.__name__: job for job in (q1, q2, q5, q7, q11, q17, q4, fold, frames)}


def main() -> None:
    write(JOBS[JOB]())
    if NUMBER == "0":  # The others open the folder only after they have reached this process.
        init_db_dir(Path(FOLDER), len(ADDRESSES))
    cli_main(
        flow,
        process_id=int(NUMBER),
        addresses=ADDRESSES,
        epoch_interval=SNAPSHOT_INTERVAL,
        recovery_config=RecoveryConfig(Path(FOLDER)),
    )
    print("ended", flush=True)
    signal.pause()


main()
