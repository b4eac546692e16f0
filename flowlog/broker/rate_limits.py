"""`RateLimits`: which quota applies to a client, how much of it is used, and how long to wait.

An *account* counts the usage of the clients that share one quota, such as all clients of a user.

Pure. Each broker counts for itself, with Kafka's arithmetic, so that the throttle times are equal.
Source: ClientQuotaManager, Rate and TokenBucket in apache/kafka; KIP-13, 124, 599 and 612.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from flowlog.acls import canonical_host
from flowlog.broker.admin.quotas import CLIENT, CONNECTIONS, IP, REQUEST_TIME, USER
from flowlog.broker.config.keys import INT_MAX, LONG_MAX
from flowlog.broker.controller.image import Entity

TRACKED_MAX: Final = 20_000
"""Clients choose their ids. Beyond so many, the usage that was touched longest ago is forgotten."""
SHORT_THROTTLES: Final = (REQUEST_TIME, CONNECTIONS)
"""These hold a client back for one window at most: a pause of the broker must not cost it more."""


class Limit(NamedTuple):
    """A quota as it applies to one client. Clients with the same `account` share it."""

    quota: str
    account: int
    """A hash, because a client id may have 32 KiB."""
    per_second: float


class Windows(NamedTuple):
    """The span over which usage is remembered: `number` windows of `size_ms` each."""

    number: int = 11
    size_ms: int = 1000


@dataclass(slots=True)
class _Sample:
    """The amount that an account has used in one window."""

    start_ms: int
    last_ms: int
    amount: float


class _Usage:
    """One account's recent use of a quota, in one sample for each window."""

    __slots__ = ("_samples",)

    def __init__(self) -> None:
        self._samples: list[_Sample] = []

    def add(self, amount: float, windows: Windows, now_ms: int) -> None:
        samples = self._recent(windows, now_ms)
        if samples and now_ms - samples[-1].start_ms < windows.size_ms:
            samples[-1].amount += amount
            samples[-1].last_ms = now_ms
        else:
            samples.append(_Sample(now_ms, now_ms, amount))

    def excess(self, per_second: float, windows: Windows, now_ms: int) -> float:
        """How much more was used than the rate allows; negative while there is room.

        A short history is padded with empty windows, so an idle client may begin with a burst.
        """
        samples = self._recent(windows, now_ms)
        span_ms = now_ms - samples[0].start_ms if samples else 0
        span_ms += max(0, windows.number - 1 - span_ms // windows.size_ms) * windows.size_ms
        return sum([sample.amount for sample in samples]) - per_second * max(span_ms, 1) / 1000

    def _recent(self, windows: Windows, now_ms: int) -> list[_Sample]:
        samples = self._samples
        while samples and now_ms - samples[0].last_ms >= windows.number * windows.size_ms:
            del samples[0]
        return samples


@dataclass(slots=True)
class _Bucket:
    """A token bucket, which starts full. Unlike `_Usage`, it never forgets a debt."""

    tokens: float = float("inf")
    filled_ms: int = 0


class _Accounts[T]:
    """An LRU cache of the usage state, of type `T`, of at most `TRACKED_MAX` accounts."""

    def __init__(self, new: Callable[[], T]) -> None:
        self._new = new
        self._states: OrderedDict[int, T] = OrderedDict()

    def __len__(self) -> int:
        return len(self._states)

    def __getitem__(self, account: int) -> T:
        states = self._states
        if account in states:
            states.move_to_end(account)
        else:
            states[account] = self._new()
            if len(states) > TRACKED_MAX:
                states.popitem(last=False)
        return states[account]


class RateLimits:
    """The usage of all quotas on one broker."""

    def __init__(
        self, quotas: Mapping[Entity, Mapping[str, float]], windows: Windows, mutations: Windows
    ) -> None:
        """`quotas` is the metadata's own mapping; call `note_change` when it has changed."""
        self.throttled_ms: Counter[str] = Counter()
        """How long clients were held back, by quota."""
        self._quotas = quotas
        self._windows = windows
        self._burst_s = mutations.number * mutations.size_ms / 1000
        self._usages = _Accounts(_Usage)
        self._buckets = _Accounts(_Bucket)
        self.note_change()

    def note_change(self) -> None:
        """Index the quotas of addresses, which have several spellings."""
        self._connection_rates = {
            name and canonical_host(name): values[CONNECTIONS]
            for ((kind, name), *_), values in self._quotas.items()
            if kind == IP and CONNECTIONS in values
        }

    def limits_of(self, user: str, client_id: str) -> dict[str, Limit]:
        """A client's limits: for each quota, that of the most specific entity that sets it.

        A default gives each user or client id an account of its own. Clients that differ only in
        what the entity does not name share one.
        """
        named = (CLIENT, client_id)
        default = (CLIENT, None)
        own = (USER, user)
        anyone = (USER, None)
        both = (user, client_id)
        by_user = (user, None)
        by_client = (None, client_id)
        limits: dict[str, Limit] = {}
        for entity, sharers in (
            ((named, own), both),
            ((default, own), both),
            ((own,), by_user),
            ((named, anyone), both),
            ((default, anyone), both),
            ((anyone,), by_user),
            ((named,), by_client),
            ((default,), by_client),
        ):
            if values := self._quotas.get(entity):
                for quota, value in values.items():
                    if quota not in limits:
                        limits[quota] = Limit(quota, hash((quota, sharers)), min(value, LONG_MAX))
        return limits

    def record(self, limit: Limit, amount: float, now_ms: int) -> None:
        """Count bytes, or request time in hundredths of a second."""
        self._usages[limit.account].add(amount, self._windows, now_ms)

    def room(self, limit: Limit, now_ms: int) -> int:
        """How much more may be used now without a throttle."""
        return int(min(max(-self._excess(limit, now_ms), 0), INT_MAX))

    def throttle_ms(self, limit: Limit, now_ms: int) -> int:
        """How long the account must pause for its rate to fall to the limit; 0 if it is below."""
        longest_ms = self._windows.size_ms if limit.quota in SHORT_THROTTLES else INT_MAX
        return min(_time_for(self._excess(limit, now_ms), limit), longest_ms)

    def mutate(self, limit: Limit, partition_count: int, now_ms: int) -> int:
        """Count created or deleted partitions; return how long the debt takes to pay off."""
        bucket = self._buckets[limit.account]
        earned = limit.per_second * (now_ms - bucket.filled_ms) / 1000
        bucket.tokens = min(bucket.tokens + earned, limit.per_second * self._burst_s)
        bucket.tokens -= partition_count
        bucket.filled_ms = now_ms
        return _time_for(-bucket.tokens, limit)

    def connect(self, address: str, now_ms: int) -> int:
        """Count a new connection and return 0, or return how long to hold it before closing it."""
        rates = self._connection_rates
        if not rates or (rate := rates.get(canonical_host(address), rates.get(None))) is None:
            return 0
        limit = Limit(CONNECTIONS, hash((CONNECTIONS, address)), rate)
        self.record(limit, 1, now_ms)
        if throttle_ms := self.throttle_ms(limit, now_ms):
            self.record(limit, -1, now_ms)
            self.throttled_ms[CONNECTIONS] += throttle_ms
        return throttle_ms

    def _excess(self, limit: Limit, now_ms: int) -> float:
        return self._usages[limit.account].excess(limit.per_second, self._windows, now_ms)


def _time_for(excess: float, limit: Limit) -> int:
    """The throttle time for an excess, in milliseconds, up to what a response can carry."""
    return round(min(excess / limit.per_second * 1000, INT_MAX)) if excess > 0 else 0
