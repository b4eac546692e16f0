"""The audit log: one line for each denial and each administrative change.

Clients choose the names in these lines. So each is quoted and cut short here, whichever log handler
is installed, and a principal's denials are limited apart from those of others.
"""

from __future__ import annotations

import json
import logging
from dataclasses import dataclass, field
from typing import Final

from flowlog.acls import Operation, Resource, title
from flowlog.base.clock import Clock
from flowlog.base.logs import ARGUMENT_MAX, escaped, shortened

PERIOD_MS: Final = 10_000
DENIALS_MAX: Final = 100
"""Lines for one principal in a period."""
ROUTINE_PERIOD_MS: Final = 3_600_000
TEXT_MAX: Final = 400
ESCAPED_TEXT_MAX: Final = 40
"""For text that is mostly escapes, which take up to ten characters each."""
UNLIMITED: Final = {"alike_max": float("inf")}
"""Turns off the log handler's own limit, under which one principal could hide the others."""
FIELDS: Final = "principal=%s host=%s operation=%s resource=%s:%s"

logger = logging.getLogger("flowlog.audit")


@dataclass(slots=True)
class _Denials:
    """One principal's denials in the current period."""

    logged: set[tuple[str, Operation, Resource, str]] = field(default_factory=set)
    is_cut_off: bool = False


class Audit:
    """The writer of the audit log.

    A denial that repeats within `PERIOD_MS` is logged once. Changes have no such limit.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._period_end_ms = 0
        self._denials: dict[str, _Denials] = {}
        self._routine_end_ms = 0
        self._routine: set[tuple[str, str]] = set()

    def denied(
        self, operation: Operation, resource: Resource, name: str, *, principal: str, host: str
    ) -> None:
        if (now_ms := self._clock.monotonic_ms()) >= self._period_end_ms:
            self._period_end_ms = now_ms + PERIOD_MS
            self._denials = {}
        denials = self._denials.setdefault(principal, _Denials())
        denial = host, operation, resource, shortened(name, TEXT_MAX)
        if denials.is_cut_off or denial in denials.logged:
            return
        if len(denials.logged) < DENIALS_MAX:
            denials.logged.add(denial)
            logger.warning(
                f"denied {FIELDS}",
                *_fields(principal, host, operation, resource, name),
                extra=UNLIMITED,
            )
        else:
            denials.is_cut_off = True
            text = "denied principal=%s: further denials are left out for up to %d s"
            logger.warning(text, _quoted(principal), PERIOD_MS // 1000, extra=UNLIMITED)

    def is_routine_due(self, name: str, *, principal: str) -> bool:
        """True once in `ROUTINE_PERIOD_MS` for each principal and existing resource."""
        if (now_ms := self._clock.monotonic_ms()) >= self._routine_end_ms:
            self._routine_end_ms = now_ms + ROUTINE_PERIOD_MS
            self._routine = set()
        is_due = (principal, name) not in self._routine
        self._routine.add((principal, name))
        return is_due

    def changed(
        self,
        operation: Operation,
        resource: Resource,
        name: str,
        *,
        principal: str,
        host: str,
        api: str,
        detail: str,
        result: str,
    ) -> None:
        fields = _fields(principal, host, operation, resource, name)
        text = f"change {FIELDS} api=%s detail=%s result=%s"
        logger.info(text, *fields, api, _quoted(detail), result, extra=UNLIMITED)


def _fields(
    principal: str, host: str, operation: Operation, resource: Resource, name: str
) -> tuple[str, ...]:
    titles = title(Operation, operation), title(Resource, resource)
    return _quoted(principal), _quoted(host), *titles, _quoted(name)


def _quoted(text: str) -> str:
    """The text in quotes.

    It is short enough that the log's formatter does not cut it, perhaps within an escape.
    """
    for length_max in TEXT_MAX, ESCAPED_TEXT_MAX:
        quoted = escaped(json.dumps(shortened(text, length_max), ensure_ascii=False))
        if len(quoted) <= ARGUMENT_MAX:
            break
    return quoted
