"""Applies quotas to requests: counts what they use, and mutes the client that has used too much.

Muting only sets `Client.muted_until_ms`. The response reports the time that is left as its
`throttle_time_ms`, and the connection serves no request before then.
Callers on busy paths first test `metadata.quotas`, which is empty unless a quota is set.
"""

from __future__ import annotations

import re
import types
from collections.abc import Awaitable, Callable, Generator, Mapping
from copy import copy
from dataclasses import replace
from functools import partial
from time import perf_counter
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource
from flowlog.broker.admin.quotas import FETCHED_BYTES, MUTATIONS, PRODUCED_BYTES, REQUEST_TIME
from flowlog.broker.rate_limits import Limit
from flowlog.errors import KafkaError
from flowlog.wire.framing import SIZE_BYTES, RequestHeader, response_start
from flowlog.wire.schema import api_name, message_schema

from .context import Api, Body, RequestContext
from .parked import Parked

PRODUCE = 0
FETCH = 1
SHARE_FETCH = 78
BETWEEN_BROKERS: Final = frozenset({27, 83, 84, 85, 86, 87})
"""Transaction markers and the state of share groups, besides the APIs that are `is_for_nodes`."""
BROKER_CLIENT_ID: Final = re.compile(r"broker-\d+-|raft-client-\d+$")
"""Brokers also send each other requests that clients send, such as CreateTopics."""
THROTTLE_FIELD: Final = "throttle_time_ms"


def limits_of(context: RequestContext) -> Mapping[str, Limit]:
    """The client's limits, by quota. Another broker has none."""
    services = context.services
    client_id = context.client_id or ""
    limits = services.rate_limits.limits_of(context.client.principal.partition(":")[2], client_id)
    if limits and BROKER_CLIENT_ID.match(client_id) and _may_be_broker(context):
        return {}
    return limits


def _may_be_broker(context: RequestContext) -> bool:
    """Whether the client may pass for another broker of the cluster.

    Without ACLs a client's word is taken: it could as well remove its quota.
    """
    services = context.services
    return services.cluster is not None and (
        services.authorizer is None
        or context.rights.may(Operation.CLUSTER_ACTION, Resource.CLUSTER, CLUSTER_NAME)
    )


def muted_ms(context: RequestContext) -> int:
    """How much longer the client is muted."""
    return max(context.client.muted_until_ms - context.services.clock.monotonic_ms(), 0)


def _mute(context: RequestContext, quota: str, throttle_ms: int) -> None:
    if throttle_ms and (added_ms := throttle_ms - muted_ms(context)) > 0:
        context.client.muted_until_ms = context.services.clock.monotonic_ms() + throttle_ms
        context.services.rate_limits.throttled_ms[quota] += added_ms


def _record(context: RequestContext, limit: Limit | None, amount: float) -> None:
    if limit is not None:
        context.services.rate_limits.record(limit, amount, context.services.clock.monotonic_ms())


def _mute_if_over(context: RequestContext, limit: Limit | None) -> None:
    if limit is not None:
        now_ms = context.services.clock.monotonic_ms()
        _mute(context, limit.quota, context.services.rate_limits.throttle_ms(limit, now_ms))


# Fetches. The quota is checked before reading, so no batch is too large ever to be served,
# and a share consumer acquires no records that it does not get.


def is_fetch_throttled(context: RequestContext) -> bool:
    """Whether the client may read nothing now; it is then muted."""
    limits = limits_of(context)
    _mute_if_over(context, limits.get(REQUEST_TIME))
    _mute_if_over(context, limits.get(FETCHED_BYTES))
    return muted_ms(context) > 0


def fetch_room(context: RequestContext, max_bytes: int) -> int | None:
    """How many of `max_bytes` a fetch may read now; None if it is throttled."""
    if is_fetch_throttled(context):
        return None
    if (limit := limits_of(context).get(FETCHED_BYTES)) is None:
        return max_bytes
    room_bytes = context.services.rate_limits.room(limit, context.services.clock.monotonic_ms())
    return min(max_bytes, max(room_bytes, 1))


def record_fetched(context: RequestContext, size_bytes: int) -> None:
    """Count the records of a response. If they exceed the quota, the next fetch is throttled."""
    if size_bytes:
        _record(context, limits_of(context).get(FETCHED_BYTES), size_bytes)


# Creating and deleting partitions.


