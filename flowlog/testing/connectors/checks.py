"""Connector test kit: checks that a source or sink keeps its delivery guarantee under crashes.

It feeds numbered records through the connector, with a fault in each portion, and counts what
arrives.
"""

from __future__ import annotations

import random
import time
import warnings
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Any, Final

import msgspec

from flowlog import io
from flowlog.base.background import in_background
from flowlog.client.bounded import (
    POLL_RECORDS,
)
from flowlog.client.cluster import Cluster
from flowlog.client.cluster_logs import ClusterLogs
from flowlog.client.settings import ClientSettings, new_client
from flowlog.errors import ConfigError
from flowlog.running.app import App
from flowlog.streams.connectors.function_source import FunctionSource
from flowlog.streams.control.creating import create
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.transports.direct.transport import admin_of

from .faults import Rig, Target, plan
from .traps import TrappedSink, TrappedSource

PARTITIONS: Final = 2
_TOPIC: Final = "numbers"
_DELETES_EVERY: Final = 7
_READ_PAUSE_S: Final = 0.25
_SHOWN: Final = 5


class Numbered(msgspec.Struct, frozen=True):
    """The records that `check_sink` writes. A source under `check_source` may read them too."""

    number: int


@dataclass(frozen=True, slots=True)
class ConnectorReport:
    """The report of a connector check that has passed.

    repeated: how many records came more than once.
    not_shown: what the check has tried to show, but could not. Each is also a warning.
    """

    seed: int
    faults: Sequence[str]
    repeated: int
    not_shown: Sequence[str] = ()


def check_source(
    source: io.Source[Any, Any] | Callable[[Any], Any],
    *,
    feed: Callable[[range], object],
    number: Callable[[Any], int] = attrgetter("number"),
    target: Target | None = None,
    on_http: Callable[[str], object] | None = None,
    records: int = 10_000,
    kills: int = 6,
    seed: int | None = None,
    timeout: Duration = "1m",
) -> ConnectorReport:
    """Check that a source keeps the guarantee that it states, while processes are killed.

    Args:
        source: a source, or a generator function as for `@app.source`. It is pickled for the workers.
        feed: adds a record for each of these numbers to what the source reads. It runs in a thread.
        number: the number of a value that the source has read.
        on_http: gives each worker an HTTP port, and is called with its URL.
        target, records, kills, seed, timeout: as in `check_sink`.

    Raises:
        AssertionError: records are lost or repeated, or the worker fails. The message has the seed.
    """
    __tracebackhide__ = True  # for pytest
    source = source if isinstance(source, io.Source) else FunctionSource(source, {})
    app = App("check", partitions=PARTITIONS)
    decode = app.source(_TOPIC, TrappedSource(source)).value_serde.decode
    run = _Run(records, kills, seed, timeout)
    arrived = list[int]()
    with run.rig(app, target, on_http) as (rig, stack):
        run.suffer(rig, feed, has_target=target is not None)
        cluster = Cluster(ClientSettings(rig.broker.bootstrap))
        reader = stack.enter_context(closing(ClusterLogs(cluster).open_reader()))
        reader.assign({(_TOPIC, partition): 0 for partition in range(PARTITIONS)})

        def read() -> list[int]:
            while batches := reader.poll(_READ_PAUSE_S, limit=POLL_RECORDS).batches:
                values = (message.value() for message in chain(*batches.values()))
                arrived.extend(number(decode(value)) for value in values if value is not None)
            return arrived

        return run.verdict(rig, read, range(records), source.info.guarantee)


def check_sink(
    sink: io.Sink,
    *,
    read: Callable[[], Iterable[int]],
    table: bool = False,
    target: Target | None = None,
    records: int = 10_000,
    kills: int = 6,
    seed: int | None = None,
    timeout: Duration = "1m",
) -> ConnectorReport:
    """Check that a sink keeps the guarantee that it states, while processes are killed.

    It starts a broker and workers, and writes `Numbered` values with text keys. Workers are killed
    before, during and after a write, or paused until another has taken over.

    Args:
        sink: it is pickled for the workers. Its target must be empty, and its batches quick.
        read: the `number` of every row in the target, repeats included. It is called many times.
        table: write a table, whose rows are replaced and deleted.
        target: the server, if it is to be killed too: an object with `kill()` and `start()`.
        records: how many in all.
        kills: how many faults.
        seed: chooses the faults; random unless given. It is printed.
        timeout: how long to wait without progress.

    Raises:
        AssertionError: records are lost or repeated, or the worker fails. The message has the seed.
    """
    __tracebackhide__ = True  # for pytest
    from confluent_kafka import Producer

    app = App("check", partitions=PARTITIONS)
    topic = app.topic(_TOPIC, value=Numbered)
    (app.table(topic) if table else topic).to(TrappedSink(sink), name="checked")
    run = _Run(records, kills, seed, timeout, is_counted=not table)
    rows = _table_rows(run) if table else [(str(number), number) for number in range(records)]
    with run.rig(app, target, None) as (rig, _):
        settings = ClientSettings(rig.broker.bootstrap)
        producer = new_client(Producer, settings.librdkafka({"enable.idempotence": True}))

        def feed(numbers: range) -> None:
            for key, value in rows[numbers.start : numbers.stop]:
                encoded = None if value is None else topic.value_serde.encode(Numbered(value))
                while len(producer) > 50_000:
                    producer.poll(0.01)
                producer.produce(_TOPIC, encoded, key)
            assert producer.flush(rig.timeout_s) == 0, "the broker takes no records"

        run.suffer(rig, feed, has_target=target is not None)
        expected = {value for value in dict(rows).values() if value is not None}
        return run.verdict(rig, read, expected, "exactly_once" if table else sink.info.guarantee)


