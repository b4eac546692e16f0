"""Flights demo: replays the month into a running broker and worker, and shows the app's results meanwhile.

One thread loops: publish due flights, read closed windows, query the worker, draw.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from itertools import chain
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec
from rich.console import Console

from flowlog.client.bounded import (
    POLL_RECORDS,
)
from flowlog.client.cluster import Cluster
from flowlog.client.cluster_logs import ClusterLogs
from flowlog.client.offsets import partitions_of
from flowlog.client.producing import RecordWriter
from flowlog.client.records import ReceivedRecord
from flowlog.client.settings import ClientSettings
from flowlog.config.sections import HttpSettings
from flowlog.errors import FlowlogError
from flowlog.streams.serdes.serde import STR
from flowlog.streams.serdes.windowed import windowed_serde
from flowlog.web.client import open_request

from .answers import Board, Check, Hour, answer, compare
from .flight_data import january, report
from .flights import (
    Delays,
    Flight,
    RouteDay,
    WorstRoutes,
    carrier_hours_closed,
    flights,
    late_departures,
    route_days_closed,
)
from .screen import Display, Progress

READ_TOPICS: Final = (carrier_hours_closed.name, route_days_closed.name, late_departures.name)

_decode_hour: Final = windowed_serde(STR).decode


def missing_topics(cluster: Cluster) -> set[str]:
    """The topics of the app that are not there yet."""
    return {flights.name, *READ_TOPICS} - set(cluster.topic_names())


class ClosedRecords:
    """A reader of the app's output topics, from their start."""

    def __init__(self, cluster: Cluster) -> None:
        partitions = [part for topic in READ_TOPICS for part in partitions_of(cluster, topic)]
        self._reader = ClusterLogs(cluster, committed_only=False).open_reader()
        self._reader.assign({(part.topic, part.number): 0 for part in partitions})
        self._hour_decoder = msgspec.json.Decoder(Delays)
        self._route_day_decoder = msgspec.json.Decoder(RouteDay)
        self._flight_decoder = msgspec.json.Decoder(Flight)

    def close(self) -> None:
        self._reader.close()

    def read_into(self, board: Board, timeout_s: float) -> None:
        """Add newly arrived records to the board, waiting at most `timeout_s`."""
        polled = self._reader.poll(timeout_s, limit=POLL_RECORDS)
        for record in map(ReceivedRecord.of, chain(*polled.batches.values())):
            if record.value is not None:
                self._add(board, record, record.value)

    def _add(self, board: Board, record: ReceivedRecord, value: bytes) -> None:
        if record.topic == carrier_hours_closed.name:
            hour = _decode_hour(record.key or b"")
            board.add_hour(hour.key, hour.start, self._hour_decoder.decode(value))
        elif record.topic == route_days_closed.name:
            board.add_route_day(self._route_day_decoder.decode(value))
        else:
            board.late.add(self._flight_decoder.decode(value))


TIMEOUT_S: Final = 5.0
CONSOLE_CLOSED_S: Final = 60.0
"""The console counts as closed once no browser has shown it for so long."""


