"""Where the log of an Apache Kafka ends while nobody leads its partition."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.cluster.leader_search import ends_by_fetch

TOPIC = UUID(int=7)


@pytest.mark.anyio
async def test_the_last_epoch_is_found_by_counting_down() -> None:
    ends = {(TOPIC, 0): (5, 70), (TOPIC, 1): (0, 3), (TOPIC, 2): (-1, 0)}

    def row(asked: Any) -> Any:
        error, (epoch, offset) = ErrorCode.none, ends.get((TOPIC, asked.partition), (-1, -1))
        if offset < 0:
            error = ErrorCode.not_leader_or_follower
        elif asked.last_fetched_epoch > epoch:
            error, offset = ErrorCode.offset_out_of_range, -1
        end = SimpleNamespace(epoch=epoch, end_offset=offset)
        return SimpleNamespace(
            partition_index=asked.partition, error_code=error, diverging_epoch=end
        )

    async def call(api_key: int, version: int, request: Any, *, timeout_s: float) -> Any:
        rows = map(row, request.topics[0].partitions)
        return SimpleNamespace(responses=[SimpleNamespace(topic_id=TOPIC, partitions=rows)])

    peer: Any = SimpleNamespace(call=call)
    assert await ends_by_fetch(peer, {(TOPIC, index): 6 for index in range(4)}) == ends
