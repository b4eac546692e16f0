"""`flowlog sql --listen`: converts values between DuckDB's text and PostgreSQL's text and binary forms.

No date or decimal of a result becomes a Python object, whose range or precision could be too small.
Functions that read a client's value raise ValueError, ArithmeticError, LookupError or struct.error.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Final

from .errors import PgError, SqlState
from .messages import MessageFields, with_lengths

_EPOCH: Final = datetime(2000, 1, 1)
_NEGATIVE: Final = 0x4000
_NOT_FINITE: Final = {"inf": "Infinity", "-inf": "-Infinity", "nan": "NaN", "-nan": "NaN"}
_BOOLEANS: Final = {
    **dict.fromkeys(("t", "true", "y", "yes", "on", "1"), "true"),
    **dict.fromkeys(("f", "false", "n", "no", "off", "0"), "false"),
}
_NEEDS_QUOTES: Final = re.compile(rb'(?i)[{},"\\\s]|^(null)?$')
_ELEMENT: Final = re.compile(r'(?sa)\s*+(?:"((?:[^"\\]|\\.)*+)"\s*|([^{},"\\]++))(?:,(?!\Z)|\Z)')


def plain_text(text: str) -> bytes:
    if "\0" in text:  # Clients that are written in C would drop the rest.
        raise PgError(
            SqlState.BAD_CHARACTER,
            "a value has a NUL character, which PostgreSQL's text cannot hold",
            "select encode(column) for the bytes, or replace(column, chr(0), '')",
        )
    return text.encode()


def float_text(text: str) -> bytes:
    return _NOT_FINITE.get(text, text).removesuffix(".0").encode()


def read_float(text: str) -> str:
    if text.strip().lstrip("+-").isalpha() or abs(float(text)) != float("inf"):
        return repr(float(text))
    raise OverflowError


def read_boolean(text: str) -> str:
    return _BOOLEANS[text.strip().lower()]


def numeric_text(text: str) -> bytes:
    """DuckDB leaves out the zero before the point if the type has no place for it."""
    return (text.replace(".", "0.") if text.startswith((".", "-.")) else text).encode()


def numeric_binary(text: str) -> bytes:
    """Digits in base 10,000, after their count, the first one's weight, the sign and the scale."""
    whole, _, fraction = text.lstrip("-").partition(".")
    number = int(whole + fraction + "0" * (-len(fraction) % 4))
    digits = list[int]()
    while number:
        number, digit = divmod(number, 10_000)
        digits.insert(0, digit)
    weight = len(digits) - 1 - (len(fraction) + 3) // 4 if digits else 0
    while digits and not digits[-1]:
        digits.pop()
    sign = _NEGATIVE if text[0] == "-" else 0
    return struct.pack(f"!HhHH{len(digits)}H", len(digits), weight, sign, len(fraction), *digits)


def read_numeric(text: str) -> str:
    number = Decimal(text)
    if not number.is_finite() or abs(number.adjusted()) > 1000:
        raise OverflowError
    return f"{number:f}"


def read_binary_numeric(data: bytes) -> str:
    count, weight, sign, scale = struct.unpack_from("!HhHH", data)
    digits = struct.unpack(f"!{count}H", data[8:])
    if sign not in (0, _NEGATIVE) or max(digits, default=0) > 9999:
        raise ValueError
    text = f"{'-' if sign else ''}0{''.join(f'{n:04}' for n in digits)}e{4 * (weight + 1 - count)}"
    whole, _, fraction = read_numeric(text).partition(".")
    return f"{whole}.{fraction.rstrip('0').ljust(scale, '0')}".rstrip(".")


def read_binary_bytes(data: bytes) -> str:
    return "".join(f"\\x{byte:02x}" for byte in data)


def read_bytes(text: str) -> str:
    if text.startswith("\\x"):
        return read_binary_bytes(bytes.fromhex(text[2:]))
    data = re.sub(
        rb"\\(\\|[0-7]{3}|)",
        lambda escape: b"\\" if escape[1] == b"\\" else bytes([int(escape[1], 8)]),
        text.encode(),
    )
    return read_binary_bytes(data)


def dated_text(text: str) -> bytes:
    return (text.replace(" (BC)", "") + " BC" if "(BC)" in text else text).encode()


def read_dated(text: str) -> str:
    """The JDBC driver puts an offset even after a date. It is that of the connection's time zone."""
    text = re.sub(r"^(\d+-\d+-\d+( BC)?) [-+][\d:]+$", r"\1", text)
    return re.sub(r"^(\d+-\d+-\d+)(.*) BC$", r"\1 (BC)\2", text)


