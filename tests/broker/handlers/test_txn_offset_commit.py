"""TxnOffsetCommit where the transaction's coordinator is on another broker."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.groups.requests import CommitResult
from flowlog.broker.handlers import txn_offset_commit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.wire import messages
from tests.broker.replication.world import TransactionalWriter, partition_of
from tests.fakes.files import MemoryFiles

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("is_aborted_meanwhile", [False, True])
async def test_offsets_are_written_only_while_their_transaction_is_open(
    is_aborted_meanwhile: bool,
) -> None:
    partition = partition_of(LogDirectory.open("/data", files=MemoryFiles()), LogConfig())

    async def admit(_: str, *, partitions: Any, **__: Any) -> Any:
        if partition.log.log_end_offset:
            return dict.fromkeys(partitions, ErrorCode.invalid_txn_state)
        if is_aborted_meanwhile:
            TransactionalWriter(7).end(partition, committed=False)
        return dict.fromkeys(partitions, ErrorCode.none)

    commit = Mock(return_value=CommitResult(ErrorCode.none))
    services = SimpleNamespace(
        transaction_gate=SimpleNamespace(admit=admit),
        groups=SimpleNamespace(partition_for=lambda _: 0, commit_offsets=commit),
        partitions=SimpleNamespace(of_topic=lambda _: {0: partition}),
        metadata=SimpleNamespace(topic=lambda _: SimpleNamespace(partitions=[0])),
    )
    m = messages.txn_offset_commit
    row = m.TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=5)
    request = m.TxnOffsetCommitRequest(
        transactional_id="t",
        group_id="g",
        producer_id=7,
        producer_epoch=0,
        topics=(m.TxnOffsetCommitRequestTopic(name="clicks", partitions=(row,)),),
    )
    context: Any = SimpleNamespace(services=services, version=3)
    response = await txn_offset_commit.handle(request, context)
    assert bool(response.topics[0].partitions[0].error_code) == is_aborted_meanwhile
    assert commit.called != is_aborted_meanwhile
