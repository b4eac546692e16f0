"""Flights demo: holds the app's streaming results, and checks them against a batch computation. No I/O.

Updates of closed windows, late reports and counts are idempotent: a duplicate record, which is
possible after a worker crash, changes nothing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from .flights import FEWEST_DEPARTURES, WORST_COUNT, Delays, Flight, RouteDay

Hour = tuple[str, int]  # carrier, start of the hour in ms


@dataclass(slots=True)
class Board:
    """The app's results as received."""

    hours: dict[Hour, Delays] = field(default_factory=dict)  # closed ones
    newest_hours: dict[str, int] = field(default_factory=dict)  # by carrier: newest closed start
    late: set[Flight] = field(default_factory=set)
    route_days: dict[str, dict[str, RouteDay]] = field(default_factory=dict)  # closed: day, route
    worst: dict[str, list[RouteDay]] = field(default_factory=dict)  # by day
    airports: dict[str, int] = field(default_factory=dict)

    def add_hour(self, carrier: str, start_ms: int, delays: Delays) -> None:
        self.hours[carrier, start_ms] = delays
        self.newest_hours[carrier] = max(self.newest_hours.get(carrier, 0), start_ms)

    def add_route_day(self, total: RouteDay) -> None:
        self.route_days.setdefault(total.day, {})[total.route] = total

    @property
    def departures(self) -> int:
        """How many departures the app has counted."""
        return sum(self.airports.values())

    @property
    def newest_day(self) -> str | None:
        """The newest day of which a route is closed."""
        return max(self.route_days, default=None)

    def carriers(self, open_hours: Mapping[Hour, Delays]) -> dict[str, Delays]:
        """Totals by carrier over closed hours, late reports and the hours given as still open."""
        totals: defaultdict[str, Delays] = defaultdict(Delays)
        for carrier, delays in self._parts(open_hours):
            totals[carrier].departures += delays.departures
            totals[carrier].delay_minutes += delays.delay_minutes
        return dict(totals)

    def _parts(self, open_hours: Mapping[Hour, Delays]) -> Iterator[tuple[str, Delays]]:
        for (carrier, _start_ms), delays in self.hours.items():
            yield carrier, delays
        for hour, delays in open_hours.items():
            if hour not in self.hours:
                yield hour[0], delays
        for flight in self.late:
            yield flight.carrier, Delays(1, flight.delay_minutes or 0)


@dataclass(slots=True)
class BatchAnswers:
    """The expected results, computed directly from the flights. Days are UTC days of the scheduled
    departure.
    """

    departures: int = 0
    cancelled: int = 0
    airports: dict[str, int] = field(default_factory=dict)
    carriers: dict[str, Delays] = field(default_factory=dict)
    route_days: dict[str, dict[str, RouteDay]] = field(default_factory=dict)  # day, then route

    def worst_routes(self, day: str) -> list[RouteDay]:
        """The day's routes with the greatest mean delays, the worst first."""
        busy = [
            total
            for total in self.route_days[day].values()
            if total.departures >= FEWEST_DEPARTURES
        ]
        return sorted(busy, key=lambda total: (-total.mean_minutes, total.route))[:WORST_COUNT]


def answer(flights: Iterable[Flight]) -> BatchAnswers:
    """Count the flights; cancelled ones are not departures."""
    answers = BatchAnswers()
    airports: defaultdict[str, int] = defaultdict(int)
    carriers: defaultdict[str, Delays] = defaultdict(Delays)
    for flight in flights:
        if flight.delay_minutes is None:
            answers.cancelled += 1
            continue
        answers.departures += 1
        airports[flight.origin] += 1
        carriers[flight.carrier].departures += 1
        carriers[flight.carrier].delay_minutes += flight.delay_minutes
        _add_to_day(answers.route_days, flight, flight.delay_minutes)
    answers.airports = dict(airports)
    answers.carriers = dict(carriers)
    return answers


def _add_to_day(days: dict[str, dict[str, RouteDay]], flight: Flight, delay_minutes: int) -> None:
    day = flight.scheduled.date().isoformat()
    total = days.setdefault(day, {}).setdefault(flight.route, RouteDay(day, flight.route))
    total.departures += 1
    total.delay_minutes += delay_minutes


@dataclass(frozen=True, slots=True)
class Check:
    """A streaming result compared with the batch result; `difference` is None if they are equal."""

    subject: str
    difference: str | None = None

    @property
    def is_equal(self) -> bool:
        return self.difference is None

    def __str__(self) -> str:
        if self.is_equal:
            return f"{self.subject}: matches the batch answer"
        return f"{self.subject}: DIFFERS from the batch answer: {self.difference}"


def compare(board: Board, open_hours: Mapping[Hour, Delays], batch: BatchAnswers) -> list[Check]:
    """Compare every result that can be final by now with the batch result for the same flights."""
    return [
        _compare(
            f"{board.departures:,} departures from {len(board.airports)} airports",
            board.airports,
            batch.airports,
        ),
        _compare(
            f"{len(batch.carriers)} carriers: departures and delays of {len(board.hours):,} closed"
            f" and {len(open_hours):,} open hours, {len(board.late):,} late reports",
            board.carriers(open_hours),
            batch.carriers,
        ),
        _worst_routes(board, batch),
    ]


def final_days(board: Board, batch: BatchAnswers) -> Iterator[str]:
    """The days of which every route is closed; the newest days still wait for late reports."""
    for day, routes in batch.route_days.items():
        if len(board.route_days.get(day, ())) == len(routes):
            yield day


def _worst_routes(board: Board, batch: BatchAnswers) -> Check:
    days = sorted(final_days(board, batch))
    return _compare(
        f"worst routes of {len(days)} closed days",
        {day: board.worst.get(day) for day in days},
        {day: batch.worst_routes(day) for day in days},
    )


def _compare(subject: str, streamed: Mapping[str, object], expected: Mapping[str, object]) -> Check:
    names = sorted(streamed.keys() | expected.keys())
    wrong = [name for name in names if streamed.get(name) != expected.get(name)]
    if not wrong:
        return Check(subject)
    first = wrong[0]
    return Check(
        subject,
        f"{len(wrong)} of {len(names)}; {first}: {streamed.get(first)}, not {expected.get(first)}",
    )
