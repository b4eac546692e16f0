"""`Call`: a request that is safe to repeat, and is repeated until a broker accepts or refuses it."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.client.errors import NOT_ALLOWED, ClientError, denial
from flowlog.client.permissions import Permission

from .brokers import Brokers
from .connection import Range
from .link import Pending

BACKOFF_S: Final = 0.005
"""Short: after each commit a coordinator is busy for a few milliseconds."""
BACKOFF_MAX_S: Final = 0.5
UNSUPPORTED: Final = "UNSUPPORTED_VERSION"
_LANE: Final = "calls"


def refusal(
    code: int, action: str, message: str | None = None, *, needs: Sequence[Permission] = ()
) -> ClientError:
    """The error for a code in a response. `action` completes "cannot ..."."""
    error = ErrorCode(code)
    name = error.name.upper()
    return denial(name, action, needs) or ClientError(
        f"cannot {action}: {message or error.name.replace('_', ' ')}",
        code=NOT_ALLOWED if name.endswith("_AUTHORIZATION_FAILED") else error.name.upper(),
        # Brokers also call a batch corrupt that they will never take.
        retriable=error.retriable and error is not ErrorCode.corrupt_message,
    )


def next_backoff_s(backoff_s: float) -> float:
    return min(max(BACKOFF_S, 2 * backoff_s), BACKOFF_MAX_S)


class Call:
    """It never blocks: its owner pumps the brokers, and polls it."""

    def __init__(
        self,
        brokers: Brokers,
        target: tuple[int, str] | Callable[[], int | None],
        api_key: int,
        versions: Range,
        request: Any,
        *,
        errors_of: Callable[[Any], Iterable[ClientError]],
    ) -> None:
        """Args:
        target: the kind and key of a coordinator, or a function that names a node if it can.
        errors_of: the errors in a response.
        """
        self.error: ClientError | None = None
        """Why the last attempt failed."""
        self.is_in_doubt = False
        """Whether an attempt that failed may have taken effect, or still may."""
        self.due_s = inf
        """The end of a backoff."""
        self._brokers, self._target, self._errors_of = brokers, target, errors_of
        self._send = partial(
            brokers.send, api_key=api_key, versions=versions, request=request, lane=_LANE
        )
        self._pending: Pending | None = None
        self._backoff_s = 0.0

    def poll(self) -> Any:
        """The response, once it has no error; None until then. Raises `ClientError` if refused."""
        if self._pending is None and (self.due_s == inf or time.monotonic() >= self.due_s):
            self.due_s, target = inf, self._target
            node_id = target() if callable(target) else self._brokers.coordinator(*target)
            if node_id is not None:
                self._pending = self._send(node_id)
        if (pending := self._pending) is None or not pending.is_done:
            return None
        self._pending = None
        if pending.error is not None:
            if pending.error.code == UNSUPPORTED:
                raise pending.error
            self._retry(pending.error, was_seen=pending.sent_s < inf)
        elif errors := list(self._errors_of(pending.response)):
            error = min(errors, key=lambda one: one.retriable)
            if not error.retriable:
                raise error
            self._retry(error, was_seen=True)
        else:
            return pending.response
        return None

    def _retry(self, error: ClientError, *, was_seen: bool) -> None:
        self.error = error
        if error.code != "CONCURRENT_TRANSACTIONS":
            self.is_in_doubt |= was_seen
            if not callable(self._target):
                self._brokers.forget_coordinator(*self._target)
        self._backoff_s = next_backoff_s(self._backoff_s)
        self.due_s = time.monotonic() + self._backoff_s


def top_error(action: str, *needs: Permission) -> Callable[[Any], list[ClientError]]:
    """`errors_of` for a response that has one error code."""
    return lambda response: (
        [refusal(response.error_code, action, needs=needs)] if response.error_code else []
    )
