"""A follower's log is flushed, trimmed and compacted like a leader's."""

from __future__ import annotations

from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import pytest

from flowlog.base.clock import ExpiryTime
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.maintenance.housekeeping import Housekeeping
from flowlog.broker.maintenance.log_cleaner import LogCleaner
from flowlog.broker.replication.partitions import Followed
from flowlog.broker.retention_holds import RetentionHolds
from flowlog.broker.storage.log_config import LogConfig
from tests.broker.replication.test_partitions import CLICKS, ME, OTHER, Broker
from tests.broker.storage.small_logs import abort
from tests.fakes.clock import ManualClock

pytestmark = pytest.mark.anyio


def following(config: LogConfig) -> tuple[Any, Followed]:
    """A node, and its follower replica: three sealed segments, each a record and its marker."""
    broker = Broker(OTHER, ME)
    followed = broker.partitions.followed[CLICKS, 0]
    followed.log.config = config
    for producer_id in range(3):
        abort(followed.log, producer_id)
        followed.log.roll()
    node = Mock(
        partitions=broker.partitions,
        directory=broker.directories,
        expiry=ExpiryTime(),
        group_commit=AsyncMock(),
        backups=Mock(holds={}),
        holds=RetentionHolds(MetadataImage(), Mock()),
        config=BrokerConfig.from_properties({}),
    )
    return node, followed


async def test_a_follower_flushes_and_deletes_its_segments() -> None:
    node, followed = following(LogConfig(flush_ms=1))
    followed.advance(4)
    housekeeping = Housekeeping(node, set(), Mock(), ManualClock())
    await housekeeping._apply_retention()
    assert [segment.base_offset for segment in followed.log.segments] == [4, 6]
    await housekeeping._flush_by_time()
    node.group_commit.flush.assert_awaited_once_with(followed.log)
    await housekeeping._flush_sealed()
    node.group_commit.flush_sealed.assert_awaited_once_with(followed.log)


@pytest.mark.parametrize(("high_watermark", "stable"), [(3, 2), (6, 6)])
async def test_a_follower_compacts_up_to_the_last_stable_offset(
    high_watermark: int, stable: int
) -> None:
    node, followed = following(LogConfig(cleanup_policy=frozenset({"compact"})))
    followed.advance(high_watermark)
    cleaner = LogCleaner(node, ManualClock())
    [chosen] = map(cleaner._candidate, await cleaner._due_partitions())
    assert chosen is not None
    assert (chosen.log, chosen.dirty.first_uncleanable_offset) == (followed.log, stable)


@pytest.mark.parametrize("has_moved", [False, True])
async def test_a_replica_that_moves_away_while_it_is_cleaned_is_no_failure(
    has_moved: bool, caplog: pytest.LogCaptureFixture
) -> None:
    node, followed = following(LogConfig(cleanup_policy=frozenset({"compact"})))
    followed.advance(6)

    async def find_no_files(*_: object) -> None:
        if has_moved:
            followed.log.drop_files()
        raise FileNotFoundError

    cleaner = LogCleaner(node, ManualClock())
    with patch.object(cleaner, "_clean", find_no_files):
        await cleaner.clean_all()
    assert ("is not compacted" in caplog.text) != has_moved
