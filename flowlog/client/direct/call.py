"""Direct Kafka client. A request to a `Target`: an `Attempt` sends it once, and a `Call` until a
broker accepts or refuses it.

Neither blocks. The owner pumps the brokers until `due_s`, and polls.

The *router* is `Brokers`, the part of flowlog's own Kafka client that finds the broker for a request.
"""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Final

from flowlog.base.backoff import Backoff
from flowlog.client.errors import CANNOT_CONNECT, TIMED_OUT, UNSUPPORTED, ClientError
from flowlog.client.remedies import has_remedy
from flowlog.client.settings import Address

from .brokers import Brokers, CoordinatorOf, LeaderOf, Target
from .connection import Range
from .link import Pending
from .rows import Check, api_key_of

BACKOFF_S: Final = Backoff(0.005, 0.5)
"""Short: after each commit a coordinator is busy for a few milliseconds."""
LOOK_AGAIN_S: Final = 1.0
"""A dead machine is silent, so after this silence the cluster is asked for its successor."""
_LANE: Final = "calls"


class Attempt:
    """One attempt to send a request. When it fails, the router has applied the error's remedy."""

    def __init__(
        self,
        brokers: Brokers,
        target: Target,
        request: Any,
        versions: Range,
        check: Check | None = None,
        *,
        timeout_s: float | None = None,
    ) -> None:
        """`timeout_s`: see `Link.send`."""
        self.address: Address | None = None
        self.pending: Pending | None = None
        """Like `address`, None until the target is found."""
        self.due_s = inf
        self._is_looking = False
        self._brokers = brokers
        self._target = target
        self._check = check
        self._request = (api_key_of(request), versions, request)
        self._timeout_s = timeout_s

    @property
    def is_sent(self) -> bool:
        """Whether a broker may have seen the request."""
        return self.pending is not None and self.pending.sent_s < inf

    def poll(self) -> Any:
        """The response; None until then. Raises `ClientError`."""
        if self.pending is None:
            if (address := self._brokers.locate(self._target)) is None:
                return None
            link = self._brokers.link(address, _LANE)
            self.address = address
            self.pending = link.send(*self._request, timeout_s=self._timeout_s)
        if not self.pending.is_done and isinstance(self._target, CoordinatorOf | LeaderOf):
            self._follow_target()
        if not self.pending.is_done:
            return None
        try:
            response = self.pending.result()
            if self._check is not None:
                self._check(response)
        except ClientError as error:
            self._brokers.recover(
                self._target, CANNOT_CONNECT if self.pending.error else error.code
            )
            raise
        return response

    def hang_up(self) -> None:
        """Fail a request that has no response yet, so that it holds up no other."""
        if self.address and self.pending and not self.pending.is_done:
            self._brokers.link(self.address, _LANE).close()

    def _follow_target(self) -> None:
        now_s = time.monotonic()
        if now_s >= self.due_s or self.due_s == inf:
            self._is_looking = self.due_s < inf
            self.due_s = now_s + LOOK_AGAIN_S
            if self._is_looking:
                self._brokers.recover(self._target, TIMED_OUT)
        if self._is_looking:
            self._is_looking = False
            with suppress(ClientError):  # There is no successor yet; ask again when it is due.
                if self._brokers.locate(self._target) not in (None, self.address):
                    self.hang_up()
                self._is_looking = True


class Call:
    """A request that is sent again until a broker accepts or refuses it.

    The request must be safe to repeat.
    """

    def __init__(
        self, brokers: Brokers, target: Target, request: Any, versions: Range, check: Check
    ) -> None:
        self.error: ClientError | None = None
        """Why the last attempt failed."""
        self.is_in_doubt = False
        """Whether an attempt that failed may have taken effect, or still may."""
        self.due_s = inf
        self._new_attempt = partial(Attempt, brokers, target, request, versions, check)
        self._attempt = self._new_attempt()
        self._backoff_s = 0.0
        self._retry_s = -inf

    def poll(self) -> Any:
        """The response, once it has no error; None until then. Raises `ClientError` if refused."""
        if time.monotonic() < self._retry_s:
            return None
        attempt = self._attempt
        try:
            response = attempt.poll()
        except ClientError as error:
            # One broker may refuse a login that another accepts.
            is_of_link = attempt.pending and attempt.pending.error and error.code != UNSUPPORTED
            if not (is_of_link or has_remedy(error.code)):
                raise
            self._attempt = self._new_attempt()
            self.error = error
            self.is_in_doubt |= attempt.is_sent and error.code != "CONCURRENT_TRANSACTIONS"
            self._backoff_s = BACKOFF_S.after(self._backoff_s)
            self.due_s = self._retry_s = time.monotonic() + self._backoff_s
            return None
        self.due_s = attempt.due_s
        return response