class Queries:
    """An HTTP client that queries a worker's tables.

    Methods return None while it is unavailable (503, restart).
    """

    def __init__(self, http: str, access: HttpSettings | None = None) -> None:
        """Query the worker at `http`, which is HOST:PORT with or without a scheme."""
        self._access = access or HttpSettings()
        self._address = http

    def is_serving(self) -> bool:
        """Whether the worker's port responds."""
        return self._get("/v1/tables") is not None

    def is_console_open(self) -> bool:
        """Whether a browser has shown the worker's console lately."""
        unseen_s = (self._get("/api/v1/status?unseen") or {}).get("unseen_seconds")
        return unseen_s is not None and unseen_s < CONSOLE_CLOSED_S

    def airport_departures(self, airports: Iterable[str]) -> dict[str, int] | None:
        """Departures by airport; airports without any are left out."""
        counts = {}
        for airport in airports:
            answer = self._ask("airport-departures", airport)
            if answer is None:
                return None
            if answer.get("value") is not None:
                counts[airport] = int(answer["value"])
        return counts

    def worst_routes(self, day: str) -> list[RouteDay] | None:
        """The day's worst routes so far; none while no route of the day is closed."""
        answer = self._ask("worst-routes", day)
        if answer is None:
            return None
        value = answer.get("value")
        return [] if value is None else msgspec.convert(value, WorstRoutes).routes

    def open_hours(self, carriers: Iterable[str]) -> dict[Hour, Delays] | None:
        """The carriers' hours that wait for more reports."""
        hours = {}
        for carrier in carriers:
            answer = self._ask("carrier-hours", carrier, {"since": "0"})
            if answer is None:
                return None
            for window in answer.get("windows", ()):
                if not window["closed"]:
                    delays = msgspec.convert(window["value"], Delays)
                    hours[carrier, int(window["start"])] = delays
        return hours

    def _ask(
        self, table: str, key: str, query: Mapping[str, str] | None = None
    ) -> dict[str, Any] | None:
        url = f"/v1/tables/{table}/{quote(key, safe='')}{'?' + urlencode(query) if query else ''}"
        return self._get(url)

    def _get(self, url: str) -> dict[str, Any] | None:
        try:
            with open_request(
                self._access, self._address, "GET", url, timeout_s=TIMEOUT_S
            ) as response:
                status = response.status
                body = response.read()
        except OSError:
            return None
        if status in (404, 503):  # no such key yet, or not ready
            return {} if status == 404 else None
        if status != 200:
            raise FlowlogError(f"{url} returned HTTP {status}", code=f"HTTP_{status}")
        answer = json.loads(body)
        assert isinstance(answer, dict), f"{url} answered {answer!r}"
        return answer


class Replay:
    """Flights in the order of their reports, and a simulated clock that runs over them.

    `speed` says how many times faster than real time it runs; with `math.inf` all is due at once.
    """

    def __init__(self, reports: Sequence[Flight], *, speed: float) -> None:
        assert reports, "nothing to replay"
        assert speed > 0, f"speed {speed}"
        self._reports = reports
        self._times_ms = [flight.report_time_ms for flight in reports]
        self._speed = speed
        self._next = 0
        self.time_ms = self._times_ms[0]

    @property
    def published(self) -> Sequence[Flight]:
        """The flights published so far."""
        return self._reports[: self._next]

    @property
    def total_count(self) -> int:
        return len(self._reports)

    @property
    def is_done(self) -> bool:
        return self._next == len(self._reports)

    def due(self, elapsed_ms: int) -> Sequence[Flight]:
        """The unpublished flights that are due `elapsed_ms` after the start."""
        self.time_ms = self._simulated_ms(elapsed_ms)
        first = self._next
        while not self.is_done and self._times_ms[self._next] <= self.time_ms:
            self._next += 1
        return self._reports[first : self._next]

    def _simulated_ms(self, elapsed_ms: int) -> int:
        if math.isinf(self._speed):
            return self._times_ms[-1]
        return min(self._times_ms[0] + int(elapsed_ms * self._speed), self._times_ms[-1])


DEFAULT_SPEED: Final = 86_400.0  # a day in a second: the month in half a minute
WAIT_S: Final = 30.0  # for the worker's start, and for its last results
PROGRESS_INTERVAL_S: Final = 2.0  # after this long, print what is being waited for
TURN_S: Final = 0.05
REFRESH_INTERVAL_S: Final = 0.25


