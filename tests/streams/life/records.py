"""The values of the shop. A result is a list of marks, so it shows which records it has, and how often."""

from dataclasses import dataclass, field

from flowlog.streams.transports.memory.cluster import START_MS

USERS = "ada", "bob", "cy", "eve"
GAP_MS = 20_000
"""The event time between two orders."""
TIMER_MS = 90_000
"""How long a reminder waits, and the sorter too."""
ARCHIVED = -2, -30, -7, -41, -1, -16, -55, -4
"""The orders from before the app's time, as they come from its archive."""
FAILING = "checked", "spent", "totals", "forward", "turnover", "counted", "notify"
"""The steps that can be broken. Each then fails on its own share of the numbers."""


def mark(number, revision):
    """What a record adds to a row: its number, and the revision of the function that has read it."""
    return 100 * number + revision


def fails(step, number):
    return FAILING[number % len(FAILING)] == step


def fail(step, number):
    if fails(step, number):
        raise ValueError(f"number {number}")


def user_of(number):
    return USERS[number % len(USERS)]


def payee_of(number):
    return user_of(number + 1)


def shelf_of(number):
    return f"shelf {number % 3}"


def time_of(number):
    return START_MS - 4 * 3_600_000 + number * GAP_MS


def marks_of(row):
    """Of a state in any of its forms."""
    [marks] = vars(row).values()
    return marks


def weight_of(row):
    """What the indexes are made from. It takes an account too."""
    return sum(sum(marks) + len(marks) for marks in vars(row).values())


def is_odd(marks):
    """Rows come and go in a table with this filter, also when their function changes."""
    return (len(marks) + sum(marks)) % 2 == 1


@dataclass
class Size:
    kind: int
    weight: int


@dataclass
class Match:
    weight: int | None
    kind: int | None


def size_of(row) -> Size:
    return Size(int(is_odd(marks_of(row))), weight_of(row) % 7)


@dataclass
class Order:
    number: int


@dataclass
class Marks0:
    marks0: list[int] = field(default_factory=list)


@dataclass
class Marks1:
    marks1: list[int] = field(default_factory=list)


@dataclass
class Marks2:
    marks2: list[int] = field(default_factory=list)


@dataclass
class Account:
    paid: list[int] = field(default_factory=list)
    received: list[int] = field(default_factory=list)


@dataclass
class Pay:
    number: int


@dataclass
class Paid:
    number: int


@dataclass
class Receive:
    number: int


@dataclass
class Received:
    number: int