def read_binary_date(data: bytes) -> str:
    [days] = struct.unpack("!i", data)
    return _infinity(days, 31) or str((_EPOCH + timedelta(days)).date())


def read_binary_timestamp(data: bytes, offset: str = "") -> str:
    [micros] = struct.unpack("!q", data)
    return _infinity(micros, 63) or f"{_EPOCH + timedelta(microseconds=micros)}{offset}"


def _infinity(number: int, bits: int) -> str | None:
    return {2**bits - 1: "infinity", -(2**bits): "-infinity"}.get(number)


def clock_text(micros: int) -> str:
    seconds, fraction = divmod(abs(micros), 1_000_000)
    text = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}.{fraction:06}"
    return "-" * (micros < 0) + text.rstrip("0").rstrip(".")


def zoned_time_binary(text: str) -> bytes:
    clock, sign, offset = re.split("([-+])", text)
    west_s = _micros(offset) // 1_000_000 * (-1 if sign == "+" else 1)
    return struct.pack("!qi", _micros(clock), west_s)


def read_binary_zoned_time(data: bytes) -> str:
    micros, west_s = struct.unpack("!qi", data)
    return f"{clock_text(micros)}{'+' * (west_s <= 0)}{clock_text(-west_s * 1_000_000)}"


def _micros(clock: str) -> int:
    parts = zip(clock.lstrip("+-").split(":"), (3600, 60, 1), strict=False)
    micros = int(sum(Decimal(part) * unit_s for part, unit_s in parts) * 1_000_000)
    return -micros if clock[0] == "-" else micros


def _interval_parts(text: str) -> tuple[int, int, int, int]:
    counts = {unit: int(count) for count, unit in re.findall(r"(-?\d+) ([ymd])", text)}
    micros = _micros(text.split()[-1]) if ":" in text else 0
    return counts.get("y", 0), counts.get("m", 0), counts.get("d", 0), micros


def interval_text(text: str) -> bytes:
    """A positive part after a negative one has a plus."""
    *counts, micros = _interval_parts(text)
    parts = [
        f"{count} {unit}{'s' * (count != 1)}"
        for count, unit in zip(counts, ("year", "mon", "day"), strict=True)
        if count
    ]
    if micros or not parts:
        parts.append(clock_text(micros))
    return re.sub(r"(-\d+ \w+ )(?=\d)", r"\1+", " ".join(parts)).encode()


def interval_binary(text: str) -> bytes:
    years, months, days, micros = _interval_parts(text)
    return struct.pack("!qii", micros, days, years * 12 + months)


def read_binary_interval(data: bytes) -> str:
    return "{} microseconds {} days {} months".format(*struct.unpack("!qii", data))


def array_text(elements: Sequence[bytes | None]) -> bytes:
    def shown(element: bytes) -> bytes:
        return (
            b'"%s"' % re.sub(rb'["\\]', rb"\\\g<0>", element)
            if _NEEDS_QUOTES.search(element)
            else element
        )

    return b"{%s}" % b",".join(
        b"NULL" if element is None else shown(element) for element in elements
    )


def array_binary(elements: Sequence[bytes | None], oid: int) -> bytes:
    if not elements:
        return struct.pack("!3i", 0, 0, oid)
    head = struct.pack("!5i", 1, None in elements, oid, len(elements), 1)
    return head + b"".join(with_lengths(elements))


def read_array(text: str) -> list[str | None]:
    """The elements in the text of an array of one dimension."""
    if (text := text.strip())[:1] + text[-1:] != "{}":
        raise ValueError
    inner = text[1:-1]
    position = 0
    found = list[str | None]()
    while position < len(inner):
        if (element := _ELEMENT.match(inner, position)) is None:
            raise ValueError
        if element[2] is None:
            found.append(re.sub(r"(?s)\\(.)", r"\1", element[1]))
        else:
            word = element[2].rstrip(" \t\n\r\v\f")
            found.append(None if word.upper() == "NULL" else word)
        position = element.end()
    return found


def read_binary_array(data: bytes) -> tuple[int, list[bytes | None]]:
    """The type of the elements, and the elements of its one dimension."""
    fields = MessageFields(data)
    dimensions = fields.integer()
    _ = fields.integer()
    oid = fields.integer()
    if dimensions not in (0, 1):
        raise ValueError
    count, _ = (fields.integer(), fields.integer()) if dimensions else (0, 0)
    elements = [fields.value() for _ in range(count)]
    fields.end()
    return oid, elements