def admit_mutation(context: RequestContext, partition_count: int, *, may_refuse: bool) -> None:
    """Count partitions that are about to be created or deleted.

    With `may_refuse`, a client in debt is refused. Old versions know no such error, and are muted.

    Raises:
        KafkaError: THROTTLING_QUOTA_EXCEEDED.
    """
    if (limit := limits_of(context).get(MUTATIONS)) is None:
        return
    rate_limits = context.services.rate_limits
    now_ms = context.services.clock.monotonic_ms()
    if not may_refuse:
        _mute(context, MUTATIONS, rate_limits.mutate(limit, partition_count, now_ms))
    elif debt_ms := rate_limits.mutate(limit, 0, now_ms):
        _mute(context, MUTATIONS, debt_ms)
        raise KafkaError(
            ErrorCode.throttling_quota_exceeded,
            f"the quota of {limit.per_second:g} partitions a second ({MUTATIONS}) is used up; "
            f"retry in {debt_ms} ms",
        )
    else:
        rate_limits.mutate(limit, partition_count, now_ms)


# Every request.


def limits_produce(context: RequestContext) -> bool:
    """Whether the client's Produce requests must be counted."""
    limits = limits_of(context)
    return PRODUCED_BYTES in limits or REQUEST_TIME in limits


def metered(api: Api, context: RequestContext, size_bytes: int) -> Api:
    """`api` for one request of that size: it counts against the quotas, and reports a throttle."""
    limits = limits_of(context)
    if not limits or ((api.is_for_nodes or api.key in BETWEEN_BROKERS) and _may_be_broker(context)):
        return api
    if api.key == PRODUCE:
        _record(context, limits.get(PRODUCED_BYTES), size_bytes)
        _mute_if_over(context, limits.get(PRODUCED_BYTES))
    meter = _Meter(api, context, limits.get(REQUEST_TIME))
    return replace(api, read=partial(meter.timed, api.read), handle=meter.handle, write=meter.write)


def pass_on_throttle(header: RequestHeader, answer: bytes, context: RequestContext) -> None:
    """Mute the client for as long as the controller's answer to a forwarded request says."""
    key = header.api_key
    version = header.api_version
    if message_schema(api_name(key), version, "response").fields[0].name == THROTTLE_FIELD:
        start = len(response_start(key, version, 0, 0)) - SIZE_BYTES
        throttle_ms = int.from_bytes(answer[start : start + 4], signed=True)
        context.client.muted_until_ms = context.services.clock.monotonic_ms() + throttle_ms


class _Meter:
    """A stopwatch for the work on one request, which leaves out its waits.

    Long requests are read and written in a thread. So times are first added to the client's
    `unrecorded_s`, and go to the shared accounts only when a handler ends.
    """

    def __init__(self, api: Api, context: RequestContext, limit: Limit | None) -> None:
        self._api = api
        self._context = context
        self._limit = limit
        self._is_fetch = api.key in (FETCH, SHARE_FETCH)

    def timed[T](self, step: Callable[..., T], *arguments: Any) -> T:
        if self._limit is None:
            return step(*arguments)
        started_s = perf_counter()
        try:
            return step(*arguments)
        finally:
            self._context.client.unrecorded_s += perf_counter() - started_s

    def handle(self, request: Any, context: RequestContext) -> Any:
        if self._api.key == FETCH and request.replica_id >= 0 and _may_be_broker(context):
            self._limit = None
        if self._limit is None:
            return self._api.handle(request, context)
        if self._is_fetch:
            _mute_if_over(context, self._limit)
        response = self._recorded(self._api.handle, request, context)
        if isinstance(response, Parked):
            response.answer = partial(self._recorded, response.answer)
        elif isinstance(response, Awaitable):
            return self._awaited(response)
        return response

    def write(self, version: int, response: Any) -> Body:
        if throttle_ms := muted_ms(self._context):
            if self._api.key == PRODUCE:
                return self.timed(self._api.write, version, response, throttle_ms)
            if hasattr(response, THROTTLE_FIELD):
                response = copy(response)  # A handler may share it between clients.
                response.throttle_time_ms = throttle_ms
        return self.timed(self._api.write, version, response)

    def _recorded[T](self, step: Callable[..., T], *arguments: Any) -> T:
        try:
            return self.timed(step, *arguments)
        finally:
            self._record_time()

    def _record_time(self) -> None:
        client = self._context.client
        spent_s = client.unrecorded_s
        client.unrecorded_s = 0.0
        _record(self._context, self._limit, spent_s * 100)
        if not self._is_fetch:
            _mute_if_over(self._context, self._limit)

    async def _awaited(self, response: Awaitable[Any]) -> Any:
        try:
            return await self._timed_steps(response.__await__())
        finally:
            self._record_time()

    @types.coroutine
    def _timed_steps(self, steps: Generator[Any, Any, Any]) -> Generator[Any, Any, Any]:
        """`yield from steps`, timing each step between two waits."""
        resume: Callable[[Any], Any] = steps.send
        value: Any = None
        while True:
            try:
                awaited = self.timed(resume, value)
            except StopIteration as end:
                return end.value
            try:
                value = yield awaited
                resume = steps.send
            except BaseException as error:  # A cancellation is the handler's to deal with.
                resume = steps.throw
                value = error