def _table_rows(run: _Run) -> list[tuple[str, int | None]]:
    """The keys and numbers to write to a table. None deletes a row.

    Keys recur within about two portions, so that what a zombie overwrites stays wrong.
    """
    reach = 2 * run.records // (run.kills + 1)
    return [
        (
            str((number + run.rng.randrange(reach)) // 2),
            number if (number + 1) % _DELETES_EVERY else None,
        )
        for number in range(run.records)
    ]


class _Run:
    """One check of a connector: feeds the records, causes the faults and judges the result."""

    def __init__(
        self,
        records: int,
        kills: int,
        seed: int | None,
        timeout: Duration,
        *,
        is_counted: bool = True,
    ) -> None:
        """Check the arguments, and choose a seed unless one is given.

        `is_counted`: each record reaches the connector. A table's updates are merged.
        """
        if not 0 <= kills < records:
            raise ConfigError(f"kills={kills}, records={records}", hint="more records than kills")
        self.records = records
        self.kills = kills
        self._seed = random.randrange(1 << 32) if seed is None else seed
        self.rng = random.Random(self._seed)
        self._timeout_s = to_ms(timeout) / 1000
        self._is_counted = is_counted
        self._faults: list[str] = []

    @contextmanager
    def rig(
        self, app: App, target: Target | None, on_http: Callable[[str], object] | None
    ) -> Iterator[tuple[Rig, ExitStack]]:
        """Run a broker and a worker during the block.

        A failed assertion in the block gets the seed, the faults and the worker's log.
        """
        print(f"checking a connector with seed={self._seed}")
        with ExitStack() as stack:
            rig = Rig(stack, app, target=target, on_http=on_http, timeout_s=self._timeout_s)
            create(admin_of(Cluster(ClientSettings(rig.broker.bootstrap))), _TOPIC, PARTITIONS, {})
            try:
                rig.start_worker()
                yield rig, stack
            except AssertionError as error:
                lines = [str(error), f"seed={self._seed}; faults: {', '.join(self._faults)}"]
                lines += ["the worker's log:", *rig.worker.lines.copy()]
                raise AssertionError("\n".join(lines)) from error.__cause__

    def suffer(self, rig: Rig, feed: Callable[[range], object], *, has_target: bool) -> None:
        """Feed all records. The last portion has no fault, so it shows that the connector goes on."""
        count = self.kills + 1
        rng = self.rng
        portions = [
            range(self.records * index // count, self.records * (index + 1) // count)
            for index in range(count)
        ]

        def begin(numbers: range) -> None:
            rig.feeding = in_background(partial(feed, numbers), "flowlog-feed")

        faults = plan(rng, self.kills, has_target=has_target)
        for (fault, moment), numbers in zip(faults, portions, strict=False):
            passing = rng.randrange(len(numbers)) if self._is_counted else 0
            rig.freeze(moment, passing, rng.random(), partial(begin, numbers))
            self._faults.append(f"{fault} {moment} a write")
            rig.inflict(fault, moment)
            rig.wait(rig.feeding.done, "the feed")
        begin(portions[-1])
        rig.wait(rig.feeding.done, "the feed")

    def verdict(
        self, rig: Rig, read: Callable[[], Iterable[int]], expected: Collection[int], guarantee: str
    ) -> ConnectorReport:
        """Wait until all has arrived or nothing changes, stop the worker, and compare."""
        wanted = set(expected)
        arrived = Counter[int]()
        changed_s = time.monotonic()
        while arrived.keys() != wanted and time.monotonic() - changed_s < rig.timeout_s:
            rig.check()
            time.sleep(_READ_PAUSE_S)
            before = arrived
            arrived = Counter(read())
            if arrived.keys() != before.keys():
                changed_s = time.monotonic()
        rig.stop(rig.worker)
        arrived = Counter(read())
        repeated = {number for number, count in arrived.items() if count > 1}
        wrong = {
            "lost": wanted - arrived.keys(),
            "not expected": arrived.keys() - wanted,
            "repeated": repeated if guarantee == "exactly_once" else set(),
        }
        if problems := [
            f"{len(numbers)} {what}, such as {sorted(numbers)[:_SHOWN]}"
            for what, numbers in wrong.items()
            if numbers
        ]:
            raise AssertionError(f"not {guarantee.replace('_', ' ')}: {'; '.join(problems)}")
        for claim in rig.not_shown:
            warnings.warn(f"the check could not show {claim}", stacklevel=3)
        return ConnectorReport(self._seed, self._faults, len(repeated), tuple(rig.not_shown))
