"""The input of all jobs, the same for every framework, and the answers that are right."""

from __future__ import annotations

import random
import struct
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

import orjson

PARTITION_COUNT: Final = 4
EVENT_BYTES: Final = 65
USER_COUNT: Final = 1_000
PAGE_COUNT: Final = 100
COUNTRY_COUNT: Final = 20
WINDOW_MS: Final = 60_000
HOP_SIZE_MS: Final = 5 * WINDOW_MS
HOP_EVERY_MS: Final = WINDOW_MS
SESSION_GAP_MS: Final = (
    29_995  # no two events are exactly so far apart: some count that in, some not
)
SLOW_MS: Final = 100
START_MS: Final = 1_760_000_040_000  # a whole minute

_STEP_MS = 10  # event time goes on by so much from one event to the next
_CLOSER_MS = 10 * WINDOW_MS  # a closer is so much later than all before it that their windows close

Records = Sequence[tuple[bytes, bytes]]
"""Keys and values that a framework wrote."""


@dataclass(frozen=True, slots=True)
class Event:
    """One click: who, where, how long it took, when."""

    user: str
    page: str
    ms: int
    at_ms: int
    partition: int
    padding: str = ""
    """Follows the page's name, to make the event larger."""

    @property
    def key(self) -> str:
        return self.user

    def encoded(self) -> bytes:
        page = self.page + self.padding
        return orjson.dumps({"user": self.user, "page": page, "ms": self.ms, "at": self.at_ms})


@dataclass(frozen=True, slots=True)
class User:
    """A row of the table that events are joined with; older than all events."""

    key: str
    country: str
    partition: int
    at_ms: int = START_MS - WINDOW_MS

    def encoded(self) -> bytes:
        return orjson.dumps({"country": self.country})


def events(count: int, size_bytes: int = EVENT_BYTES) -> Iterator[Event]:
    """`count` events of about this size; the same ones every time."""
    rng, padding = random.Random(1), "/" * (size_bytes - EVENT_BYTES)
    for number in range(count):
        user = rng.randrange(USER_COUNT)
        yield Event(
            f"user-{user}",
            f"page-{rng.randrange(PAGE_COUNT)}",
            rng.randrange(1_000),
            START_MS + number * _STEP_MS,
            user % PARTITION_COUNT,
            padding,
        )


def closers(count: int, turn: int) -> Iterator[Event]:
    """An event a partition that closes all windows before it: of `count` events, and other turns."""
    at_ms = START_MS + count * _STEP_MS + turn * _CLOSER_MS
    for partition in range(PARTITION_COUNT):
        yield Event(f"closer-{partition}", "closer", 0, at_ms, partition)


def users() -> Iterator[User]:
    """The table: a row a user."""
    for user in range(USER_COUNT):
        yield User(f"user-{user}", f"country-{user % COUNTRY_COUNT}", user % PARTITION_COUNT)


def distinct_events(count: int) -> Iterator[Event]:
    """`count` events, each of a user of its own; the same ones every time."""
    for number in range(count):
        yield Event(f"user-{number}", "page", 1, START_MS + number, number % PARTITION_COUNT)


# What must come out, as a multiset: see `normalised` for the shapes.


@lru_cache(maxsize=4)  # Those to one job, for each number of events.
def answers(job: str, count: int) -> Counter[object]:
    """The right answers to a job over `count` events."""
    return Counter(_ANSWERS[job](events(count)))


def _sums(starts_of: Callable[[int], range]) -> Callable[[Iterator[Event]], Counter[object]]:
    def sums(everything: Iterator[Event]) -> Counter[object]:
        totals: Counter[tuple[str, int]] = Counter()
        for event in everything:
            for start_ms in starts_of(event.at_ms):
                totals[event.user, start_ms] += event.ms
        return Counter((user, start_ms, total) for (user, start_ms), total in totals.items())

    return sums


def _hops(at_ms: int) -> range:
    last_ms = at_ms - at_ms % HOP_EVERY_MS
    return range(last_ms - HOP_SIZE_MS + HOP_EVERY_MS, last_ms + 1, HOP_EVERY_MS)


def _minute(at_ms: int) -> range:
    return range(at_ms - at_ms % WINDOW_MS, at_ms + 1, WINDOW_MS)


def _sessions(everything: Iterator[Event]) -> Counter[object]:
    done: Counter[object] = Counter()
    running: dict[str, tuple[int, int]] = {}
    for event in everything:
        total, last_ms = running.get(event.user, (0, event.at_ms))
        if event.at_ms - last_ms > SESSION_GAP_MS:
            done[event.user, total] += 1
            total = 0
        running[event.user] = total + event.ms, event.at_ms
    done.update((user, total) for user, (total, _) in running.items())
    return done


def _slow_sums(everything: Iterator[Event]) -> Any:
    totals: Counter[str] = Counter()
    for event in everything:
        if event.ms >= SLOW_MS:
            totals[event.page] += event.ms
    return totals.items()


def _doubled(everything: Iterator[Event]) -> Any:
    return ((event.user, event.ms * 2) for event in everything)


_ANSWERS: Final[dict[str, Callable[[Iterator[Event]], Any]]] = {
    "map": _doubled,
    "columns-map": _doubled,
    "columns": _slow_sums,
    "filter": lambda everything: ((one.user, one.ms) for one in everything if one.ms < 500),
    "count": lambda everything: Counter(event.user for event in everything).items(),
    "tumbling": _sums(_minute),
    "hopping": _sums(_hops),
    "session": _sessions,
    "join": lambda everything: (
        (event.user, event.ms, f"country-{int(event.user[5:]) % COUNTRY_COUNT}")
        for event in everything
    ),
    "rekey": lambda everything: Counter(event.page for event in everything).items(),
}


def normalised(job: str, records: Records) -> Counter[object]:
    """A framework's output in one shape; for counts and sums the last value of each key."""
    records = [record for record in records if not record[0].startswith(b"closer")]
    if job in ("map", "filter", "columns-map"):
        rows = (orjson.loads(value) for _, value in records)
        return Counter((row["user"], row["ms"]) for row in rows)
    if job == "join":
        rows = (orjson.loads(value) for _, value in records)
        return Counter((row["user"], row["ms"], row["country"]) for row in rows)
    if job in ("count", "rekey", "columns"):
        return Counter(last_values(records).items())
    if job == "session":
        return Counter(_session(key, orjson.loads(value)) for key, value in records)
    last = {}
    for key, value in records:
        user, start, total = _windowed(key, orjson.loads(value))
        last[user, start] = total
    return Counter((user, start, total) for (user, start), total in last.items())


def last_values(records: Records) -> dict[str, int]:
    """The last value of each key."""
    return {key.decode().rstrip("/"): orjson.loads(value) for key, value in records}


def _windowed(key: bytes, value: Any) -> tuple[str, int, int]:
    """flowlog writes the start into the key, as Kafka Streams does; the others into the value."""
    if isinstance(value, dict) and "start" in value:
        return key.decode(), int(value["start"]), int(value["value"])
    (start,) = struct.unpack(">q", key[-8:])
    return key[:-8].decode(), start, _number(value)


def _session(key: bytes, value: Any) -> tuple[str, int]:
    """The same for sessions, which are told by their sum: not everyone gives out their start."""
    if isinstance(value, dict) and "value" in value:
        return key.decode(), int(value["value"])
    return key[:-16].decode(), _number(value)


def _number(value: Any) -> int:
    """What `fl.agg` gives has a name."""
    return int(value["total"] if isinstance(value, dict) else value)
