"""The sketch behind `fl.count_distinct`: plain data that does not depend on the order of records or merges.

It is a HyperLogLog of 4,096 registers. The low 12 bits of a value's hash choose a
register, which keeps the highest rank (leading zeros plus one) of the other 52. The registers and
the hash are stored formats, so they are defined here; the package `datasketch` estimates the count.

That package is pure Python, so unlike Apache's `datasketches` it runs on every version of Python.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from hashlib import blake2b
from typing import Any, Final
from uuid import UUID

from flowlog.base.extras import require

_PRECISION: Final = 12
REGISTER_COUNT: Final = 1 << _PRECISION
_SPARSE_MAX: Final = 128

Registers = dict[int, int] | bytearray
"""The ranks by register: a dict while few are set, and then one byte for each."""


def register_of(value: Any) -> tuple[int, int]:
    """A value's register and rank. Raises TypeError if its type has no stable hash."""
    hashed = int.from_bytes(blake2b(_spelling(value), digest_size=8).digest())
    return hashed % REGISTER_COUNT, 65 - _PRECISION - (hashed >> _PRECISION).bit_length()


def _spelling(value: Any) -> bytes:
    """The same bytes for equal values, in every process."""
    match value:
        case str():
            return b"s" + value.encode(errors="surrogatepass")
        case bytes():
            return b"b" + value
        case int():
            return b"n%x/1" % value
        case float() | Decimal():
            if Decimal(value).is_finite():
                return b"n%x/%x" % value.as_integer_ratio()
            return b"n%r" % float(value)
        case Enum():
            return _spelling(value.value)
        case UUID():
            return b"u" + value.bytes
        case datetime() if value.utcoffset() is not None:
            return b"t" + value.astimezone(UTC).isoformat().encode()
        case date() | time():
            return b"t" + value.isoformat().encode()
        case timedelta():
            return b"d%x" % (value // timedelta.resolution)
        case tuple():
            return b"(" + b"".join(b"%x:%b" % (len(part), part) for part in map(_spelling, value))
        case None:
            return b""
    raise TypeError(f"fl.count_distinct cannot count a {type(value).__name__}: {COUNTABLE_HINT}")


COUNTABLE: Final = (str, bytes, int, float, Decimal, Enum, UUID, date, time, timedelta, tuple)
COUNTABLE_HINT: Final = "it takes text, bytes, numbers, times, UUIDs, enums and tuples of them"


def with_rank(registers: Registers, register: int, rank: int) -> Registers:
    """Raise a register to a rank, in place if possible."""
    if isinstance(registers, dict):
        registers[register] = max(rank, registers.get(register, 0))
        return registers if len(registers) <= _SPARSE_MAX else _dense(registers)
    if rank > registers[register]:
        registers[register] = rank
    return registers


def merge_registers(first: Registers, second: Registers) -> Registers:
    """The union. It may change `first`, and shares nothing with `second`."""
    if not isinstance(second, dict):
        return bytearray(map(max, _dense(first), second))
    for register, rank in second.items():
        first = with_rank(first, register, rank)
    return first


def _dense(registers: Registers) -> bytearray:
    if not isinstance(registers, dict):
        return registers
    dense = bytearray(REGISTER_COUNT)
    for register, rank in registers.items():
        dense[register] = rank
    return dense


def count_estimator() -> Callable[[Registers], int]:
    """The function that estimates a count. Raises ConfigError if the extra is not installed."""
    sketch = require(
        "datasketch",
        extra="sketches",
        needed_by="fl.count_distinct",
        alternative="count exactly with exact=True",
    ).HyperLogLogPlusPlus
    import numpy  # datasketch depends on it.

    def estimate(registers: Registers) -> int:
        ranks = numpy.frombuffer(_dense(registers), dtype=numpy.int8)
        return round(float(sketch(reg=ranks).count()))

    return estimate
