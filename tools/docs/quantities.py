"""A setting's duration or size as a person says it: 604800000 ms are 7 days."""

from __future__ import annotations

from typing import Final

from flowlog.broker.config.keys import LONG_MAX

_DURATIONS_MS: Final = {"day": 86_400_000, "hour": 3_600_000, "minute": 60_000, "second": 1000}
_SIZES_BYTES: Final = {"GiB": 2**30, "MiB": 2**20, "KiB": 2**10}
# By the last word of the setting's name.
_DURATION_SCALES: Final = {"ms": 1} | {f"{unit}s": ms for unit, ms in _DURATIONS_MS.items()}
# By any part of its name.
_SIZE_SCALES: Final = {".kbytes": 1024, ".bytes": 1, ".buffer.size": 1, "batch.size": 1}


def readable(setting: str, value: str) -> str | None:
    """The value in a larger unit; None if it is no duration or size, or is plain as it is."""
    if not value.isdigit():
        return None
    number = int(value)
    if number == LONG_MAX:
        return "no limit"
    if scale := _DURATION_SCALES.get(setting.rpartition(".")[2]):
        return _duration(number * scale, above_ms=scale)
    for part, scale in _SIZE_SCALES.items():
        if part in setting:
            return _size(number * scale, above_bytes=scale)
    return None


def _duration(duration_ms: int, *, above_ms: int) -> str | None:
    for unit, unit_ms in _DURATIONS_MS.items():
        count, rest = divmod(duration_ms, unit_ms)
        if unit_ms > above_ms and count and not rest:
            return f"{count} {unit}" + ("s" if count > 1 else "")
    return None


def _size(size_bytes: int, *, above_bytes: int) -> str | None:
    for unit, unit_bytes in _SIZES_BYTES.items():
        if size_bytes >= unit_bytes > above_bytes:
            count = f"{round(size_bytes / unit_bytes, 1):g}"
            return f"{'' if float(count) * unit_bytes == size_bytes else 'about '}{count} {unit}"
    return None
