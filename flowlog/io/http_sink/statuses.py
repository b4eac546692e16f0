"""HTTP sink: classes each HTTP status other than 2xx as retry, bad row or stop.

Sources: RFC 9110, section 15; RFC 4918 (423, 424); RFC 6585 (428, 429, 431); RFC 8470 (425).
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from email.utils import mktime_tz, parsedate_tz
from typing import Final

from flowlog.io.error_classes import ErrorClass

_STATUSES: Final[tuple[tuple[ErrorClass, tuple[int, ...]], ...]] = (
    ("retry", (302, 307)),  # The redirect is temporary.
    ("retry", (401, 402, 403, 407)),  # Credentials are renewed, and bills are paid.
    ("retry", (404, 405, 421)),  # Proxies answer so while the receiver is being deployed.
    ("retry", (408, 423, 424, 425, 429, 499)),  # The receiver is slow, locked or busy.
    ("stop", (406, 410, 411, 414, 415, 416, 417, 426, 428, 431, 501, 505)),  # No record would pass.
)
_CLASSES: Final[Mapping[int, ErrorClass]] = {
    status: error_class for error_class, statuses in _STATUSES for status in statuses
}
_BY_HUNDRED: Final[Mapping[int, ErrorClass]] = {1: "stop", 3: "stop", 4: "bad row"}


def class_of_status(status: int) -> ErrorClass:
    return _CLASSES.get(status) or _BY_HUNDRED.get(status // 100, "retry")


def asked_pause_s(retry_after: str, date: str) -> float | None:
    """The pause that `Retry-After` asks for. `Date` counts, as the server's clock may differ."""
    with suppress(ValueError, OverflowError):
        if retry_after.strip().isdigit():
            return int(retry_after)
        if until := parsedate_tz(retry_after):
            now = parsedate_tz(date)
            return max(0, mktime_tz(until) - (mktime_tz(now) if now else time.time()))
    return None