def run(bootstrap: str, queries: Queries, *, seconds: float | None, speed: float | None) -> int:
    """Replay the month, then compare the results with the batch results and print the outcome.

    Args:
        bootstrap: the broker, HOST:PORT.
        queries: the client of the worker's HTTP server.
        seconds: stop publishing after that long; None: at the end of the month.
        speed: how many times faster than real time; None: a day in a second.

    Returns: 0 if all results equal the batch results over the published flights, else 1.

    Raises:
        FlowlogError: the broker or the worker does not respond.
    """
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    display = Display(Console())
    wait_for(lambda: not missing_topics(cluster), "the worker to create its topics", display.say)
    replay = Replay(january(), speed=speed or DEFAULT_SPEED)
    with RecordWriter(cluster, flights.name) as writer, closing(ClosedRecords(cluster)) as closed:
        viewer = Viewer(replay, writer, closed, queries)
        with display:
            viewer.replay(display, seconds)
        checks = viewer.check(display.say)
    for check in checks:
        display.say(str(check))
    return 0 if all(check.is_equal for check in checks) else 1


class Viewer:
    """The demo's main loop.

    It publishes the flights, collects the app's results, and checks them at the end.
    """

    def __init__(
        self, replay: Replay, writer: RecordWriter, closed: ClosedRecords, queries: Queries
    ) -> None:
        self._replay = replay
        self._writer = writer
        self._closed = closed
        self._queries = queries
        self._board = Board()
        self._carriers: set[str] = set()
        self._airports: set[str] = set()
        self._next_ask_s = 0.0

    def replay(self, display: Display, seconds: float | None) -> None:
        """Publish at the replay's speed until its end, or for `seconds`, drawing meanwhile."""
        started_s = time.monotonic()
        while not self._replay.is_done:
            elapsed_s = time.monotonic() - started_s
            if seconds is not None and elapsed_s >= seconds:
                break
            for flight in self._replay.due(int(elapsed_s * 1000)):
                self._publish(flight)
            self._listen()
            display.show(self._progress(elapsed_s), self._board)

    def check(self, say: Callable[[str], None]) -> list[Check]:
        """Compare once the app has caught up; on timeout, compare the results so far."""
        self._writer.flush()
        batch = answer(self._replay.published)
        checks: list[Check] = []

        def is_equal() -> bool:
            self._closed.read_into(self._board, TURN_S)
            self._ask(self._board.route_days)
            open_hours = self._queries.open_hours(sorted(self._carriers))
            checks[:] = compare(self._board, open_hours or {}, batch)
            return all(check.is_equal for check in checks)

        try:
            wait_for(is_equal, "the last results", say)
        except FlowlogError:
            assert checks, "compared at least once"
        return checks

    def _publish(self, flight: Flight) -> None:
        self._carriers.add(flight.carrier)
        self._airports.add(flight.origin)
        self._writer.write(report(flight))

    def _listen(self) -> None:
        self._closed.read_into(self._board, TURN_S)
        if time.monotonic() >= self._next_ask_s:
            self._next_ask_s = time.monotonic() + REFRESH_INTERVAL_S
            newest_day = self._board.newest_day
            self._ask([newest_day] if newest_day else [])

    def _ask(self, days: Iterable[str]) -> None:
        counts = self._queries.airport_departures(sorted(self._airports))
        if counts is not None:
            self._board.airports = counts
        for day in days:
            worst = self._queries.worst_routes(day)
            if worst is not None:
                self._board.worst[day] = worst

    def _progress(self, elapsed_s: float) -> Progress:
        published_count = len(self._replay.published)
        rate = published_count / max(elapsed_s, 1.0)  # too noisy in the first second
        return Progress(self._replay.time_ms, published_count, self._replay.total_count, rate)


def wait_for(exists: Callable[[], bool], what: str, say: Callable[[str], None]) -> None:
    """Poll until the condition is true.

    Raises:
        FlowlogError: TIMED_OUT; it is still false after `WAIT_S`.
    """
    started_s = time.monotonic()
    has_announced = False
    while not exists():
        waited_s = time.monotonic() - started_s
        if waited_s >= WAIT_S:
            raise FlowlogError(f"waited {WAIT_S:.0f} s for {what}", code="TIMED_OUT")
        if waited_s >= PROGRESS_INTERVAL_S and not has_announced:
            say(f"waiting for {what}")
            has_announced = True
        time.sleep(TURN_S)
