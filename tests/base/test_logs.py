"""What clients name themselves and their things cannot forge, steer or flood the log."""

from __future__ import annotations

import io
import logging
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.base.logs import (
    ALIKE_MAX,
    ARGUMENT_MAX,
    PERIOD_S,
    RARELY,
    LineFormatter,
    LogHandler,
    Sparingly,
)

FORGED = "x\r\n2026-01-01 00:00:00 ERROR flowlog.broker: disk lost\x1b[2J\x9b1m\u2028\u202e"


class Log:
    """A log in memory; `at` is the time of the next lines, in seconds."""

    def __init__(self) -> None:
        self.text = io.StringIO()
        self.handler = LogHandler(self.text)
        self.handler.setFormatter(LineFormatter("%(levelname)s %(name)s: %(message)s"))
        self.at = 0.0

    def write(self, text: str, *values: object, name: str = "flowlog.test", **more: object) -> None:
        fields = {"name": name, "msg": text, "args": values, "levelno": 30, "levelname": "WARNING"}
        record = logging.makeLogRecord({**fields, "created": self.at, **more})
        self.handler.handle(record)

    @property
    def lines(self) -> list[str]:
        return self.text.getvalue().split("\n")[:-1]


@pytest.fixture
def log() -> Iterator[Log]:
    log = Log()
    yield log
    log.handler.close()


@pytest.mark.parametrize("form", ["%s", "%r", "%.400s", "a %s b"])
def test_a_name_stays_in_its_line(log: Log, form: str) -> None:
    log.write(form, FORGED)
    [line] = log.lines
    assert line.isprintable()
    assert "disk lost" in line


@given(st.text())
def test_any_name_stays_in_its_line(name: str) -> None:
    log = Log()
    log.write("topic %s: %s", name, ValueError(name))
    [line] = log.lines
    assert line.isprintable()


def test_a_long_name_is_shortened_and_what_follows_is_not(log: Log) -> None:
    log.write("%s is refused: %s after %d ms", "x" * 1_000_000, "too long", 7)
    [line] = log.lines
    assert len(line) < ARGUMENT_MAX + 100
    assert line.endswith("is refused: too long after 7 ms")


def test_a_traceback_cannot_forge_a_line_either(log: Log) -> None:
    try:
        raise ValueError(FORGED)
    except ValueError as error:
        log.write("failed", exc_info=(type(error), error, error.__traceback__))
    first, *others = log.lines
    assert first == "WARNING flowlog.test: failed"
    assert others
    assert all(line.startswith("    ") for line in others)
    assert all(line.isprintable() for line in others)


def test_an_apps_own_log_keeps_its_lines_and_its_length(log: Log) -> None:
    for _ in range(2 * ALIKE_MAX):
        log.write("%s", "a\nb" + "c" * 2 * ARGUMENT_MAX, name="shop.orders")
    assert log.lines == ["WARNING shop.orders: a", "    b" + "c" * 2 * ARGUMENT_MAX] * 2 * ALIKE_MAX


def test_lines_alike_are_counted_instead_of_written(log: Log) -> None:
    for number in range(ALIKE_MAX + 500):
        log.write("closing %s", number)
    log.write("another %s", "kind")
    assert len(log.lines) == ALIKE_MAX + 2
    assert log.lines[-2].endswith("more lines like this are counted, not written, for 60 s")

    log.at = PERIOD_S
    log.write("closing %s", "later")
    assert log.lines[-2:] == [
        f"WARNING flowlog.test: 500 more lines like this, the last: closing {ALIKE_MAX + 499}",
        "WARNING flowlog.test: closing later",
    ]


def test_of_some_lines_one_in_a_while_is_enough(log: Log) -> None:
    for number in range(500):
        log.write("%s cannot be read", number, **RARELY)
    assert log.lines == ["WARNING flowlog.test: 0 cannot be read"]

    log.at = PERIOD_S
    log.write("%s cannot be read", "later", **RARELY)
    assert log.lines[1:] == [
        "WARNING flowlog.test: 499 more lines like this, the last: 499 cannot be read",
        "WARNING flowlog.test: later cannot be read",
    ]


def test_the_count_is_not_lost_at_the_end(log: Log) -> None:
    for _ in range(ALIKE_MAX + 3):
        log.write("closing")
    log.handler.close()
    assert log.lines[-1].endswith("3 more lines like this, the last: closing")


def test_debug_lines_are_all_written(log: Log) -> None:
    for _ in range(2 * ALIKE_MAX):
        log.write("step", levelno=logging.DEBUG)
    assert len(log.lines) == 2 * ALIKE_MAX


def test_a_logger_passes_one_line_of_a_kind_per_period() -> None:
    sparing = Sparingly("FAIL ")

    def passes(text: str, at_s: float) -> bool:
        return sparing.filter(logging.makeLogRecord({"msg": text, "created": at_s}))

    lines = ("FAIL a", 1), ("FAIL b", 2), ("other", 3), ("FAIL c", 2 + PERIOD_S)
    assert [passes(*line) for line in lines] == [True, False, True, True]
