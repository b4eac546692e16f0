"""The Vote handler."""

from __future__ import annotations

import errno
from unittest.mock import Mock

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers import vote
from flowlog.wire import messages


def test_a_vote_that_cannot_be_stored_gets_a_storage_error() -> None:
    context = Mock()
    context.services.cluster.quorum.on_vote.side_effect = OSError(errno.ENOSPC, "disk full")
    m = messages.vote.request
    topic = m.TopicData(topic_name="__cluster_metadata", partitions=(m.PartitionData(),))

    response = vote.handle(m.VoteRequest(cluster_id=None, topics=(topic,)), context)

    assert (response.error_code, response.topics) == (ErrorCode.kafka_storage_error, ())
