"""Producer ids, of which no two producers of a cluster may have the same."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import cast
from unittest.mock import Mock

import pytest

from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.producer_ids import BLOCK_SIZE, ProducerIds
from flowlog.broker.controller.records import MetadataRecord

pytestmark = pytest.mark.anyio


class Decided:
    """A controller whose records hold at once."""

    def __init__(self) -> None:
        self.image = MetadataImage()

    async def change(self, decide: Callable[[MetadataImage], Sequence[MetadataRecord]]) -> None:
        for record in decide(self.image):
            self.image.apply(record)


async def test_no_id_is_given_twice_by_brokers_that_take_turns_and_start_again() -> None:
    controller = cast(Controller, Decided())
    stopped_clock = Mock(now_ms=lambda: 0)
    given: list[int] = []
    for _ in range(2):
        brokers = [ProducerIds(controller, node_id, stopped_clock) for node_id in (1, 2)]
        for _ in range(BLOCK_SIZE + 1):
            given += [await broker.allocate() for broker in brokers]
    assert len(set(given)) == len(given) == 4 * (BLOCK_SIZE + 1)
    assert given[: 2 * BLOCK_SIZE : 2] == list(range(BLOCK_SIZE)), "none of a block is left out"
